# ruff: noqa: SLF001
# pyright: reportPrivateUsage=false
"""`Cursor`: the rows of an executed statement."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final

from dqlite import _native, arrow
from dqlite._core.cursor import ALL_ROWS, StreamedCursor
from dqlite._core.finalizer import skipped_at_exit
from dqlite._core.options import Timeout
from dqlite._core.unread_rows import RowMaker, UnreadRows
from dqlite._sql.parameters import Params, arguments
from dqlite._sql.text import classify
from dqlite.rows import RowFactory, Shape, shape_of, tuple_row, usable

if TYPE_CHECKING:
    from dqlite.connection import Connection

__all__ = ["Cursor"]

_END: Final = object()


class Cursor(StreamedCursor):
    """The result of one statement, read row by row::

        cursor = conn.execute("SELECT id, name FROM users")
        for row in cursor:
            print(row["name"])

    Attributes and methods follow PEP 249. Without a result, the fetch methods return None or an
    empty list, as in ``sqlite3``.

    .. rubric:: After a failed fetch

    - If the fetch was refused or cancelled, or a signal handler raised, the next fetch goes on. A
      failed ``fetchmany`` or ``fetchall`` has consumed no rows. A handler that raises can cost
      ``fetchone`` and iteration the row of that moment.
    - If a row factory or converter raised, the next fetch goes on. ``fetchone`` and iteration skip
      that row, as in ``sqlite3``; ``fetchmany`` and ``fetchall`` try it again.
    - If the session was lost, the wait timed out, or the rest was dropped, for example by
      ``close()`` in another thread, the next fetch raises the error again, after the rows that had
      arrived.
    - If the SQL failed, as with an integer overflow, the next fetch finds no more rows, as in
      ``sqlite3``.

    After a failed Arrow fetch of a large result, run the query again. The same holds for asyncio.
    """

    def __init__(self, connection: Connection) -> None:
        """Made by `Connection.cursor` and `Connection.execute`."""
        super().__init__()
        self._connection = connection
        self._returning: tuple[str, int] | None = None
        """The last statement, if it returned rows, and its number on the connection."""
        self.row_factory: RowFactory | None = connection.row_factory
        """The type of rows; the default is that of the connection. See `dqlite.rows`."""

    @property
    def connection(self) -> Connection:
        """The connection of this cursor."""
        return self._connection

    @property
    def lastrowid(self) -> int | None:
        """The row id of the last INSERT or REPLACE on this cursor, or None.

        Upstream nodes do not report it after a statement with RETURNING. They are then
        asked, unless the connection has run other statements since.
        """
        returning, self._returning = self._returning, None
        if returning is not None and classify(returning[0])[0] in {"insert", "replace"}:
            rowid = self._connection._last_insert_rowid(returning[1])
            self._lastrowid = self._lastrowid if rowid is None else rowid
        return self._lastrowid

    def with_row_factory(self, row_factory: RowFactory | None) -> Cursor:
        """Set the type of rows for the next statements, and return this cursor."""
        self.row_factory = row_factory
        return self

    def execute(
        self, sql: str, params: Params | Any = (), /, *more: Any, timeout: Timeout = ...
    ) -> Cursor:
        """Run one statement, drop the previous result, and return this cursor."""
        self._reset()
        self._run_statement(sql, arguments(params, more), timeout)
        return self

    def executemany(self, sql: str, sets: Iterable[Params], /, *, timeout: Timeout = ...) -> Cursor:
        """Call `Connection.executemany`; `rowcount` is the sum."""
        self._reset()
        shape = self._shape()
        self._take(self._connection._run_each(sql, sets, shape or "tuple", timeout))
        if shape is None:
            self._unread.make = self._maker()
        return self

    def executescript(self, script: str, /, *, timeout: Timeout = ...) -> Cursor:
        """Call `Connection.executescript`."""
        self._reset()
        self._connection.executescript(script, timeout=timeout)
        return self

    def fetchone(self) -> Any:
        """Return the next row, or None."""
        return self._one()

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """Return up to `size` rows (default `arraysize`); an empty list at the end."""
        return self._many(size)

    def fetchall(self) -> list[Any]:
        """Return the remaining rows."""
        return self._many(ALL_ROWS)

    def fetch_arrow(
        self, *, batch_rows: int = arrow.BATCH_ROWS, types: arrow.ColumnTypes | None = None
    ) -> arrow.ArrowTable:
        """Return the remaining rows as an Arrow table::

            table = conn.execute("SELECT id, total FROM orders").fetch_arrow()
            frame = polars.DataFrame(table)  # or pyarrow.table(table), duckdb.from_arrow(table)

        No Python object is created per value. The column types follow from all rows, see
        `dqlite.arrow`; `types` sets some of them, as in ``{"total": "float64"}``. A statement
        without a result gives a table without columns.
        """
        unread = self._unread
        made = self._to_arrow(batch_rows, types, is_whole=True)
        if isinstance(made, arrow.ArrowTable):
            return made
        stream, session = made
        while (table := stream.take_arrow()) is None:
            self._connection._read_on(session, stream)
        unread.error = None
        return table

    def fetch_arrow_stream(
        self, *, batch_rows: int = arrow.BATCH_ROWS, types: arrow.ColumnTypes | None = None
    ) -> arrow.ArrowStream:
        """Return the remaining rows as an Arrow stream that is read while rows arrive::

            stream = conn.execute("SELECT * FROM log").fetch_arrow_stream()
            for batch in pyarrow.RecordBatchReader.from_stream(stream): ...

        The first batch sets the column types, unless `types` does. A batch ends after `batch_rows`
        rows or 64 MiB of text, which also limits the memory. The cursor is empty afterwards.
        """
        made = self._to_arrow(batch_rows, types, is_whole=False)
        if isinstance(made, arrow.ArrowTable):
            return arrow.ArrowStream.of(made)
        stream, session = made
        self._source = self._unread.error = None
        read_on = self._connection._stream_reader(session, stream)
        return arrow.ArrowStream.reading(stream, session, read_on)

    def __arrow_c_stream__(self, requested_schema: Any = None) -> Any:
        """Return `fetch_arrow_stream` as a PyCapsule: ``polars.DataFrame(cursor)``."""
        return self.fetch_arrow_stream().__arrow_c_stream__(requested_schema)

    def _rows_for_load(self) -> tuple[list[Any], list[str]] | None:
        """Return None, so that `bulk_load` reads this cursor as Arrow data."""
        return None

    def close(self) -> None:
        """Drop the result, including rows that have not arrived yet. Idempotent."""
        # Only a read of this cursor is in the way: finalizers close cursors during any other call.
        if self._source is not None:
            self._connection._check_outside_read(self._source[0])

        self._close()
        if self._source is not None:
            self._leave()

    def __iter__(self) -> Iterator[Any]:
        """Iterate over the remaining rows."""
        return self

    def __next__(self) -> Any:
        """Return the next row."""
        self._check()
        unread = self._unread
        if unread.is_awaited or not unread.rows:
            self._fill(unread, 1)

        # The call of `pop` would slow down plain rows.
        if unread.make is None:
            try:
                return unread.rows.popleft()
            except IndexError:
                pass

        row = unread.pop(self, _END)
        if row is _END:
            raise StopIteration
        return row

    def __enter__(self) -> Cursor:
        """Return the cursor itself."""
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Close it."""
        self.close()

    def _run_statement(self, sql: str, args: tuple[Any, ...], timeout: Timeout) -> None:
        """Run one statement and keep its result. The caller has dropped the previous one."""
        shape, connection = self._shape(), self._connection
        core = connection._core
        projection = core.projections.streamed(shape or "tuple")
        answer = core.run(projection, sql, args, timeout, connection._control)

        if isinstance(answer, _native.Stream):
            self._take_stream(answer, core.session)
        else:
            connection._count_changes(answer)
            self._take(answer)
        if shape is None:
            self._unread.make = self._maker()

        result = self._result
        has_rows = result is not None and result.columns is not None and result.lastrowid is None
        self._returning = (sql, core.statements) if has_rows else None

    def _shape(self) -> Shape | None:
        """Return the row type that the decoder creates; None if `_maker` makes the rows."""
        return "tuple" if self.row_factory is None else shape_of(self.row_factory)

    def _fill(self, unread: UnreadRows, wanted: int) -> None:
        if unread.is_complete():
            return

        unread.check_not_awaited()
        try:
            unread.is_awaited = True
            while (source := unread.lacking(wanted)) is not None:
                self._connection._read_on(source[1], source[0])
        finally:
            unread.is_awaited = False

    def _maker(self) -> RowMaker:
        """Return the function that is called for each row that is fetched."""
        return self._row_maker()

    def _row_maker(self) -> RowFactory:
        return usable(self.row_factory) or tuple_row

    def _reset(self) -> None:
        """Drop the previous result; ClosedError after `close`."""
        self._check()
        self._connection._core.check_outside_call()  # that call may be reading the result
        if self._result is not None:
            self._take(None)
        if self._source is not None:
            self._leave()

    def __del__(self) -> None:
        """Drop rows that have not arrived yet."""
        if self._source is not None:
            self._leave_unless_exiting()

    @skipped_at_exit
    def _leave_unless_exiting(self) -> None:
        self._leave()
