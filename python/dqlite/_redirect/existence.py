"""Asks the clusters which redirected databases exist, before the program looks for their files."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from contextlib import closing
from typing import Any, Final

from dqlite import exceptions
from dqlite._connect_options import options
from dqlite._redirect import placeholder
from dqlite._redirect.paths import RedirectedPath
from dqlite._sql.text import OWN_PREFIX
from dqlite.dbapi import _standard

_TIMEOUT_S: Final = 3.0
"""Shorter than that of a connection, because a program may start its node after the redirect."""

_HAS_SCHEMA: Final = """SELECT count(*) FROM sqlite_master
    WHERE tbl_name NOT GLOB 'sqlite_*' AND tbl_name NOT GLOB ? || '*'"""

_NO_ANSWER: Final = (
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
    for path in paths:
        if not placeholder.can_change(path.resolved):
            continue

        hosts: frozenset[str] = frozenset()
        try:
            hosts = _hosts(path)
            if hosts in silent_clusters:  # a path for each of many tenants must not add up waits
                continue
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
            placeholder.create(path.resolved)
        else:
            placeholder.remove(path.resolved)


def _hosts(path: RedirectedPath) -> frozenset[str]:
    checked = options(path.target, tls=path.options.get("tls"), secret=path.options.get("secret"))
    return frozenset(checked.config.hosts)


def _has_schema(path: RedirectedPath) -> bool:
    given: dict[str, Any] = {"connect_timeout": _TIMEOUT_S, **path.options}
    with closing(_standard.connect(path.target, **given)) as connection:
        timeout = given["connect_timeout"]
        return bool(connection.value_of(_HAS_SCHEMA, OWN_PREFIX, timeout=timeout))
