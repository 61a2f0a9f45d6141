# pyright: basic
"""Reads one entry of ``DATABASES``."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured

from dqlite import _native, exceptions
from dqlite._core.consistency import ReadLevel
from dqlite._core.options import SecretTLS, Security, Target, hosts
from dqlite._frameworks import read_committed
from dqlite._frameworks.embedding import Embedding, embedding, take_node_options

Settings = Mapping[str, Any]

_EMBEDDED_DEFAULTS: Final = {"consistency": "fresh"}

_SECONDS: Final = ("timeout", "connect_timeout", "busy_timeout", "max_staleness")
_SWITCHES: Final = ("foreign_keys", "leader_fallback", "tls")
KNOWN_OPTIONS: Final = frozenset(
    {
        *("data_dir", "node", "init_command", "name", "secret", "secret_file"),
        *("isolation_level", "transaction_mode"),
        *("statement_cache_size", "max_rows", "max_frame_bytes", "max_buffered_bytes"),
        *_SECONDS,
        *_SWITCHES,
        *ReadLevel._fields,
    }
)
_IGNORED_OPTIONS: Final = frozenset(
    {"cached_statements", "check_same_thread", "detect_types", "uri"}
)
"""Options of Django's SQLite backend. They are accepted and have no effect."""

_BUSY_TIMEOUT_OF_NAMED_MODES_S: Final = 5.0


def options_in(settings: Settings, alias: str) -> dict[str, Any]:
    """Return OPTIONS with their defaults; ImproperlyConfigured for an unknown name."""
    given = settings["OPTIONS"]
    options = {name: given[name] for name in given if name not in _IGNORED_OPTIONS}
    if of_url := take_node_options(options):
        options["node"] = {**of_url, **options.get("node", {})}

    place = f"settings.DATABASES[{alias!r}]['OPTIONS']"
    if unknown := sorted(options.keys() - KNOWN_OPTIONS):
        known = ", ".join(sorted(KNOWN_OPTIONS))
        text = f"{place} has unknown names: {', '.join(unknown)}; known are {known}"
        raise ImproperlyConfigured(text)
    if "node" in options and "data_dir" not in options:
        text = f"{place} has options for a node, but starts none; add data_dir"
        raise ImproperlyConfigured(text)

    _convert_texts(options)
    if "isolation_level" in options:
        _check_isolation_level(options, place)
    return {**_EMBEDDED_DEFAULTS, **options} if "data_dir" in options else options


def _check_isolation_level(options: Mapping[str, Any], place: str) -> None:
    level = options["isolation_level"]
    if not read_committed.is_read_committed(level):
        text = (
            f"{place}['isolation_level'] can only be 'read committed', got {level!r}. "
            "For serializable transactions, set transaction_mode instead"
        )
        raise ImproperlyConfigured(text)

    if mode := options.get("transaction_mode"):
        text = f"{place} has both isolation_level and the transaction_mode {mode!r}; remove one"
        raise ImproperlyConfigured(text)


def is_read_committed(settings: Settings) -> bool:
    """Return whether the settings choose the isolation level READ COMMITTED."""
    return read_committed.is_read_committed(settings.get("OPTIONS", {}).get("isolation_level"))


def has_default_row_wait(settings: Settings) -> bool:
    """Return whether the settings have that level, and do not limit its waits."""
    names_limit = not {"timeout", "busy_timeout"}.isdisjoint(settings["OPTIONS"])
    return is_read_committed(settings) and not names_limit


def _convert_texts(options: dict[str, Any]) -> None:
    """Convert the values of a ``DATABASE_URL``, which its library leaves as text."""
    for name, value in options.items():
        if isinstance(value, str) and name in _SECONDS:
            with suppress(ValueError, exceptions.Error):  # the check of the options reports it
                options[name] = _native.parse_duration(value)
        elif isinstance(value, str) and name in _SWITCHES and value.lower() in {"true", "false"}:
            options[name] = value.lower() == "true"


def apply_timeout(options: dict[str, Any]) -> None:
    """Let ``timeout`` also mean what it does for SQLite: how long a writer waits for the lock."""
    if "busy_timeout" in options:
        return

    timeout, names_mode = options.get("timeout"), bool(options.get("transaction_mode"))
    if not isinstance(timeout, (int, float)) or timeout < 0:
        if not names_mode:
            options["busy_timeout"] = read_committed.BUSY_TIMEOUT_S
    elif timeout == 0:
        options["busy_timeout"] = options.pop("timeout")
    elif not names_mode or timeout > _BUSY_TIMEOUT_OF_NAMED_MODES_S:
        # The wait must end first, so that its error is "database is locked".
        options["busy_timeout"], options["timeout"] = timeout, timeout + 1


def is_embedded(settings: Settings) -> bool:
    """Return whether the project runs a node for this database."""
    return "data_dir" in settings["OPTIONS"]


def embedding_of(settings: Settings, alias: str) -> Embedding | None:
    """Return the cluster whose node the project runs; None without ``data_dir``."""
    if not is_embedded(settings):
        return None

    check_login(settings, alias)
    options, target = options_in(settings, alias), target_in(settings)
    try:
        members = None if target is None else hosts(target)
        data_dir = options["data_dir"]
        if isinstance(data_dir, os.PathLike):  # django-environ has a class of its own
            data_dir = os.fspath(data_dir)
        return embedding(members, data_dir, security_in(options), options.get("node", {}))
    except exceptions.ProgrammingError as error:
        text = f"settings.DATABASES[{alias!r}]: {error}"
        raise ImproperlyConfigured(text) from None


def check_login(settings: Settings, alias: str) -> None:
    """Refuse USER and PASSWORD, which would protect nothing."""
    if settings.get("USER") or settings.get("PASSWORD"):
        text = f"settings.DATABASES[{alias!r}]: dqlite has no USER and no PASSWORD"
        raise ImproperlyConfigured(text)


def target_in(settings: Settings) -> Target | None:
    """Return what HOST and PORT name; None if the environment decides."""
    host = settings["HOST"]
    if isinstance(host, (list, tuple)):
        return _with_port(host, settings["PORT"]) or None
    if not isinstance(host, str):
        return host or None

    parts = [part.strip() for part in host.split(",") if part.strip()]
    if any("/" in part and not is_socket(part) for part in parts) or host.startswith("file:"):
        return host

    # django-environ leaves the colons of `dqlite://h1%3A9001,h2%3A9002/app` encoded.
    parts = [part if is_socket(part) else re.sub("%3[Aa]", ":", part) for part in parts]
    return _with_port(parts, settings["PORT"]) or None


def database_in_host(settings: Settings) -> str:
    """Return the database that a URL in HOST names, or an empty text."""
    target = target_in(settings)
    if not isinstance(target, str):
        return ""

    with suppress(exceptions.Error):  # the first connection reports it
        return _native.Config(target).database
    return ""


def security_in(options: Mapping[str, Any]) -> Security:
    """Return what ``tls``, ``secret`` or ``secret_file`` of a database's OPTIONS says."""
    tls: Security = options.get("tls")
    secret, file = options.get("secret"), options.get("secret_file")
    if [bool(tls), secret is not None, file is not None].count(True) > 1:
        text = "OPTIONS of a database takes only one of tls, secret and secret_file"
        raise ImproperlyConfigured(text)

    if secret is not None:
        return SecretTLS.of(secret)
    if file is not None:
        return SecretTLS(None, os.fspath(file))
    return tls


def is_socket(host: str) -> bool:
    """Return whether a part of HOST is the path of a Unix socket."""
    return host.startswith("/")


def _with_port(parts: Any, port: str | int) -> list[str]:
    def lacks_port(part: Any) -> bool:
        return isinstance(part, str) and not is_socket(part) and ":" not in part.rpartition("]")[2]

    return [f"{part}:{port}" if port and lacks_port(part) else part for part in parts]
