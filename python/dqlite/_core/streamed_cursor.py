"""Base class of the cursors whose rows are read while they arrive."""

from __future__ import annotations

from typing import TypeAlias

from dqlite import _native, arrow
from dqlite._core.cursor import BatchResult, CursorBase

Source: TypeAlias = tuple[_native.Stream, _native.Connection]
"""An unfinished result, and the session on which it arrives."""


class StreamedCursor(CursorBase):
    """A cursor that may have only the beginning of its result."""

    _source: Source | None = None

    def _take_stream(self, stream: _native.Stream, session: _native.Connection | None) -> None:
        self._take(BatchResult.of_stream(stream))
        self._source = None if session is None else (stream, session)

    def _to_arrow(
        self, batch_rows: int, types: arrow.ColumnTypes | None, *, whole: bool
    ) -> arrow.ArrowTable | Source:
        """Return the remaining rows as a table, or the source from which they will come."""
        self._check()
        left, made = self._unread.left(), self._source
        if made is None:
            made = arrow.whole(self._result, left, batch_rows, types)
        else:
            made[0].to_arrow(left, batch_rows, arrow.pairs(types), whole)
        self._unread.rows = self._rows = iter(())
        return made

    def _leave(self) -> None:
        """Drop the rows that have not arrived yet."""
        source, self._source = self._source, None
        if source is not None:
            arrow.leave(*source)
