"""Event handlers of the connection pool.

A connection belongs to the process and, with asyncio, to the event loop that opened it. The pool
replaces a connection that it inherited through a fork or that was opened in another event loop.
"""

from __future__ import annotations

import asyncio
import os
import weakref
from typing import Any, Final

from sqlalchemy import event, exc

from dqlite.sqlalchemy import _migrations

_PROCESS: Final = "dqlite_process"
_LOOP: Final = "dqlite_loop"


def register(pool: Any, *, is_async: bool) -> None:
    """Register the handlers for a pool; they also apply to pools that replace it."""
    event.listen(pool, "connect", _store_process)
    event.listen(pool, "checkout", _check_process)
    event.listen(pool, "checkin", _migrations.end)
    if is_async:
        event.listen(pool, "connect", _store_loop)
        event.listen(pool, "checkout", _check_loop)


def _store_process(_connection: Any, record: Any) -> None:
    record.info[_PROCESS] = os.getpid()


def _check_process(_connection: Any, record: Any, _proxy: Any) -> None:
    if record.info.get(_PROCESS) not in {None, os.getpid()}:
        text = "the connection belongs to the parent process"
        raise exc.DisconnectionError(text)


def _store_loop(_connection: Any, record: Any) -> None:
    record.info[_LOOP] = weakref.ref(asyncio.get_running_loop())


def _check_loop(_connection: Any, record: Any, _proxy: Any) -> None:
    loop = record.info.get(_LOOP)
    if loop is not None and loop() is not asyncio.get_running_loop():
        text = "the connection belongs to another event loop"
        raise exc.DisconnectionError(text)
