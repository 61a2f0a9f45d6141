"""Row factories: the types of rows that cursors return.

The decoder creates records, tuples, lists and dicts directly. Other factories are called with the
cursor and a tuple of values, as in ``sqlite3``::

    conn.row_factory = dqlite.rows.dict_row
    conn.row_factory = dqlite.rows.class_row(User)
    conn.row_factory = lambda cursor, row: row[0]
"""

from __future__ import annotations

import collections
import functools
import re
import sys
from collections.abc import Callable
from typing import Any, Final, Protocol, TypeAlias, TypeVar

from dqlite._core.cursor import Shape as Shape  # noqa: PLC0414 - a public name
from dqlite._native import Record
from dqlite.exceptions import ProgrammingError

__all__ = [
    "RowFactory",
    "args_row",
    "class_row",
    "dict_row",
    "kwargs_row",
    "list_row",
    "namedtuple_row",
    "record_row",
    "scalar_row",
    "tuple_row",
]

T = TypeVar("T")


class HasDescription(Protocol):
    """The part of a cursor that row factories use."""

    @property
    def description(self) -> Any:
        """One sequence per column, which starts with the name; None without columns."""
        ...


RowFactory: TypeAlias = Callable[[Any, tuple[Any, ...]], Any]
"""Called with the cursor and the values of a row; returns the row."""


def record_row(cursor: HasDescription, row: tuple[Any, ...]) -> Record:
    """Return a `Record`: values by index and by name."""
    return Record(cursor, row)


def tuple_row(cursor: HasDescription, row: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return a tuple."""
    return row


def list_row(cursor: HasDescription, row: tuple[Any, ...]) -> list[Any]:
    """Return a list."""
    return list(row)


def dict_row(cursor: HasDescription, row: tuple[Any, ...]) -> dict[str, Any]:
    """Return a dict; the last of several columns with the same name wins."""
    return dict(zip(_names(cursor), row, strict=True))


def scalar_row(cursor: HasDescription, row: tuple[Any, ...]) -> Any:
    """Return the first column."""
    return row[0]


def namedtuple_row(cursor: HasDescription, row: tuple[Any, ...]) -> Any:
    """Return a named tuple; ``_`` replaces characters that field names cannot contain."""
    return _namedtuple(tuple(_names(cursor)))._make(row)


def class_row(cls: Callable[..., T]) -> Callable[[HasDescription, tuple[Any, ...]], T]:
    """Call `cls` with the columns as keyword arguments."""

    def factory(cursor: HasDescription, row: tuple[Any, ...]) -> T:
        return cls(**dict(zip(_names(cursor), row, strict=True)))

    return factory


kwargs_row = class_row
"""The same as `class_row`, for functions."""


def args_row(function: Callable[..., T]) -> Callable[[HasDescription, tuple[Any, ...]], T]:
    """Call `function` with the values in order."""

    def factory(cursor: HasDescription, row: tuple[Any, ...]) -> T:
        return function(*row)

    return factory


def per_cursor(
    make: Callable[[Any], Callable[[tuple[Any, ...]], T]],
) -> Callable[[Any, tuple[Any, ...]], T]:
    """Adapt a row factory of psycopg: ``make(cursor)`` returns a function of the values."""

    def factory(cursor: Any, row: tuple[Any, ...]) -> T:
        return make(cursor)(row)

    return factory


_SHAPES: Final[dict[Any, Shape]] = {
    None: "tuple",
    tuple: "tuple",
    tuple_row: "tuple",
    list_row: "list",
    dict_row: "dict",
    record_row: "record",
    Record: "record",
}


def usable(factory: RowFactory | None) -> RowFactory | None:
    """Return `factory`, but `Record` for ``sqlite3.Row``, which accepts only its own cursors."""
    is_sqlite3_row = factory is getattr(sys.modules.get("sqlite3"), "Row", Record)
    return Record if is_sqlite3_row else factory


def shape_of(factory: RowFactory | None) -> Shape | None:
    """Return the row type that the decoder creates for `factory`; None if it must be called."""
    if factory is not None and not callable(factory):
        text = f"row_factory must be callable or None, got {type(factory).__name__}"
        raise ProgrammingError(text)
    try:
        return _SHAPES.get(factory) or _SHAPES.get(usable(factory))
    except TypeError:  # a callable that cannot be hashed
        return None


def _names(cursor: HasDescription) -> list[str]:
    return [column[0] for column in cursor.description]


@functools.lru_cache(64)
def _namedtuple(names: tuple[str, ...]) -> Any:
    fields = [re.sub(r"\W", "_", name) for name in names]
    make: Any = collections.namedtuple  # noqa: PYI024 - the fields are known at run time
    return make("Row", fields, rename=True)
