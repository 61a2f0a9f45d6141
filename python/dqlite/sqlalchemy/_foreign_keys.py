"""Keeps the rows of child tables when a parent table is dropped and created again.

With foreign keys enforced, SQLite deletes all rows of a table before it drops the table, and ON
DELETE CASCADE deletes the rows of child tables as well. Alembic's batch mode, ``DataFrame.to_sql``
and ``Table.drop`` rebuild tables this way. SQLite cannot switch enforcement inside a transaction.
So the dialect suspends it before a transaction that begins with DROP TABLE, and on the connections
that Alembic uses.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from typing import Any, Final, Literal

from sqlalchemy import MetaData, Table

from dqlite import _native, exceptions
from dqlite._sql.text import unquoted, words
from dqlite.sqlalchemy import _private

_CHILD_KEYS: Final = """
    SELECT child.name, key."from" FROM sqlite_master child, pragma_foreign_key_list(child.name) key
    WHERE child.type = 'table' AND key."table" = ? COLLATE NOCASE AND child.name <> key."table"
    AND key.on_delete IN ('CASCADE', 'SET NULL', 'SET DEFAULT')
"""

_DROPPED_TOGETHER: Final = ContextVar[frozenset[str]]("dqlite_dropped", default=frozenset())
"""The tables of a running ``drop_all``, in lower case. In a cycle, a parent precedes its child."""


@cache
def install() -> None:
    """Wrap SQLAlchemy's ``drop_all``; idempotent."""
    _private.wrap_dropping(_dropping)


@contextmanager
def _dropping(_connection: Any, item: Any, tables: Iterable[Table] | None) -> Generator[None]:
    if tables is None:
        tables = item.tables.values() if isinstance(item, MetaData) else ()

    token = _DROPPED_TOGETHER.set(frozenset(table.name.lower() for table in tables))
    try:
        yield
    finally:
        _DROPPED_TOGETHER.reset(token)


def dropped_table(statement: str) -> str | None:
    """Return the name of the table that a statement drops, or None for other statements."""
    match words(statement, 3):
        case ["drop", "table", _]:
            return unquoted(_native.tokens(statement)[-1])
        case _:
            return None


def suspend(connection: Any, until: Literal["transaction", "checkin"]) -> None:
    """Switch enforcement off, unless a transaction is open or it is off already."""
    if connection.in_transaction or getattr(connection, "enforcement_resumes", None) is not None:
        return
    if fetch(connection, "PRAGMA foreign_keys") != [(1,)]:
        return
    fetch(connection, "PRAGMA foreign_keys = OFF")
    connection.enforcement_resumes = until


def resume(connection: Any, after: Literal["transaction", "checkin"]) -> None:
    """Switch enforcement on again if `suspend` switched it off until now.

    The transaction has ended, so a failure must not be reported as its failure. The connection is
    closed instead, and the pool replaces it.
    """
    if getattr(connection, "enforcement_resumes", None) != after:
        return
    connection.enforcement_resumes = None
    try:
        fetch(connection, "PRAGMA foreign_keys = ON")
    except exceptions.Error:
        connection.close()


def check_drop(connection: Any, table: str) -> None:
    """Raise IntegrityError if dropping the table would delete or change rows of other tables."""
    if fetch(connection, "PRAGMA foreign_keys") != [(1,)]:
        return
    for child, column in fetch(connection, _CHILD_KEYS, (table,)):
        if child.lower() in _DROPPED_TOGETHER.get():
            continue
        name, key = (_native.quote_identifier(str(part)) for part in (child, column))
        rows = f"SELECT 1 FROM {name} WHERE {key} IS NOT NULL LIMIT 1"  # noqa: S608 - quoted
        if fetch(connection, rows):
            text = (
                f"DROP TABLE {table} would delete or change rows of {child}, which refers to it. "
                "To keep these rows, run PRAGMA foreign_keys = OFF before the transaction's first "
                "write. Otherwise delete the rows of the table before you drop it"
            )
            raise exceptions.IntegrityError(text, outcome="not_sent", retry="no")


def fetch(connection: Any, sql: str, parameters: tuple[Any, ...] = ()) -> list[Any]:
    """Run a statement on a driver connection and return its rows."""
    cursor = connection.cursor()
    try:
        cursor.execute(sql, parameters)
        return list(cursor.fetchall()) if cursor.description else []
    finally:
        cursor.close()
