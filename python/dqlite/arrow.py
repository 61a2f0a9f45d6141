"""Arrow results for data frames, decoded without a Python object per value.

::

    table = conn.execute("SELECT id, total FROM orders").fetch_arrow()
    polars.DataFrame(table), pyarrow.table(table)

    stream = conn.execute("SELECT * FROM log").fetch_arrow_stream()
    duckdb.from_arrow(stream).aggregate("count(*)")

Any library with Arrow's PyCapsule interface accepts them: pyarrow, polars, pandas, duckdb,
nanoarrow. This package itself needs none of these.

====================================  =======================================
values                                column type
====================================  =======================================
integers, also of a time column       int64
floats, also with integers            float64
text; blobs                           large_utf8; large_binary
0 and 1 of a BOOLEAN column           bool
text of a time column, days only      date32
text of a time column                 timestamp[us], in UTC if all have offsets
only NULLs                            null
====================================  =======================================

An empty text in a time column is NULL. If one text is no date or time, or if only some texts have
an offset, the column is large_utf8. With ``types="raw"``, time and BOOLEAN columns have the stored
text and integers. Values that do not fit one type, such as text and numbers, are a DataError that
names column and row (``.index``, from 0). To avoid it, use CAST or the argument `types`. An integer
that has no exact float, in a column of floats, is such an error, too.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, Literal, TypeAlias

from dqlite import _native, exceptions
from dqlite._core.cursor import leave as leave  # noqa: PLC0414 - a public name
from dqlite._core.cursor import pairs as pairs  # noqa: PLC0414 - a public name
from dqlite._core.cursor import whole as whole  # noqa: PLC0414 - a public name
from dqlite._core.finalizer import skipped_at_exit
from dqlite._core.unread_rows import UnreadRows

__all__ = ["ArrowSchema", "ArrowStream", "ArrowTable", "ColumnType", "ColumnTypes"]

ArrowTable = _native.ArrowTable
ArrowSchema = _native.ArrowSchema

ColumnType: TypeAlias = Literal["int64", "float64", "utf8", "binary", "bool", "timestamp", "date32"]
"""The column types that can be requested; ``timestamp`` is in microseconds."""

ColumnTypes: TypeAlias = Mapping[str, ColumnType]
"""Column types by column name. The types of other columns follow from their values."""

BATCH_ROWS: Final = 65_536


class ArrowStream:
    """The unread part of a result, batch by batch, for one reader::

        with conn.execute("SELECT * FROM log").fetch_arrow_stream() as stream:
            reader = pyarrow.RecordBatchReader.from_stream(stream)

    Each batch is created when the reader asks for it, in the thread of the reader. The server waits
    for a slow reader. The first batch sets the column types. A later value that does not fit ends
    the stream with an error that names column and row; readers raise it as an error of their own.
    The connection is free again when the reader releases the stream, or after `close`.
    """

    def __init__(
        self,
        first: ArrowTable | None,
        pull: Callable[[], ArrowTable | None],
        leave: Callable[[], object],
    ) -> None:
        """Made by `Cursor.fetch_arrow_stream`."""
        self._first = first
        self._pull = pull
        self._leave = leave

    @classmethod
    def of(cls, table: ArrowTable) -> ArrowStream:
        """Return a stream of the batches of a table."""
        return cls(table, lambda: None, _nothing)

    @classmethod
    def reading(
        cls,
        stream: _native.Stream,
        session: _native.Connection,
        read_on: Callable[[], None],
    ) -> ArrowStream:
        """Return a stream of rows that are still arriving; `read_on` waits for more."""
        unread = UnreadRows()

        def pull() -> ArrowTable | None:
            while True:
                done = stream.done
                table = unread.next_batch(stream)
                if table is not None or done:
                    return table
                read_on()

        return cls(None, pull, partial(leave, stream, session))

    @property
    def schema(self) -> ArrowSchema:
        """The names and types of the columns; reads the first batch."""
        return self._begin().schema

    def __arrow_c_schema__(self) -> Any:
        """Return the schema as a PyCapsule."""
        return self._begin().__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: Any = None) -> Any:
        """Return the stream as a PyCapsule, once; `requested_schema` is ignored."""
        first, pull, leave = self._begin(), self._pull, self._leave
        self._first, self._pull, self._leave = None, _taken, _nothing
        return _native.arrow_stream(first, pull, leave)

    def close(self) -> None:
        """End the stream unless a reader has taken it; idempotent."""
        self._leave()
        self._first, self._pull, self._leave = None, _taken, _nothing

    def __enter__(self) -> ArrowStream:
        """Return the stream itself."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close it."""
        self.close()

    @skipped_at_exit
    def __del__(self) -> None:
        """End the stream."""
        leave = getattr(self, "_leave", _nothing)
        leave()

    def _begin(self) -> ArrowTable:
        if self._first is None:
            self._first = self._pull()
        if self._first is None:
            text = "the result ended before its first batch"
            raise exceptions.InterfaceError(text)
        return self._first


def _taken() -> ArrowTable | None:
    text = "this stream was read or closed before; execute the statement again"
    raise exceptions.InterfaceError(text)


def _nothing() -> None:
    pass
