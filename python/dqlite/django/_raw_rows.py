# pyright: basic
"""Converts the values of raw SQL by the declared types of their columns, as Django's SQLite does.

Rows on the wire have no declared types, so the cursor first asks the node for them. The ORM knows
its fields, and saves that round trip by using another cursor.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from django.utils.dateparse import parse_date, parse_datetime, parse_time

from dqlite import _native, dbapi
from dqlite._core.unread_rows import RowMaker
from dqlite.rows import Shape

_Parser = Callable[[Any], Any]
"""Returns None, or raises, for a value of another kind."""

_BOOLEANS: Final = {0: False, 1: True}
_PARSERS: Final[dict[str, _Parser]] = {
    "BOOL": _BOOLEANS.get,
    "BOOLEAN": _BOOLEANS.get,
    "DATE": parse_date,
    "DATE_CHAR": parse_date,
    "DATETIME": parse_datetime,
    "DATETIME_CHAR": parse_datetime,
    "TIME": parse_time,
    "TIMESTAMP": parse_datetime,
}
"""The types of this backend, and those of a database that was imported from SQLite."""


class ConvertingCursor(dbapi.Cursor):
    """A cursor that returns dates, times and booleans."""

    _parsers: Sequence[tuple[int, _Parser]] = ()
    """The columns of the result that need a conversion, by their place."""

    def execute(self, sql: str, params: Any = (), /, **options: Any) -> Any:
        """Ask for the types of a statement's columns, and run it."""
        self._reset()  # first, or the unread rest of the last result would have to arrive
        self._parsers = self._ask_for_parsers(sql) if _may_return_columns(sql) else ()
        return super().execute(sql, params, **options)

    def executemany(self, sql: str, sets: Iterable[Any], /, **options: Any) -> Any:
        """Run a statement with each set of parameters."""
        self._parsers = ()
        return super().executemany(sql, sets, **options)

    def _ask_for_parsers(self, sql: str) -> list[tuple[int, _Parser]]:
        declared = self._declared_types_of(sql, ...)
        return [(place, _PARSERS[name]) for place, name in enumerate(declared) if name in _PARSERS]

    def _shape(self) -> Shape | None:
        return None if self._parsers else super()._shape()

    def _maker(self) -> RowMaker:
        make, parsers = super()._maker(), self._parsers
        return lambda cursor, row: make(cursor, _converted(row, parsers))


def _may_return_columns(sql: Any) -> bool:
    """Return False if no result can have a column of a table, as for ``SELECT 1``."""
    if not isinstance(sql, str):
        return False

    is_query = _native.statement_verb(sql) == "select"
    return ("from" if is_query else "returning") in sql.lower()


def _converted(row: Sequence[Any], parsers: Sequence[tuple[int, _Parser]]) -> tuple[Any, ...]:
    """Convert a row. SQLite lets each column hold any value; what does not fit stays as it is."""
    values = list(row)
    for place, parse in parsers:
        try:
            parsed = None if values[place] is None else parse(values[place])
        except (IndexError, TypeError, ValueError):  # another client may have dropped a column
            continue

        if parsed is not None:
            values[place] = parsed
    return tuple(values)
