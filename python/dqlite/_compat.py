# pyright: reportPrivateUsage=false
"""Deprecated names that only old programs use.

Public modules and classes bind these names, and nothing calls them. The reference omits them.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, TypeAlias

from dqlite import _native, exceptions
from dqlite._blocking.executor import BlockingExecutor, finish
from dqlite._core.backup.database_files import fetch
from dqlite._core.connection import SharedConnection
from dqlite._core.executor import RUN
from dqlite._core.options import Timeout

_Connection: TypeAlias = SharedConnection[BlockingExecutor]

# Functions of `dqlite.transaction`.


def ran_alone(error: BaseException, failed: exceptions.Error) -> bool:
    """Return whether statements ran outside the transaction, because the server had ended it."""
    gone = ("no transaction is active", "no such savepoint")
    later = isinstance(error, exceptions.Error) and error.later_sets
    return later and any(text in failed.raw_message for text in gone)


def in_doubt(error: BaseException) -> exceptions.OutcomeUnknownError:
    """Return the error of `executemany` if `ran_alone` is true."""
    text = f"the server rolled back on its own; later parameter sets may have stayed: {error}"
    return exceptions.OutcomeUnknownError(text)


# Methods of `dqlite.Connection`.


def break_transaction(self: _Connection) -> None:
    """Allow only a rollback in the open transaction."""
    self._core.mark(broken=True)


def dump_files(self: _Connection) -> dict[str, bytes]:
    """Fetch the database file and its WAL from the leader, into memory."""
    return fetch(self._core.options.config, self._files().seconds, self.database)


def dump_to(self: _Connection, directory: Path) -> None:
    """Write the database file and its WAL to a directory."""
    self._files().dump_to(directory)


def enter_block(self: _Connection, timeout: Timeout) -> object | None:
    """Lock out other threads; returns None inside a block of this thread."""
    return finish(self._core.enter_block(timeout))


def leave_block(self: _Connection) -> None:
    """Let other threads in again."""
    self._core.lock.leave_block()


def one_call(self: _Connection, deadline: float | None = None) -> AbstractContextManager[object]:
    """Return a block whose statements end together, at `deadline` or an interrupt."""
    return self._core.one_call(deadline)


def pause(self: _Connection, seconds: float, call: object = None) -> None:  # noqa: ARG001
    """Sleep, but return early after an interrupt."""
    finish(self._core.sleep(seconds))


def perform_many(
    self: _Connection,
    projection: _native.Projection,
    sql: str,
    sets: Iterable[Any],
    timeout: Timeout,
) -> Any:
    """Run one statement with each set of parameters; all take effect or none."""
    return self._core.run_many(projection, sql, sets, timeout, self._implicit())


def run_line(self: _Connection, sql: str, timeout: Timeout, *, begins: bool) -> None:
    """Run one statement and ignore its rows."""
    self.count_changes(self._core.run(RUN, sql, (), timeout, self._implicit() if begins else None))


# A method of `dqlite.ConnectionPool`.


def take_back(self: object, lent: Any, member: object) -> None:  # noqa: ARG001
    """Clean a connection and return it to the pool."""
    lent.release()
