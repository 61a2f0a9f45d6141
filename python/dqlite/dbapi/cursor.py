# ruff: noqa: SLF001
# pyright: reportPrivateUsage=false
"""The PEP 249 cursor."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

from dqlite import _native, cursor
from dqlite._core.cursor import BatchResult, Description
from dqlite._core.options import Timeout
from dqlite._core.unread_rows import RowMaker
from dqlite._sql.parameters import Params, converted, one_set
from dqlite.dbapi import _declared_types
from dqlite.dbapi._adapters import (
    FOR_FRAMEWORKS,
    PARSE_COLNAMES,
    PARSE_DECLTYPES,
    Converters,
    adapted,
)
from dqlite.rows import Shape

__all__ = ["Cursor"]


class Cursor(cursor.Cursor):
    """`dqlite.Cursor` that applies adapters to parameters."""

    _declared: Sequence[str] = ()
    """The declared types of the result's columns, if they are needed and known."""

    def execute(  # pyright: ignore[reportIncompatibleMethodOverride] - as in sqlite3
        self, sql: str, params: Params = (), /, *, timeout: Timeout = ...
    ) -> Cursor:
        """Run one statement, drop the previous result, and return this cursor.

        Parameters are one sequence or mapping.
        """
        if self._declared or self._parses:
            self._ask_declared_types(sql, timeout)
        args = one_set(self._adapted(sql, params))

        self._reset()
        self._run_statement(sql, args, timeout)
        return self

    def executemany(self, sql: str, sets: Iterable[Params], /, *, timeout: Timeout = ...) -> Cursor:
        """Run a statement once for each set of parameters; all take effect or none."""
        self._ask_declared_types(sql, timeout)
        super().executemany(sql, converted(partial(self._adapted, sql), sets), timeout=timeout)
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
        return getattr(self._connection, "detect_types", 0)

    @property
    def _converters(self) -> Converters:
        return getattr(self._connection, "converters", FOR_FRAMEWORKS)

    @property
    def _text(self) -> Callable[[bytes], Any]:
        return getattr(self._connection, "text_factory", str)

    def _adapted(self, sql: str, params: Params) -> Any:  # noqa: ARG002 - for subclasses
        return adapted(params)

    def _ask_declared_types(self, sql: Any, timeout: Timeout) -> None:
        """Ask the node before a statement with rows runs, as its answer does not have them."""
        if self._declared:
            self._reset()  # a call that is refused must keep the types of the running one
            self._declared = ()
        if not _declared_types.are_needed(sql, self._parses, self._converters):
            return

        self._reset()
        self._declared = self._declared_types_of(sql, timeout)

    def _declared_types_of(self, sql: str, timeout: Timeout) -> Sequence[str]:
        connection: Any = self.connection
        with _declared_types.unless_unsupported():
            text = _native.strip_comments(sql)
            answer = connection._value_of(_declared_types.QUERY, text, timeout=timeout)
            return _declared_types.names(answer)
        return ()

    def _shape(self) -> Shape | None:
        parses = self._parses
        converts = parses & PARSE_COLNAMES or (parses and self._converters.declared)
        plain = self._text is str and not converts
        return super()._shape() if plain else None

    def _maker(self) -> RowMaker:
        result, text = self._result, self._text
        if result is None or (text is str and not self._parses):
            return super()._maker()
        to = column_converters(result, self._parses, self._converters, self._declared)
        return converting(self._row_maker(), to, text)


def plain_names(described: Description | None) -> Description | None:
    """Return the columns without the converter names in brackets."""
    if described is None:
        return None
    return tuple(
        (column[0].partition("[")[0].removesuffix(" "), *column[1:]) for column in described
    )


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


def column_converters(
    result: _native.Result | BatchResult, parses: int, known: Converters, declared: Sequence[str]
) -> list[Callable[[bytes], Any] | None]:
    """Return the converter of each column. Without declared types, the first row hints at them."""
    columns = result.columns or []
    if len(declared) == len(columns):
        types = [(name,) for name in declared]
    else:
        tags = result.tags[0] if result.tags else [5] * len(columns)
        types = [_TYPE_NAMES.get(tag, ()) for tag in tags]
        known = known._replace(declared=known.hinted)
    return [_converter(*column, parses, known) for column in zip(columns, types, strict=True)]


def _converter(
    name: str, types: Sequence[str], parses: int, known: Converters
) -> Callable[[bytes], Any] | None:
    if parses & PARSE_COLNAMES and name.endswith("]") and "[" in name:
        in_brackets = name[name.rindex("[") + 1 : -1].partition(" ")[0]
        if converter := known.named.get(in_brackets.upper()):
            return converter
    if parses & PARSE_DECLTYPES:
        return next(filter(None, map(known.declared.get, types)), None)
    return None


def converting(
    factory: RowMaker, to: list[Callable[[bytes], Any] | None], text: Callable[[bytes], Any]
) -> RowMaker:
    """Return `factory` behind the converters of the columns and the `text_factory`."""
    texts = [text] * len(to)
    return lambda cursor, row: factory(cursor, tuple(map(_converted, row, to, texts)))


def _converted(
    value: Any, converter: Callable[[bytes], Any] | None, text: Callable[[bytes], Any]
) -> Any:
    if converter is None and text is not str and isinstance(value, str):
        return text(value.encode(errors="surrogateescape"))
    if converter is None or value is None:
        return value
    if isinstance(value, str | bytes) and not value:
        return None  # as in sqlite3
    if isinstance(value, bytes):
        return converter(value)
    if isinstance(value, bool):
        value = int(value)
    elif isinstance(value, dt.datetime):
        value = value.isoformat(" ")
    return converter(str(value).encode())
