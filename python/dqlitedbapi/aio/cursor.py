# Generated from python/templates/dqlitedbapi/cursor.py by tools/generate-python. Do not edit.
"""The cursor of `AsyncConnection`."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any

from dqlitedbapi._cursor_base import CursorBase, StatementResult
from dqlitedbapi._sql import (
    bind_parameters,
    busy_timeout_pragma,
    check_many,
    rewrite_begin,
    verb_of,
)

if TYPE_CHECKING:
    from dqlitedbapi.aio.connection import AsyncConnection

__all__ = ["AsyncCursor"]


class AsyncCursor(CursorBase):
    """The cursor of PEP 249. `execute` reads the complete result, so `close` never waits."""

    __slots__ = ("_connection",)

    def __init__(self, connection: AsyncConnection) -> None:
        """Made by `AsyncConnection.cursor`."""
        super().__init__(connection.row_factory)
        self._connection = connection

    @property
    def connection(self) -> AsyncConnection:
        """The connection of this cursor."""
        return self._connection

    async def execute(
        self, operation: str, parameters: Sequence[Any] | None = None, /
    ) -> AsyncCursor:
        """Run one statement and return this cursor."""
        self._check()
        verb = verb_of(operation)
        connection = self._connection
        with self._exclusive():
            if verb == "pragma" and busy_timeout_pragma(operation, connection):
                self._set_result(
                    StatementResult.of_busy_timeout(round(connection.busy_timeout * 1000))
                )
                return self
            sql = rewrite_begin(operation, connection.session_mode)
            self._set_result(await connection.run(verb, sql, bind_parameters(sql, parameters)))
        return self

    async def executemany(
        self, operation: str, seq_of_parameters: Iterable[Sequence[Any]], /
    ) -> AsyncCursor:
        """Run a statement once for each parameter set; `rowcount` is the sum.

        Each execution is committed automatically unless BEGIN was executed. The cursor contains the
        RETURNING rows of all executions.
        """
        self._check()
        verb = verb_of(operation)
        check_many(verb, seq_of_parameters)
        connection, total = self._connection, StatementResult()
        total.rowcount = 0
        with self._exclusive():
            async with connection.alone():
                for parameters in seq_of_parameters:
                    self._check()
                    values = bind_parameters(operation, parameters)
                    one = await connection.run(verb, operation, values)
                    self._add(total, one, connection.max_total_rows)
                self._set_result(total)
        return self

    async def executescript(self, sql_script: str, /) -> AsyncCursor:
        """Run the statements of a script in order; their rows are discarded."""
        self._check()
        with self._exclusive():
            await self._connection.run_script(sql_script)
        return self

    async def fetchone(self) -> Any:
        """Return the next row, or None."""
        return self._next_row()

    async def fetchmany(self, size: int | None = None) -> list[Any]:
        """Return up to `size` rows (default `arraysize`)."""
        return self._next_rows(size)

    async def fetchall(self) -> list[Any]:
        """Return the remaining rows."""
        return self._next_rows(len(self._result.rows))

    def close(self) -> None:
        """Close the cursor and release its rows; idempotent."""
        self._check_caller()
        self.let_go()

    async def aclose(self) -> None:
        """Close it, as `close` does."""
        self.let_go()

    def __aiter__(self) -> AsyncCursor:
        """Iterate over the remaining rows."""
        return self

    async def __anext__(self) -> Any:
        """Return the next row."""
        self._check()
        if self._index >= len(self._result.rows):
            raise StopAsyncIteration
        return self._next_row()

    async def __aenter__(self) -> AsyncCursor:
        """Return the cursor."""
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc_val: BaseException | None,
        exc_tb: TracebackType | None,
    ) -> None:
        """Close the cursor."""
        self.close()

    def _check_caller(self) -> None:
        pass
