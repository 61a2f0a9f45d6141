"""Base classes of all cursors: the result of one statement, read row by row."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any, Final, Literal, TypeAlias

from dqlite import _native, exceptions
from dqlite._core.unread_rows import Source, UnreadRows

Description: TypeAlias = tuple[tuple[str, int | None, None, None, None, None, None], ...]

Shape: TypeAlias = Literal["record", "tuple", "list", "dict"]
"""The row types that the decoder creates."""

ALL_ROWS: Final = sys.maxsize
"""The number of rows that `fetchall` wants."""


class BatchResult:
    """The combined result of one statement with many parameter sets."""

    def __init__(self) -> None:
        """Start empty."""
        self.columns: list[str] | None = None
        self.tags: list[list[int]] = []
        self.rows: list[Any] = []
        self.rowcount = 0
        self.lastrowid: int | None = None

    @classmethod
    def of_stream(cls, stream: _native.Stream) -> BatchResult:
        """Return the description of a result whose rows are still arriving."""
        made = cls()
        made.columns, made.tags, made.rowcount = stream.columns, stream.tags, -1
        return made

    def add(self, result: _native.Result) -> None:
        """Add the result of one run."""
        self.columns = result.columns
        self.tags = self.tags or result.tags
        self.rows.extend(result.rows)
        self.rowcount += max(result.rowcount, 0)


class CursorBase:
    """The result of a statement, and the position of the reader."""

    arraysize = 1
    """The number of rows that `fetchmany` returns by default."""

    def __init__(self) -> None:
        """Start without a result."""
        self._closed = False
        self._result: _native.Result | BatchResult | None = None
        self._unread = UnreadRows()
        self._lastrowid: int | None = None
        self._changed = -1

    @property
    def description(self) -> Description | None:
        """One tuple ``(name, type code, None, ...)`` of 7 items per column; None without a result.

        The type code is that of the first row. It is None if the value is NULL or there is no row.
        """
        result = self._result
        if result is None or not result.columns:  # a PRAGMA that sets a value has no columns
            return None
        first = result.tags[0] if result.tags else [None] * len(result.columns)
        pairs = zip(result.columns, first, strict=True)
        columns = [(name, tag, None, None, None, None, None) for name, tag in pairs]
        return tuple(columns)

    @property
    def rowcount(self) -> int:
        """The number of changed or returned rows; -1 if it is not known."""
        return self._changed if self._result is None else self._result.rowcount

    @property
    def lastrowid(self) -> int | None:
        """The row id of the last INSERT or REPLACE on this cursor, or None."""
        return self._lastrowid

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self._closed

    def __repr__(self) -> str:
        """Return the columns and the number of rows."""
        kind = f"{type(self).__module__}.{type(self).__name__}"
        kind = kind.replace(".cursor.", ".").replace("_native", "")
        if self._closed:
            return f"<{kind} closed>"
        if self._result is None or self._result.columns is None:
            changed = "" if self.rowcount < 0 else f", {self.rowcount} rows changed"
            return f"<{kind} without result{changed}>"
        columns = ", ".join(self._result.columns)
        return f"<{kind} of {columns}: {len(self._unread.rows)} rows to read>"

    def setinputsizes(self, sizes: Any, /) -> None:
        """Do nothing; PEP 249 requires this method."""

    def setoutputsize(self, size: Any, column: Any = None, /) -> None:
        """Do nothing; PEP 249 requires this method."""

    def callproc(self, name: str, *_args: Any) -> Any:
        """Raise NotSupportedError: SQLite has no stored procedures."""
        text = f"callproc({name!r}): SQLite has no stored procedures"
        raise exceptions.NotSupportedError(text)

    def nextset(self) -> Any:
        """Raise NotSupportedError: a statement has one result."""
        text = "nextset: a statement has one result"
        raise exceptions.NotSupportedError(text)

    def scroll(self, value: int, mode: str = "relative") -> None:
        """Raise NotSupportedError: rows are read in order."""
        text = f"scroll({value}, {mode!r}): rows come in order"
        raise exceptions.NotSupportedError(text)

    def _take(self, result: _native.Result | BatchResult | None) -> None:
        self._result = result
        self._changed = -1
        self._unread = UnreadRows(() if result is None else result.rows)
        if result is not None and result.lastrowid is not None:
            self._lastrowid = result.lastrowid

    def _check(self) -> None:
        if self._closed:
            text = "cursor is closed"
            raise exceptions.ClosedError(text)

    def _fill(self, unread: UnreadRows, wanted: int) -> None:
        """Block until `wanted` rows or all rows have arrived; a complete result has them."""

    def _one(self) -> Any:
        self._check()
        unread = self._unread
        if unread.is_awaited or not unread.rows:
            self._fill(unread, 1)
        return unread.pop(self)

    def _many(self, size: int | None) -> list[Any]:
        self._check()
        wanted = self.arraysize if size is None else size
        if wanted < 0:
            text = f"fetchmany() takes a number of rows, got {wanted}"
            raise exceptions.ProgrammingError(text)

        unread = self._unread
        if not unread.is_complete():
            self._fill(unread, wanted)
        elif not unread.rows:
            return []
        return unread.pop_many(self, wanted)

    def _close(self) -> None:
        self._closed = True
        if self._result is not None:
            self._changed = self._result.rowcount  # SQLAlchemy reads it after close()
        self._result = None
        if self._unread.rows or self._unread.source is not None:
            self._unread = UnreadRows()


class StreamedCursor(CursorBase):
    """A cursor that may have only the beginning of its result."""

    _source: Source | None = None
    _has_messages = True
    """Whether the messages behind the rows are kept. Arrow data is decoded from them."""

    def _take_stream(self, stream: _native.Stream, session: _native.Connection | None) -> None:
        self._take(BatchResult.of_stream(stream))
        self._source = None if session is None else (stream, session)
        self._unread.source = self._source

    def _to_arrow(
        self, batch_rows: int, types: Mapping[str, str] | None, *, is_whole: bool
    ) -> _native.ArrowTable | Source:
        """Return the remaining rows as a table, or the source from which they will come.

        For a source, fetches of rows fail until the caller resets the error of `_unread`.
        """
        self._check()
        unread, source = self._unread, self._source
        left = unread.left_for_arrow()
        if left and not self._has_messages:
            text = (
                "this result of pool.execute() cannot be fetched as Arrow data; use fetchall(), or "
                "run the query on a connection from pool.acquire()"
            )
            raise exceptions.NotSupportedError(text)

        if source is None:
            table = whole(self._result, left, batch_rows, types)
            unread.rows.clear()
            return table

        source[0].to_arrow(left, batch_rows, pairs(types), is_whole)
        text = "an unfinished Arrow fetch has taken the rest of this result; run the query again"
        unread.error, unread.source = exceptions.InterfaceError(text), None
        unread.rows.clear()
        return source

    def _leave(self) -> None:
        """Drop the rows that have not arrived yet."""
        source, self._source = self._source, None
        if source is not None:
            leave(*source)


def leave(stream: _native.Stream, session: _native.Connection) -> None:
    """Drop the unread part of a result."""
    if not (stream.done or session.closed or session.foreign):
        session.leave(stream)


def whole(
    answer: _native.Result | BatchResult | None,
    left: int,
    batch_rows: int,
    types: Mapping[str, str] | None,
) -> _native.ArrowTable:
    """Return the last `left` rows of a complete result."""
    if answer is None:
        text = "there is no result: execute a statement first"
        raise exceptions.InterfaceError(text)
    if not isinstance(answer, _native.Result):
        text = "rows of executemany cannot be fetched as Arrow"
        raise exceptions.NotSupportedError(text)
    return answer.arrow(left, batch_rows, pairs(types))


def pairs(types: Mapping[str, str] | None) -> list[tuple[str, str]]:
    """Return the column types in the form that the native module takes."""
    return [] if types is None else [(name, word) for name, word in types.items()]
