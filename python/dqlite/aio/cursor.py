# ruff: noqa: SLF001
# pyright: reportPrivateUsage=false
"""`Cursor`: the rows of a statement. `Execution`: a statement that is sent when it is awaited."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final

from dqlite import _native, arrow, exceptions
from dqlite._core.cursor import ALL_ROWS, StreamedCursor
from dqlite._core.finalizer import skipped_at_exit
from dqlite._core.options import Timeout
from dqlite._core.unread_rows import UnreadRows, is_sql_error
from dqlite.aio import _event_loop
from dqlite.aio._pending import PendingResult
from dqlite.rows import RowFactory, shape_of

if TYPE_CHECKING:
    from dqlite.aio.connection import Connection

__all__ = ["Cursor"]

_END: Final = object()


class Cursor(StreamedCursor):
    """The result of one statement.

    `rowcount`, `lastrowid` and `description` are available at once; rows are awaited::

        cursor = await conn.execute("SELECT id, name FROM users")
        async for row in cursor:
            print(row["name"])

    A large result is read while it is used, and the server waits for a slow reader. If another
    statement needs the connection, the rest is buffered first, up to 64 MiB. An error in the middle
    of a result is raised by the call that reaches it.
    """

    def __init__(self, connection: Connection | None, factory: RowFactory | None = None) -> None:
        """Made by `Connection.execute` and `Connection.cursor`; `factory` receives tuples."""
        super().__init__()
        self._connection = connection
        self._factory = factory
        self._pending: tuple[str, tuple[Any, ...]] | None = None
        self._prefetch: int | None = None
        self._chosen: tuple[_native.Projection, RowFactory | None] | None = None
        self._projection: _native.Projection | None = None
        """The requested shape; None for that of the connection."""

    @property
    def connection(self) -> Connection | None:
        """The connection of this cursor; None for a result of a pool."""
        return self._connection

    def with_row_factory(self, row_factory: RowFactory | None) -> Cursor:
        """Set the type of rows for the next statements, and return this cursor::

        cursor = conn.cursor("SELECT name FROM users").with_row_factory(dqlite.rows.scalar_row)
        """
        shape = shape_of(row_factory)
        projection = self._connected()._stream_of(shape or "tuple")
        self._chosen = projection, None if shape else row_factory
        return self

    async def execute(self, sql: str, *args: Any, timeout: Timeout = ...) -> Cursor:
        """Run one statement, drop the previous result, and return this cursor."""
        self._check()
        self._leave()
        self._pending = None
        connection = self._connected()
        if self._chosen is not None:
            self._projection, self._factory = self._chosen
        await connection._run_into(self, sql, args, timeout)
        return self

    async def executemany(self, sql: str, sets: Iterable[Any], *, timeout: Timeout = ...) -> Cursor:
        """Call `Connection.executemany`; `rowcount` is the sum."""
        self._check()
        self._leave()
        connection = self._connected()
        self._take(None)
        self._changed = await connection.executemany(sql, sets, timeout=timeout)
        return self

    async def executescript(self, script: str, /, *, timeout: Timeout = ...) -> Cursor:
        """Call `Connection.executescript`."""
        self._check()
        self._leave()
        connection = self._connected()
        self._take(None)
        self._pending = None
        await connection.executescript(script, timeout=timeout)
        return self

    async def fetchone(self) -> Any:
        """Return the next row, or None."""
        row = await self._next()
        return None if row is _END else row

    async def fetchmany(self, size: int | None = None) -> list[Any]:
        """Return up to `size` rows (default `arraysize`); an empty list at the end."""
        wanted = max(self.arraysize if size is None else size, 0)
        unread = await self._arrived(wanted)
        return unread.pop_many(self, wanted)

    async def fetchall(self) -> list[Any]:
        """Return the remaining rows."""
        unread = await self._arrived(ALL_ROWS)
        return unread.pop_many(self, ALL_ROWS)

    async def fetch_arrow(
        self, *, batch_rows: int = arrow.BATCH_ROWS, types: arrow.ColumnTypes | None = None
    ) -> arrow.ArrowTable:
        """Return the remaining rows as an Arrow table; see `dqlite.Cursor.fetch_arrow`::

        cursor = await conn.execute("SELECT id, total FROM orders")
        frame = polars.DataFrame(await cursor.fetch_arrow())
        """
        self._check()
        await self._start()

        unread = self._unread
        source = self._to_arrow(batch_rows, types, is_whole=True)
        if isinstance(source, arrow.ArrowTable):
            return source

        table = await _batch(*source)
        if table is None:
            text = "the rest of this result was already read as Arrow data"
            raise exceptions.InterfaceError(text)
        unread.error = None
        return table

    async def fetch_arrow_stream(
        self, *, batch_rows: int = arrow.BATCH_ROWS, types: arrow.ColumnTypes | None = None
    ) -> AsyncIterator[arrow.ArrowTable]:
        """Yield the remaining rows while they arrive, as Arrow tables of one batch each::

            async for table in cursor.fetch_arrow_stream():
                print(table.num_rows)

        The first batch sets the column types, unless `types` does.
        """
        self._check()
        await self._start()
        unread = self._unread
        source = self._to_arrow(batch_rows, types, is_whole=False)
        if isinstance(source, arrow.ArrowTable):
            yield source
            return
        while (table := await _batch(*source)) is not None:
            yield table
        unread.error = None

    async def close(self) -> None:
        """Drop the result, including rows that have not arrived yet. Idempotent."""
        self._leave()
        self._close()

    def _receive(
        self, answer: _native.Result | _native.Stream | None, session: _native.Connection | None
    ) -> None:
        """Store the result of a statement."""
        if isinstance(answer, _native.Stream):
            if self._prefetch is not None:
                answer.prefetch(self._prefetch)
            self._take_stream(answer, session)
        else:
            self._take(answer)
        self._unread.make = self._factory

    def _defer(self, sql: str, args: tuple[Any, ...], prefetch: int | None) -> Cursor:
        """Run a statement when its first row is fetched."""
        self._pending, self._prefetch = (sql, args), prefetch
        return self

    def _connected(self) -> Connection:
        if self._connection is None:
            text = "this cursor has no connection"
            raise exceptions.InterfaceError(text)
        return self._connection

    async def _start(self) -> None:
        """Run a deferred statement. Until that succeeds, its result must not look empty."""
        if self._pending is None:
            return

        (sql, args), unread = self._pending, self._unread
        text = "the statement of this cursor has failed, was cancelled, or is still running"
        unread.error = exceptions.InterfaceError(text)
        try:
            await self.execute(sql, *args)
        except exceptions.Error as error:
            if is_sql_error(error):
                unread.error = None
            raise

    async def _next(self) -> Any:
        self._check()
        unread = self._unread
        if unread.is_awaited or not unread.rows:
            unread = await self._arrived(1)
        return unread.pop(self) if unread.rows else _END

    async def _arrived(self, wanted: int) -> UnreadRows:
        """Wait until `wanted` rows or all rows have arrived."""
        await self._start()
        self._check()
        unread = self._unread
        unread.check_not_awaited()

        try:
            unread.is_awaited = True
            while (source := unread.lacking(wanted)) is not None:
                waiting = source[1].more(source[0])
                if waiting is not None:
                    await waiting
        finally:
            unread.is_awaited = False
        return unread

    def _next_without_wait(self) -> Any:
        self._check()
        unread = self._unread
        unread.check_not_awaited()
        if self._pending is not None or unread.lacking(1) is not None:
            text = "the rest of this result has not arrived yet; use 'async for' or fetchall()"
            raise exceptions.InterfaceError(text)
        return unread.pop(self) if unread.rows else _END

    def __iter__(self) -> Iterator[Any]:
        """Iterate over the rows that have arrived; InterfaceError if more are to come."""
        return _ArrivedRows(self._next_without_wait)

    def __aiter__(self) -> Cursor:
        """Iterate over the remaining rows."""
        return self

    async def __anext__(self) -> Any:
        """Return the next row."""
        row = await self._next()
        if row is _END:
            raise StopAsyncIteration
        return row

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
        await self.close()

    @skipped_at_exit
    def __del__(self) -> None:
        """Drop rows that have not arrived yet; the event loop does the work."""
        if self._source is None or self._connection is None:
            return
        (stream, session), loop = self._source, self._connection.loop
        if stream.done or session.closed or loop is None or loop.is_closed():
            return
        if _event_loop.is_inside(loop):
            session.leave(stream)
        else:
            loop.call_soon_threadsafe(session.leave, stream)


class _ArrivedRows:
    """An iterator that survives exceptions, and does not compare rows as ``iter(f, end)`` does."""

    def __init__(self, next_row: Callable[[], Any]) -> None:
        self._next_row = next_row

    def __iter__(self) -> _ArrivedRows:
        return self

    def __next__(self) -> Any:
        row = self._next_row()
        if row is _END:
            raise StopIteration
        return row


def gathered(answer: _native.Result | None, factory: RowFactory | None) -> Cursor:
    """Return a cursor over a complete result."""
    cursor = Cursor(None, factory)
    cursor._receive(answer, None)
    cursor._has_messages = False
    return cursor


async def _batch(stream: _native.Stream, session: _native.Connection) -> arrow.ArrowTable | None:
    """Wait for the next batch or the whole table; None at the end."""
    while True:
        done = stream.done
        table = stream.take_arrow()
        if table is not None or done:
            return table
        waiting = session.more(stream)
        if waiting is not None:
            await waiting


class Execution(PendingResult[Cursor]):
    """A statement that is sent when this object is awaited or entered.

    ``cursor = await conn.execute(...)`` or ``async with conn.execute(...) as cursor``.
    """

    __slots__ = ()
