# ruff: noqa: SLF001
# pyright: reportPrivateUsage=false
"""The cursor of `dqlite.aio.dbapi`."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any

from dqlite import _native
from dqlite._core.cursor import ALL_ROWS, BatchResult, CursorBase, Description
from dqlite._sql.parameters import Params
from dqlite.aio._pending import PendingResult
from dqlite.dbapi import PARSE_COLNAMES
from dqlite.dbapi.cursor import column_converters, converting, plain_names
from dqlite.rows import RowFactory, tuple_row, usable

if TYPE_CHECKING:
    from dqlite.aio.dbapi.connection import Connection

__all__ = ["Cursor"]


class Cursor(CursorBase):
    """The PEP 249 cursor with awaitable methods."""

    def __init__(self, connection: Connection) -> None:
        """Made by `Connection.cursor`."""
        super().__init__()
        self._connection = connection
        self.row_factory: RowFactory | None = connection.row_factory
        """The type of rows; the default is that of the connection."""

    @property
    def connection(self) -> Connection:
        """The connection of this cursor."""
        return self._connection

    @property
    def description(self) -> Description | None:
        """The columns as PEP 249 defines them, without the converter name in brackets."""
        described = super().description
        parses = self._connection.detect_types & PARSE_COLNAMES
        return plain_names(described) if parses else described

    def _take(
        self, result: _native.Result | BatchResult | None, declared: Sequence[str] = ()
    ) -> None:
        super()._take(result)
        parses, text = self._connection.detect_types, self._connection.text_factory
        factory = usable(self.row_factory)
        if result is not None and (parses or text is not str):
            to = column_converters(result, parses, self._connection.converters, declared)
            factory = converting(factory or tuple_row, to, text)
        self._unread.make = factory

    def execute(
        self, sql: str, params: Params | None = (), *, parameters: Params | None = None
    ) -> PendingResult[Cursor]:
        """Run one statement, drop the previous result, and return this cursor.

        `parameters` is the name of `params` in aiosqlite.
        """
        given = params if parameters is None else parameters
        return PendingResult(self._execute(sql, () if given is None else given))

    async def _execute(self, sql: str, params: Params) -> Cursor:
        self._check()
        self._take(None)
        self._take(*await self._connection._run_in_turn(sql, params))
        return self

    def executemany(self, sql: str, sets: Iterable[Params], /) -> PendingResult[Cursor]:
        """Run a statement once for each set of parameters; all take effect or none."""
        return PendingResult(self._executemany(sql, sets))

    async def _executemany(self, sql: str, sets: Iterable[Params]) -> Cursor:
        self._check()
        self._take(None)
        self._take(*await self._connection._run_each_in_turn(sql, sets))
        return self

    def executescript(self, script: str, /) -> PendingResult[Cursor]:
        """Run the statements of a script one after the other, and ignore their rows."""
        return PendingResult(self._executescript(script))

    async def _executescript(self, script: str) -> Cursor:
        self._check()
        self._take(None)
        await self._connection._run_script_in_turn(script)
        return self

    async def fetchone(self) -> Any:
        """Return the next row, or None."""
        return self._one()

    async def fetchmany(self, size: int | None = None) -> list[Any]:
        """Return up to `size` rows (default `arraysize`); an empty list at the end."""
        return self._many(size)

    async def fetchall(self) -> list[Any]:
        """Return the remaining rows."""
        return self._many(ALL_ROWS)

    async def close(self) -> None:
        """Drop the result; idempotent."""
        self._close()

    # SQLAlchemy calls the method of the base class without await.
    async def setinputsizes(  # pyright: ignore[reportIncompatibleMethodOverride]
        self, *sizes: Any
    ) -> None:
        """Do nothing; PEP 249 requires this method."""

    def __await__(self) -> Generator[Any, Any, Cursor]:
        """Return the cursor itself: some drivers have ``await connection.cursor()``."""
        return self
        yield

    def __aiter__(self) -> Cursor:
        """Iterate over the remaining rows."""
        return self

    async def __anext__(self) -> Any:
        """Return the next row."""
        self._check()
        if self._unread.rows:
            return self._unread.pop(self)
        raise StopAsyncIteration

    async def __aenter__(self) -> Cursor:
        """Return the cursor itself."""
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Close it."""
        self._close()
