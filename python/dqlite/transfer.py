"""Data in and out: imports, backups, restores and exports::

    import dqlite.transfer

    dqlite.transfer.import_file("old.db", "h1:9001,h2:9001/app")
    dqlite.transfer.backup("h1:9001,h2:9001/app", "backup.db", progress=print)

Each function runs the executable ``dqlite``, which has the same commands with the same behaviour.
So a transfer of any size needs little memory, and no SQLite is loaded into this process.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

from dqlite import _native, exceptions
from dqlite._core.platform import executable

__all__ = [
    "BackedUp",
    "CreatedNode",
    "ExistingDataError",
    "Exported",
    "Imported",
    "OnProgress",
    "Progress",
    "backup",
    "create_node",
    "export",
    "import_file",
    "restore",
]

Path: TypeAlias = str | os.PathLike[str]


class Progress(NamedTuple):
    """The progress of a transfer."""

    phase: str
    """What is being done, such as ``"copying"``."""
    item: str
    """The current table, or an empty text."""
    unit: str
    """``"rows"`` or ``"bytes"``."""
    done: int
    total: int
    """0 if it is not known."""


class Imported(NamedTuple):
    """The result of an import or restore."""

    tables: int
    rows: int
    skipped: int
    """Bad rows that were left out."""
    compared: bool
    """Whether the copy was compared with the file: pages by checksum, rows by reading them."""
    continued: bool
    """Whether an interrupted import was continued."""
    seconds: float


class BackedUp(NamedTuple):
    """The result of a backup."""

    file: str
    source: str
    """The address of the node that was copied."""
    leader: bool
    """Whether it was the leader. A follower lags only if it was named as the source."""
    bytes: int
    """The size of the database."""
    sha256: str
    """The SHA-256 of the file."""
    seconds: float


class Exported(NamedTuple):
    """The result of an export."""

    file: str
    rows: int
    formulas: int
    """Values that got an apostrophe, so that spreadsheets do not run them."""
    seconds: float


class CreatedNode(NamedTuple):
    """A data directory for the first node of a new cluster."""

    directory: str
    address: str
    database: str
    bytes: int
    """The size of the database."""
    seconds: float


class ExistingDataError(exceptions.OperationalError):
    """Existing data would be lost. Nothing was changed; ``force=True`` replaces it."""


OnProgress: TypeAlias = Callable[[Progress], object]

_ERRORS: Final[dict[int, type[exceptions.Error]]] = {
    2: exceptions.DataError,
    3: exceptions.ConnectionFailedError,
    5: ExistingDataError,
    64: exceptions.ProgrammingError,
}
"""The exceptions for exit statuses."""


def import_file(
    file: Path, target: str, *, progress: OnProgress | None = None, **options: object
) -> Imported:
    """Copy a file into a database: SQLite, SQL text, CSV, TSV or JSON.

    An interrupted import can be repeated. `options` are those of ``dqlite import``, for
    example ``table="people"``, ``on_bad_row="skip"`` or ``no_header=True``.
    """
    return _result(Imported, _run(["import", file], target, options, progress))


def restore(
    file: Path,
    target: str,
    *,
    force: bool = False,
    progress: OnProgress | None = None,
    **options: object,
) -> Imported:
    """Fill an empty database with a backup. With `force`, saves and replaces what it contains."""
    options["force"] = force
    return _result(Imported, _run(["restore", file], target, options, progress))


def create_node(
    file: Path,
    directory: Path,
    address: str,
    *,
    database: str = "default",
    progress: OnProgress | None = None,
) -> CreatedNode:
    """Create the data directory of a new cluster's first node from a backup::

    dqlite.transfer.create_node("app.db", "data/n1", "h1:9001", database="app")
    dqlite.Node("h1:9001", "data/n1").start()
    """
    options: dict[str, object] = {"into": os.fspath(directory), "address": address}
    return _result(CreatedNode, _run(["restore", file], database, options, progress))


def backup(
    target: str, file: Path, *, progress: OnProgress | None = None, **options: object
) -> BackedUp:
    """Copy a database to a file, from a follower if possible, and check the copy.

    `options` are those of ``dqlite backup``, for example ``compress=True``, ``force=True``,
    ``fresh=True`` or ``source="leader"``.
    """
    if "source" in options:
        options["from"] = options.pop("source")
    return _result(BackedUp, _run(["backup", "--output", file], target, options, progress))


def export(
    target: str, file: Path, *, progress: OnProgress | None = None, **options: object
) -> Exported:
    """Write rows to a CSV, TSV or JSON file; the name of the file decides.

    `options` are those of ``dqlite export``: ``table`` or ``query``, ``format``, ``force``,
    ``keep_formulas``.
    """
    return _result(Exported, _run(["export", "--output", file], target, options, progress))


def _result(kind: Any, report: dict[str, Any]) -> Any:
    return kind(**{name: report[name] for name in kind._fields})


def _run(
    arguments: list[Path], target: str, options: dict[str, object], progress: OnProgress | None
) -> dict[str, Any]:
    # Other users can read a command line, but not the environment.
    target, secret = _native.Config.split_secret(os.fspath(target))
    env = None if secret is None else {**os.environ, "DQLITE_SECRET": secret}
    command = [executable(), *arguments, target, "--json", "--progress", "json"]
    for name, value in options.items():
        flag = "--" + name.replace("_", "-")
        if value is True:
            command.append(flag)
        elif value is not False and value is not None:
            command.append(f"{flag}={value}")
    message: list[str] = []
    pipe = subprocess.PIPE
    process = subprocess.Popen(  # noqa: S603 - our own executable
        command, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, encoding="utf-8", env=env
    )
    with process, contextlib.ExitStack() as at_error:
        # An exception of the callback, or Ctrl-C, ends the transfer.
        at_error.callback(process.terminate)
        for line in process.stderr or ():
            _line(line, message, progress)
        output = process.stdout.read() if process.stdout else ""
        process.wait()
        at_error.pop_all()
    if process.returncode == 0:
        report: dict[str, Any] = json.loads(output)
        return report
    text = "".join(message).strip() or f"dqlite ended with status {process.returncode}"
    raise _ERRORS.get(process.returncode, exceptions.OperationalError)(text)


def _line(line: str, message: list[str], progress: OnProgress | None) -> None:
    try:
        event = json.loads(line)
    except ValueError:
        # Errors of the command line are plain text.
        message.append(line)
        return
    if event["type"] == "error":
        message[:] = [event["message"]]
    elif event["type"] == "progress" and progress is not None:
        progress(Progress(*(event[name] for name in Progress._fields)))
