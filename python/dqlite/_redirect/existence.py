# ruff: noqa: SLF001
# pyright: reportPrivateUsage=false
"""Asks the clusters which redirected databases exist, for programs that look for their files."""

from __future__ import annotations

import logging
import socket
import sys
from collections.abc import Iterable
from contextlib import closing, suppress
from typing import Any, Final

from dqlite import exceptions
from dqlite._core.options import options
from dqlite._redirect import placeholder
from dqlite._redirect.paths import RedirectedPath, resolved
from dqlite._sql.text import OWN_PREFIX
from dqlite.dbapi import _standard

_TIMEOUT_S: Final = 3.0
"""Shorter than that of a connection, because a program may start its node after the redirect."""

_PROBE_TIMEOUT_S: Final = 0.2

_HAS_SCHEMA: Final = """SELECT count(*) FROM sqlite_master
    WHERE tbl_name NOT GLOB 'sqlite_*' AND tbl_name NOT GLOB ? || '*'"""

_NO_ANSWER: Final = (
    ConnectionRefusedError,
    exceptions.ConnectionFailedError,
    exceptions.NoLeaderError,
    exceptions.StatementTimeoutError,
)

_log: Final = logging.getLogger("dqlite.redirect")


def update_placeholders(paths: Iterable[RedirectedPath]) -> None:
    """Give each path a placeholder if its database has a schema, and remove it otherwise.

    A placeholder is outdated if its database was dropped, or if the path now leads to a new one.
    """
    silent_clusters: set[frozenset[str]] = set()
    probed_clusters: set[frozenset[str]] = set()
    for path in paths:
        if not placeholder.can_change(path.resolved):
            continue

        path.hold.take(path.resolved)
        hosts: frozenset[str] = frozenset()
        try:
            hosts = _hosts(path)
            if hosts in silent_clusters:  # a path for each of many tenants must not add up waits
                continue
            if hosts not in probed_clusters:
                probed_clusters.add(hosts)
                _require_listener(hosts)
            has_schema = _has_schema(path)
        except (exceptions.Error, OSError) as error:
            if isinstance(error, _NO_ANSWER):
                silent_clusters.add(hosts)
            _log.warning(
                "cannot tell whether the database for %s exists, so its placeholder is neither "
                "created nor removed: %s",
                path.absolute,
                error,
            )
            continue

        if has_schema:
            placeholder.create(path.resolved, has_schema=True)
        else:
            placeholder.remove(path.resolved)
        path.hold.take(path.resolved)


def update_while_connected(path: RedirectedPath) -> None:
    """Create a missing placeholder, and fill an empty one if the database has a schema now."""
    if path.has_ended:
        return

    file = resolved(path.absolute)
    path.hold.take(file)
    if placeholder.is_empty(file) or (not file.exists() and placeholder.can_change(file)):
        # The program's own call has succeeded, and must not fail here. The next one asks again.
        with suppress(exceptions.Error, OSError):
            placeholder.create(file, has_schema=_has_schema(path))
        path.hold.take(file)


def _require_listener(hosts: frozenset[str]) -> None:
    """Raise if each host refuses connections. The client would try again until its timeout."""
    if hosts and all(_refuses(host) for host in hosts):
        text = f"no node listens at {', '.join(sorted(hosts))}"
        raise ConnectionRefusedError(text)


def _refuses(host: str) -> bool:
    try:
        if sys.platform != "win32" and host.startswith(("/", "@")):
            with socket.socket(socket.AF_UNIX) as probe:
                probe.settimeout(_PROBE_TIMEOUT_S)
                probe.connect(f"\0{host[1:]}" if host.startswith("@") else host)
        else:
            name, _, port = host.rpartition(":")
            socket.create_connection((name.strip("[]"), int(port)), _PROBE_TIMEOUT_S).close()
    except (OSError, ValueError) as error:
        return isinstance(error, (ConnectionRefusedError, FileNotFoundError))
    return False


def _hosts(path: RedirectedPath) -> frozenset[str]:
    checked = options(path.target, tls=path.options.get("tls"), secret=path.options.get("secret"))
    return frozenset(checked.config.hosts)


def _has_schema(path: RedirectedPath) -> bool:
    given: dict[str, Any] = {"connect_timeout": _TIMEOUT_S, **path.options}
    with closing(_standard.connect(path.target, **given)) as connection:
        timeout = given["connect_timeout"]
        return bool(connection._value_of(_HAS_SCHEMA, OWN_PREFIX, timeout=timeout))
