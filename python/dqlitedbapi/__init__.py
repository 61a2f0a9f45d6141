# Generated from python/templates/dqlitedbapi/__init__.py by tools/generate-python. Do not edit.
# pyright: reportWildcardImportFromLibrary=false
"""Drop-in replacement for the package dqlite-dbapi, implemented with `dqlite`.

Each statement is committed automatically unless BEGIN was executed. A connection follows the
leader, but it is not reopened after an error that has ended its session.

Use `dqlite.dbapi` in new code.
"""

from __future__ import annotations

from typing import Any, Final

from dqliteclient import DEFAULT_CLOSE_TIMEOUT_SECONDS, DEFAULT_TIMEOUT_SECONDS, DialFunc
from dqliteclient._validate import DEFAULT_MAX_CONTINUATION_FRAMES, DEFAULT_MAX_TOTAL_ROWS
from dqlitedbapi import _module
from dqlitedbapi._module import *  # noqa: F403 - one list for both modules
from dqlitedbapi.connection import Connection
from dqlitedbapi.cursor import Cursor

__dqlite_face__: Final = True

__all__ = ["Connection", "Cursor", "connect"]
__all__ += _module.__all__


def connect(
    address: str,
    *,
    database: str = "default",
    timeout: float = DEFAULT_TIMEOUT_SECONDS,
    max_total_rows: int | None = DEFAULT_MAX_TOTAL_ROWS,
    max_continuation_frames: int | None = DEFAULT_MAX_CONTINUATION_FRAMES,
    max_message_size: int | None = None,
    trust_server_heartbeat: bool = False,
    close_timeout: float = DEFAULT_CLOSE_TIMEOUT_SECONDS,
    dial_timeout: float | None = None,
    attempt_timeout: float | None = None,
    dial_func: DialFunc | None = None,
    busy_timeout: float = 5.0,
    check_same_thread: bool = True,
    session_mode: str | None = None,
    **stdlib_kwargs: Any,
) -> Connection:
    """Return a connection that is opened by its first use.

    `address` is ``host:port`` of any node. Timeouts are in seconds: `timeout` limits each call, the
    shorter of `dial_timeout` and `attempt_timeout` limits the leader search. Of the keywords of
    ``sqlite3.connect``, `isolation_level` and `autocommit` are accepted. Invalid arguments raise
    ProgrammingError.
    """
    connection = Connection(
        address,
        database=database,
        timeout=timeout,
        max_total_rows=max_total_rows,
        max_continuation_frames=max_continuation_frames,
        max_message_size=max_message_size,
        trust_server_heartbeat=trust_server_heartbeat,
        close_timeout=close_timeout,
        dial_timeout=dial_timeout,
        attempt_timeout=attempt_timeout,
        dial_func=dial_func,
        busy_timeout=busy_timeout,
        check_same_thread=check_same_thread,
        session_mode=session_mode,
    )
    connection.apply_stdlib(stdlib_kwargs)
    return connection
