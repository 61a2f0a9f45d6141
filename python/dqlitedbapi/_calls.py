# Generated from python/dqlitedbapi/aio/_calls.py by tools/generate-python. Do not edit.
"""The calls of a connection that are the same with and without asyncio."""

from __future__ import annotations

import contextlib
from collections.abc import Generator, Iterable, Sequence
from types import TracebackType
from typing import Any, cast

from dqlite._blocking.executor import finish
from dqlitedbapi._connection_base import ConnectionBase
from dqlitedbapi.cursor import Cursor


class ConnectionCalls(ConnectionBase):
    """Statements and transactions of `Connection`."""

    def commit(self) -> None:
        """Commit the open transaction; nothing happens without one."""
        finish(self._end("commit"))

    def rollback(self) -> None:
        """Roll the open transaction back; nothing happens without one."""
        finish(self._end("rollback"))

    @contextlib.contextmanager
    def transaction(self) -> Generator[None, None]:
        """Run the block in a transaction; roll back if it raises."""
        self._check_caller()
        self._check_not_nested()
        self.execute("BEGIN")
        self._set_in_block(True)
        try:
            yield
        except BaseException:
            if not finish(self._abort_block()):
                self.force_close_transport()
            raise
        self._set_in_block(False)
        try:
            self.commit()
        except BaseException:
            finish(self._abort_block())
            raise

    def set_session_mode(self, mode: str) -> None:
        """Change the mode of later transactions; with ``read_only`` the server rejects writes."""
        finish(self._set_session_mode(mode))

    def cursor(self, **unsupported: object) -> Cursor:
        """Return a new cursor."""
        self._check_caller()
        self.refuse_keywords(unsupported)
        self.check_usable()
        cursor = Cursor(cast("Any", self))
        self._cursors.add(cursor)
        return cursor

    def execute(self, operation: str, parameters: Sequence[Any] | None = None, /) -> Cursor:
        """Run one statement on a new cursor and return it."""
        return self.cursor().execute(operation, parameters)

    def executemany(self, operation: str, seq_of_parameters: Iterable[Sequence[Any]], /) -> Cursor:
        """Run a statement once for each parameter set, on a new cursor."""
        return self.cursor().executemany(operation, seq_of_parameters)

    def executescript(self, sql_script: str, /) -> Cursor:
        """Run the statements of a script in order; their rows are discarded."""
        return self.cursor().executescript(sql_script)

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc_val: BaseException | None,
        exc_tb: TracebackType | None,
    ) -> None:
        """Commit, or roll back after an exception. The connection stays open."""
        if self.closed:
            if exc_type is None:
                self._check_nothing_lost()
            return
        if exc_type is None:
            self.commit()
        else:
            self.rollback()

    def __repr__(self) -> str:
        """Show the address, the database and the state."""
        state = self._state_name()
        return f"<Connection address={self._address!r} database={self._database!r} {state}>"
