"""The PEP 249 cursor."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from dqlite import _native, cursor
from dqlite._connect_options import Timeout
from dqlite._core.cursor import BatchResult, Description
from dqlite._sql.parameters import Params, one_set
from dqlite.dbapi._adapters import (
    PARSE_COLNAMES,
    PARSE_DECLTYPES,
    adapted,
    converter_of,
    has_converters,
    named_converter,
)
from dqlite.rows import Shape, tuple_row, usable


class Cursor(cursor.Cursor):
    """`dqlite.Cursor` that applies adapters to parameters."""

    def execute(  # pyright: ignore[reportIncompatibleMethodOverride] - as in sqlite3
        self, sql: str, params: Params = (), /, *, timeout: Timeout = ...
    ) -> Cursor:
        """Run one statement, drop the previous result, and return this cursor.

        Parameters are one sequence or mapping.
        """
        super().execute(sql, *one_set(adapted(params)), timeout=timeout)
        return self

    def executemany(self, sql: str, sets: Iterable[Params], /, *, timeout: Timeout = ...) -> Cursor:
        """Run a statement once for each set of parameters; all take effect or none."""
        super().executemany(sql, map(adapted, sets), timeout=timeout)
        return self

    def __enter__(self) -> Cursor:
        """Return the cursor itself."""
        return self

    @property
    def description(self) -> Description | None:
        """The columns as PEP 249 defines them, without the converter name in brackets."""
        described = super().description
        return plain_names(described) if self._parses & PARSE_COLNAMES else described

    @property
    def _parses(self) -> int:
        return getattr(self.connection, "detect_types", 0)

    @property
    def _text(self) -> Callable[[bytes], Any]:
        return getattr(self.connection, "text_factory", str)

    def _shape(self) -> Shape | None:
        converts = self._parses & PARSE_COLNAMES or (self._parses and has_converters())
        plain = self._text is str and not converts
        return super()._shape() if plain else None

    def _made(self, rows: Iterator[Any]) -> Iterator[Any]:
        result, text = self._result, self._text
        if result is None or (text is str and not self._parses):
            return super()._made(rows)
        factory = usable(self.row_factory) or tuple_row
        return (factory(self, row) for row in converted_rows(result, rows, self._parses, text))


def plain_names(described: Description | None) -> Description | None:
    """Return the columns without the converter names in brackets."""
    if described is None:
        return None
    return tuple((column[0].partition(" [")[0], *column[1:]) for column in described)


def converted_rows(
    result: _native.Result | BatchResult,
    rows: Iterable[Any],
    parses: int,
    text: Callable[[bytes], Any],
) -> Iterator[tuple[Any, ...]]:
    """Yield rows with the converters of `detect_types` and the `text_factory` applied."""
    to = _converters(result, parses)
    texts = [text] * len(to)
    return (tuple(map(_converted, row, to, texts)) for row in rows)


def check_cursor(made: Any) -> Cursor:
    """Raise TypeError if a cursor factory returned something else."""
    if not isinstance(made, Cursor):
        text = f"factory must return a cursor, not {type(made).__name__}"
        raise TypeError(text)
    return made


_TYPE_NAMES = {
    9: ("TIMESTAMP", "DATETIME", "DATE"),
    10: ("TIMESTAMP", "DATETIME", "DATE"),
    11: ("BOOLEAN",),
}


def _converters(
    result: _native.Result | BatchResult, parses: int
) -> list[Callable[[bytes], Any] | None]:
    columns = result.columns or []
    tags = result.tags[0] if result.tags else [5] * len(columns)
    return [_converter(name, tag, parses) for name, tag in zip(columns, tags, strict=True)]


def _converter(name: str, tag: int, parses: int) -> Callable[[bytes], Any] | None:
    if parses & PARSE_COLNAMES and name.endswith("]") and " [" in name:
        return named_converter(name[name.rindex(" [") + 2 : -1].partition(" ")[0])
    if parses & PARSE_DECLTYPES:
        found = (converter_of(declared) for declared in _TYPE_NAMES.get(tag, ()))
        return next((converter for converter in found if converter is not None), None)
    return None


def _converted(
    value: Any, converter: Callable[[bytes], Any] | None, text: Callable[[bytes], Any]
) -> Any:
    if converter is None and text is not str and isinstance(value, str):
        return text(value.encode(errors="surrogateescape"))
    if converter is None or value is None:
        return value
    if isinstance(value, bytes):
        return converter(value)
    if isinstance(value, bool):
        value = int(value)
    elif isinstance(value, dt.datetime):
        value = value.isoformat(" ")
    return converter(str(value).encode())
