"""Information about the installation, for error reports."""

from __future__ import annotations

import json
import os
import platform
import subprocess
import sys
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from dqlite import _native, exceptions
from dqlite._core.platform import EXECUTABLE, executable
from dqlite._node_types import Engine

if TYPE_CHECKING:
    from dqlite.connection import Connection

_TIMEOUT_S: Final = 30
_FACES: Final = ("dqliteclient", "dqlitedbapi", "dqlitepy")
_VARIABLES: Final = ("DQLITE_", "DQLITEPY_", "DQLITEWIRE_")
_EXTRAS: Final = ("sqlalchemy", "django", "pyarrow", "trio", "uvloop")


def engine_info(engine: str | os.PathLike[str] | None = None) -> Engine:
    """Return the version of libdqlite, and the path of the executable that contains it::

        >>> dqlite.engine_info().version
        '1.18.7'

    `engine` has no effect. EngineNotFoundError says that the executable does not answer.
    """
    del engine
    command = [str(executable()), "engine", "info", "--json"]
    try:
        asked = subprocess.run(  # noqa: S603 - the executable of this package
            command, capture_output=True, check=True, text=True, timeout=_TIMEOUT_S
        )
        report = json.loads(asked.stdout)
    except (OSError, subprocess.SubprocessError, ValueError) as error:
        text = f"ask {command[0]} for the version of libdqlite: {error}"
        tried = [(command[0], str(error))]
        raise exceptions.EngineNotFoundError(text, tried=tried, stage="launch") from error
    return Engine(report["path"], report["version"], None)


def diagnostics(connection: Connection | None = None) -> dict[str, Any]:
    """Return information about this installation as plain values::

        print(json.dumps(dqlite.diagnostics(), indent=2))

    ``versions`` has those of this package, Python and related packages; ``engine`` is the
    libdqlite that a node would use, or None, and ``engine_tried`` why the executable gave none;
    ``faces`` says for each drop-in module whether ours would be imported; ``environment`` has the
    variables that this package reads; ``loop`` is the type of the running event loop, or None. This
    part raises nothing and contains no secrets.

    With a `connection`, which may raise, there is also ``server``: its address, its SQLite version,
    and whether a NULL in a BOOLEAN column is returned as NULL (our nodes do).
    """
    libdqlite, tried = _libdqlite()
    about = {
        "versions": _versions(),
        "executable": str(executable()),
        "engine": None if libdqlite is None else libdqlite._asdict(),
        "engine_tried": tried,
        "faces": {name: _face(name) for name in _FACES},
        "environment": {
            name: os.environ[name] for name in sorted(os.environ) if name.startswith(_VARIABLES)
        },
        "loop": _loop(),
    }
    if connection is not None:
        about["server"] = _server(connection)
    return about


def _libdqlite() -> tuple[Engine | None, list[tuple[str, str]]]:
    try:
        return engine_info(), []
    except exceptions.EngineNotFoundError as error:
        return None, error.tried


def _versions() -> dict[str, str | None]:
    found: dict[str, str | None] = {
        "dqlite": _native.__version__,
        "python": f"{platform.python_implementation()} {platform.python_version()}",
        "platform": platform.platform(),
    }
    for name in _EXTRAS:
        try:
            found[name] = metadata.version(name)
        except metadata.PackageNotFoundError:
            found[name] = None
    return found


def _face(name: str) -> dict[str, Any]:
    """Return the origin of a module without importing it, unless it is ours."""
    loaded = sys.modules.get(name)
    if loaded is None:
        spec = find_spec(name)
        place = None if spec is None else spec.origin
    else:
        place = getattr(loaded, "__file__", None)
    ours = place is not None and Path(place).resolve().parents[1] == EXECUTABLE.parents[2]
    return {"ours": ours, "file": place}


def _loop() -> str | None:
    asyncio = sys.modules.get("asyncio")
    if asyncio is not None:
        try:
            loop: object = asyncio.get_running_loop()
        except RuntimeError:
            pass
        else:
            return f"{type(loop).__module__}.{type(loop).__qualname__}"
    trio = sys.modules.get("trio")
    return "trio" if trio is not None and trio.lowlevel.in_trio_run() else None


def _server(connection: Connection) -> dict[str, Any]:
    version = ".".join(str(number) for number in connection.server_version)
    with connection.transaction(mode="deferred", force_rollback=True):
        connection.execute("CREATE TEMP TABLE _dqlite_probe(flag BOOLEAN)")
        connection.execute("INSERT INTO temp._dqlite_probe VALUES (NULL)")
        kept = connection.fetchval("SELECT flag FROM temp._dqlite_probe") is None
    return {"address": connection.address, "sqlite": version, "keeps_null_boolean": kept}
