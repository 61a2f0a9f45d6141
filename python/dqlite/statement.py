"""`PreparedStatement`: a statement that runs many times."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, cast

from dqlite._core.options import Timeout
from dqlite._core.statement import StatementBase
from dqlite._sql.parameters import Params

if TYPE_CHECKING:
    from dqlite.connection import Connection
    from dqlite.cursor import Cursor

__all__ = ["PreparedStatement"]


class PreparedStatement(StatementBase):
    """A statement of a connection::

        find = conn.prepare("SELECT name FROM users WHERE id = ?")
        print(find.fetchval(1), find.fetchval(2))

    It stays usable when the connection gets a new session.
    """

    _connection: Connection

    def fetch(self, *args: Any, timeout: Timeout = ...) -> list[Any]:
        """Call `Connection.fetch`."""
        return self._connection.fetch(self._sql, *args, timeout=timeout)

    def fetchrow(self, *args: Any, timeout: Timeout = ...) -> Any:
        """Call `Connection.fetchrow`."""
        return self._connection.fetchrow(self._sql, *args, timeout=timeout)

    def fetchval(self, *args: Any, column: int = 0, timeout: Timeout = ...) -> Any:
        """Call `Connection.fetchval`."""
        return self._connection.fetchval(self._sql, *args, column=column, timeout=timeout)

    def execute(self, *args: Any, timeout: Timeout = ...) -> Cursor:
        """Call `Connection.execute`; parameters may also be separate arguments."""
        alone = len(args) == 1 and isinstance(args[0], (list, tuple, Mapping))
        params = cast("Params", args[0]) if alone else args
        return self._connection.execute(self._sql, params, timeout=timeout)

    def executemany(self, sets: Iterable[Params], *, timeout: Timeout = ...) -> Cursor:
        """Call `Connection.executemany`."""
        return self._connection.executemany(self._sql, sets, timeout=timeout)

    def cursor(self, *args: Any) -> Cursor:
        """Call `Connection.execute`."""
        return self.execute(*args)

    def close(self) -> None:
        """Do nothing; sessions manage their prepared statements."""

    def __repr__(self) -> str:
        """Return the text of the statement."""
        return f"<dqlite.PreparedStatement {self._sql!r}>"
