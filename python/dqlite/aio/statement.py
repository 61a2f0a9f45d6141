"""`PreparedStatement` for asyncio: a statement that runs many times."""

from __future__ import annotations

from collections.abc import AsyncIterable, Iterable
from typing import TYPE_CHECKING, Any

from dqlite._core.options import Timeout
from dqlite._core.statement import StatementBase
from dqlite._sql.parameters import Params

if TYPE_CHECKING:
    from dqlite.aio.connection import Connection
    from dqlite.aio.cursor import Cursor, Execution

__all__ = ["PreparedStatement"]


class PreparedStatement(StatementBase):
    """A statement of a connection::

        find = conn.prepare("SELECT name FROM users WHERE id = ?")
        print(await find.fetchval(1), await find.fetchval(2))

    It stays usable when the connection gets a new session.
    """

    _connection: Connection

    async def fetch(self, *args: Any, timeout: Timeout = ...) -> list[Any]:
        """Call `Connection.fetch`."""
        return await self._connection.fetch(self._sql, *args, timeout=timeout)

    async def fetchrow(self, *args: Any, timeout: Timeout = ...) -> Any:
        """Call `Connection.fetchrow`."""
        return await self._connection.fetchrow(self._sql, *args, timeout=timeout)

    async def fetchval(self, *args: Any, column: int = 0, timeout: Timeout = ...) -> Any:
        """Call `Connection.fetchval`."""
        return await self._connection.fetchval(self._sql, *args, column=column, timeout=timeout)

    def execute(self, *args: Any, timeout: Timeout = ...) -> Execution:
        """Call `Connection.execute`."""
        return self._connection.execute(self._sql, *args, timeout=timeout)

    async def executemany(
        self, sets: Iterable[Params] | AsyncIterable[Params], *, timeout: Timeout = ...
    ) -> int:
        """Call `Connection.executemany`."""
        return await self._connection.executemany(self._sql, sets, timeout=timeout)

    async def close(self) -> None:
        """Do nothing; sessions manage their prepared statements."""

    def cursor(self, *args: Any, prefetch: int | None = None) -> Cursor:
        """Call `Connection.cursor`."""
        return self._connection.cursor(self._sql, *args, prefetch=prefetch)

    def __repr__(self) -> str:
        """Return the text of the statement."""
        return f"<dqlite.aio.PreparedStatement {self._sql!r}>"
