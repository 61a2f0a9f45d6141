"""Decides which rows of an INSERT with RETURNING share a statement, as in ``add_all``.

SQLAlchemy must know which returned row belongs to which object. For SQLite it sends one statement
for each row, unless the program has chosen the keys. For other databases it sorts the returned ids.
That would mix the objects up here: SQLite chooses ids at random in a table that holds the largest
rowid, and chooses smaller ones after a trigger has deleted rows.

So the rows stay in the order in which they come. SQLite inserts the rows of VALUES one by one, and
appends each result to a table that it returns at the end. Django's ``bulk_create`` relies on that,
too. But SQLite does not promise it; see `returns_rows_in_order`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from operator import length_hint
from typing import Any, Final

from dqlite._sql.text import words
from dqlite.sqlalchemy import _private

_LAST_CHECKED_SQLITE: Final = (3, 53)

_MAX_STATEMENT_LENGTH: Final = 4 << 20
"""The characters and bytes in the values of one statement. A request has at most 64 MiB."""


def returns_rows_in_order(sqlite_version: tuple[int, ...], *, is_upstream: bool) -> bool:
    """Return whether a server is known to return rows in the order of VALUES.

    Our nodes contain their SQLite, and the tests check its order. Upstream uses that of its system.
    """
    return not is_upstream or sqlite_version[:2] <= _LAST_CHECKED_SQLITE


def statements(compiler: Any, insert: _private.InsertOfRows) -> Iterator[Any]:
    """Yield the statements that insert the rows."""
    if compiler.dialect.returns_rows_in_order and _can_keep_order(insert):
        insert.keep_returned_order()

    for part in _parts(insert.rows):
        yield from insert.statements(part)


def _can_keep_order(insert: _private.InsertOfRows) -> bool:
    """Return whether one statement for all rows has the effect of one statement for each."""
    # A subquery, such as the default `max(position) + 1`, would not see the earlier rows.
    return insert.is_plain() and "select" not in words(insert.sql)


def _parts(rows: Sequence[Sequence[object]]) -> Iterator[slice]:
    """Split the rows by their size. SQLAlchemy only counts them, so large ones would not fit."""
    start, total = 0, 0
    for index, row in enumerate(rows):
        length = sum(map(length_hint, row))
        if index > start and total + length > _MAX_STATEMENT_LENGTH:
            yield slice(start, index)
            start, total = index, 0
        total += length
    yield slice(start, None)
