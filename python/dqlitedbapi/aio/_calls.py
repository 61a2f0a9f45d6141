"""The calls of a connection that are the same with and without asyncio."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncGenerator, Iterable, Sequence
from types import TracebackType
from typing import Any, cast

from dqlitedbapi._connection_base import ConnectionBase
from dqlitedbapi.aio.cursor import AsyncCursor


class AsyncConnectionCalls(ConnectionBase):
    """Statements and transactions of `AsyncConnection`."""

    async def commit(self) -> None:
        """Commit the open transaction; nothing happens without one."""
        await self._end("commit")

    async def rollback(self) -> None:
        """Roll the open transaction back; nothing happens without one."""
        await self._end("rollback")

    @contextlib.asynccontextmanager
    async def transaction(self) -> AsyncGenerator[None, None]:
        """Run the block in a transaction; roll back if it raises."""
        self._check_caller()
        self._check_not_nested()
        await self.execute("BEGIN")
        self._set_in_block(True)
        try:
            yield
        except BaseException:
            if not await self._abort_block():
                self.force_close_transport()
            raise
        self._set_in_block(False)
        try:
            await self.commit()
        except BaseException:
            await self._abort_block()
            raise

    async def set_session_mode(self, mode: str) -> None:
        """Change the mode of later transactions; with ``read_only`` the server rejects writes."""
        await self._set_session_mode(mode)

    def cursor(self, **unsupported: object) -> AsyncCursor:
        """Return a new cursor."""
        self._check_caller()
        self.refuse_keywords(unsupported)
        self.check_usable()
        cursor = AsyncCursor(cast("Any", self))
        self._cursors.add(cursor)
        return cursor

    async def execute(
        self, operation: str, parameters: Sequence[Any] | None = None, /
    ) -> AsyncCursor:
        """Run one statement on a new cursor and return it."""
        return await self.cursor().execute(operation, parameters)

    async def executemany(
        self, operation: str, seq_of_parameters: Iterable[Sequence[Any]], /
    ) -> AsyncCursor:
        """Run a statement once for each parameter set, on a new cursor."""
        return await self.cursor().executemany(operation, seq_of_parameters)

    async def executescript(self, sql_script: str, /) -> AsyncCursor:
        """Run the statements of a script in order; their rows are discarded."""
        return await self.cursor().executescript(sql_script)

    async def __aexit__(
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
            await self.commit()
        else:
            await self.rollback()

    def __repr__(self) -> str:
        """Show the address, the database and the state."""
        state = self._state_name()
        return f"<AsyncConnection address={self._address!r} database={self._database!r} {state}>"
