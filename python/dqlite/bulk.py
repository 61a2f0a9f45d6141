# ruff: noqa: SLF001
# pyright: reportPrivateUsage=false
"""Bulk loads from an iterable or from Arrow data.

::

    conn.bulk_load("orders", rows, columns=["id", "total"])
    conn.bulk_load("orders", polars_frame, progress=lambda rows: print(rows))

See `dqlite.Connection.bulk_load`.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterable, Callable, Iterable, Iterator, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    aclosing,
    nullcontext,
)
from functools import partial
from typing import Any, Final, Protocol, TypeAlias, runtime_checkable

from dqlite import _native, exceptions
from dqlite._core.cursor import Shape
from dqlite._core.executor import Allowed
from dqlite._core.options import Timeout
from dqlite._sql.parameters import Params
from dqlite.cursor import Cursor

__all__ = ["AsyncSource", "Progress", "Source"]

TRANSACTION_BYTES: Final = 4 << 20
"""Bytes of values per transaction of a load that is not atomic."""
LOT_BYTES: Final = 1 << 20
"""Bytes of values between two calls of the progress callback, and per batch of statements."""
LOT_ROWS: Final = 65_536
"""Rows between two calls of the progress callback."""
SET_PARAMETERS: Final = 1024
"""Parameters per INSERT. In measurements this was 4 times as fast as 40 parameters, and 50 times as
fast as 32,765, which SQLite compiles slowly.
"""


@runtime_checkable
class HasArrow(Protocol):
    """Arrow data, for example a table or frame of pyarrow, polars, pandas or duckdb."""

    def __arrow_c_stream__(self, requested_schema: Any = None) -> Any:
        """Return a stream as a PyCapsule."""
        ...


Source: TypeAlias = "Iterable[Params] | HasArrow"
"""Rows as sequences or dicts, all of the same form, or Arrow data."""

AsyncSource: TypeAlias = "Source | AsyncIterable[Params]"
"""The same, or rows from an asynchronous iterable."""

Progress: TypeAlias = Callable[[int], object]
"""Called with the number of rows inserted so far."""


class _Connection(Protocol):
    @property
    def in_transaction(self) -> bool: ...
    def _allowing(self, allowed: Allowed) -> AbstractContextManager[Allowed]: ...
    def _transaction_of_call(self, timeout: Timeout) -> AbstractContextManager[object]: ...
    def _run_each(
        self, sql: str, sets: Iterable[Any], shape: Shape, timeout: Timeout
    ) -> object: ...


class _AsyncConnection(Protocol):
    def is_in_transaction(self) -> bool: ...
    def transaction(self, *, timeout: Timeout) -> AbstractAsyncContextManager[object]: ...
    async def executemany(self, sql: str, sets: Iterable[Any], *, timeout: Timeout) -> int: ...


class Plan:
    """The statements of one bulk load, and the number of committed rows. No I/O."""

    def __init__(
        self,
        table: str,
        source: Source,
        columns: Sequence[str] | None,
        *,
        strict: bool,
        progress: Progress | None,
        before: int = 0,
    ) -> None:
        """Read the first row or the schema; ProgrammingError if they do not fit the columns.

        `before` is the number of rows that were loaded before `source`.
        """
        # A large result of a pool has its rows, but cannot give them as Arrow data.
        if isinstance(source, Cursor) and (taken := source._rows_for_load()) is not None:
            source, columns = taken[0], taken[1] if columns is None else columns

        self.loader = _native.Loader(source, strict)
        names = self.loader.columns if columns is None else list(columns)
        self.width = self.loader.width
        if names is not None and self.width not in {0, len(names)}:
            text = f"{len(names)} columns for rows of {self.width} values"
            raise exceptions.ProgrammingError(text, outcome="not_sent")
        named = "" if names is None else f" ({', '.join(map(quoted, names))})"
        self._head = f"INSERT INTO {quoted(table)}{named} VALUES "  # noqa: S608 - names are quoted
        self._row = f"({', '.join('?' * self.width)})"
        self.set_rows = max(SET_PARAMETERS // max(self.width, 1), 1)
        self.done = self.committed = self._base = self._before = before
        self._progress = progress
        self.around_source: Callable[[], AbstractContextManager[object]] = nullcontext
        """Returns the block in which the source is read between two statements."""
        self.around_progress: Callable[[], AbstractContextManager[object]] = nullcontext
        """Returns the block in which the progress callback runs."""

    def more(self) -> bool:
        """Return whether the source has another row."""
        with self.around_source():
            return self.loader.more()

    def sql(self, rows: int) -> str:
        """Return the statement that inserts `rows` rows."""
        return self._head + ", ".join([self._row] * rows)

    def lot(self) -> Iterable[Any]:
        """Return the next rows as parameter sets of `set_rows` rows each."""
        self._base = self._before + self.loader.taken
        return self.loader.lot(self.set_rows, LOT_ROWS, LOT_BYTES)

    def rest(self) -> tuple[Iterable[Any], int] | None:
        """Return the remaining rows of the batch as one parameter set, and their number."""
        rest = self.loader.rest()
        if rest is None:
            return None
        self._base = self._before + self.loader.taken - rest[1]
        return [rest[0]], rest[1]

    def inserted(self) -> None:
        """Record that all rows taken from the source so far are inserted."""
        self.done = self._before + self.loader.taken
        if self._progress is not None:
            with self.around_progress():
                self._progress(self.done)

    def statements(self, *, atomic: bool) -> Iterator[tuple[str, Iterable[Any]]]:
        """Yield the statements of one transaction, each with its sets of parameters."""
        budget = TRANSACTION_BYTES
        while budget > 0 and self.more():
            yield self.sql(self.set_rows), self.lot()
            if (rest := self.rest()) is not None:
                yield self.sql(rest[1]), rest[0]
            self.inserted()
            budget -= 0 if atomic else LOT_BYTES

    def told(self, error: exceptions.Error) -> None:
        """Add the position and the number of committed rows to an error."""
        if error.index is not None:
            error.index = self._base + error.index * self.set_rows
        error.rows_loaded = self.committed
        error.message += f" ({self.committed} rows are surely in)"


def quoted(name: str) -> str:
    """Return a quoted identifier."""
    return _native.quote_identifier(name)


def bulk_load(
    connection: _Connection, plan: Plan, *, has_blocks: bool, atomic: bool, timeout: Timeout
) -> int:
    """Implement `Connection.bulk_load`; without `has_blocks`, the statements run as they are."""
    try:
        with connection._allowing("nothing") as outer:
            # The caller's code may use the connection. A signal handler can run inside that code,
            # so only the callback of a load that is not atomic may end the transaction.
            plan.around_source = partial(connection._allowing, "statements")
            plan.around_progress = partial(connection._allowing, "statements" if atomic else outer)

            while plan.more():
                with connection._transaction_of_call(timeout) if has_blocks else nullcontext():
                    for sql, sets in plan.statements(atomic=atomic or not has_blocks):
                        connection._run_each(sql, sets, "tuple", timeout)
                if not connection.in_transaction:
                    plan.committed = plan.done
    except exceptions.Error as error:
        plan.told(error)
        raise
    return plan.done


async def bulk_load_awaited(
    connection: _AsyncConnection,
    plan: Callable[[Iterable[Params], int], Plan],
    source: AsyncIterable[Params],
    *,
    atomic: bool,
    timeout: Timeout,
) -> int:
    """Implement `dqlite.aio.Connection.bulk_load` for an asynchronous iterable.

    Rows are collected outside of transactions, unless `atomic` is set. `plan` receives the rows and
    the number of rows before them.
    """
    done = 0
    async with AsyncExitStack() as block:
        if atomic:
            await block.enter_async_context(connection.transaction(timeout=timeout))
        async for lot in await block.enter_async_context(aclosing(_lots(source))):
            if atomic and not connection.is_in_transaction():
                text = "the source has ended the transaction of this atomic load, which was stopped"
                raise exceptions.OperationalError(text, outcome="unknown", retry="no")

            made = plan(lot, done)
            if atomic or connection.is_in_transaction():
                made.committed = 0
            done = await bulk_load_async(connection, made, atomic=False, timeout=timeout)
    return done


async def _lots(source: AsyncIterable[Params]) -> AsyncGenerator[list[Params], None]:
    lot: list[Params] = []
    async for row in source:
        lot.append(row)
        if len(lot) == LOT_ROWS:
            yield lot
            lot = []
    if lot:
        yield lot


async def bulk_load_async(
    connection: _AsyncConnection, plan: Plan, *, atomic: bool, timeout: Timeout
) -> int:
    """Implement `dqlite.aio.Connection.bulk_load`."""
    try:
        while plan.more():
            async with connection.transaction(timeout=timeout):
                for sql, sets in plan.statements(atomic=atomic):
                    await connection.executemany(sql, sets, timeout=timeout)
            if not connection.is_in_transaction():
                plan.committed = plan.done
    except exceptions.Error as error:
        plan.told(error)
        raise
    return plan.done
