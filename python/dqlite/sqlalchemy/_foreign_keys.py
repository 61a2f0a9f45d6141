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
from dqlite._core import foreign_keys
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
    if not connection.in_transaction and is_enforced(connection):
        fetch(connection, foreign_keys.switch(on=False))
        _resume_after(connection, until)


def keep_for_next_borrower(connection: Any) -> None:
    """If the keys are enforced now, enforce them at the checkin. A revision may leave them off."""
    if is_enforced(connection):
        _resume_after(connection, "checkin")


def _resume_after(connection: Any, event: str) -> None:
    connection.enforcement_resumes = {*getattr(connection, "enforcement_resumes", ()), event}


def resume(connection: Any, after: Literal["transaction", "checkin"]) -> None:
    """Switch enforcement on again if `suspend` switched it off until now.

    The transaction has ended, so a failure must not be reported as its failure. The connection is
    closed instead, and the pool replaces it.
    """
    if after not in getattr(connection, "enforcement_resumes", ()):
        return
    connection.enforcement_resumes.remove(after)
    try:
        fetch(connection, foreign_keys.switch(on=True))
    except exceptions.Error:
        connection.close()


def check_drop(connection: Any, table: str) -> None:
    """Raise IntegrityError if dropping the table would delete or change rows of other tables."""
    if is_enforced(connection):
        _check_children(connection, table, _DROPPED_TOGETHER.get())


def _check_children(
    connection: Any, table: str, dropped: frozenset[str], seen: frozenset[str] = frozenset()
) -> None:
    for child, column in fetch(connection, _CHILD_KEYS, (table,)):
        # Such a child may lose its rows, but the cascade goes on to its own children.
        if child.lower() in dropped:
            if child.lower() not in seen:
                _check_children(connection, child, dropped, seen | {child.lower()})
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


def is_enforced(connection: Any) -> bool:
    """Return whether the session of a driver's connection enforces foreign keys."""
    return fetch(connection, foreign_keys.ARE_ENFORCED) == [(1,)]


def fetch(connection: Any, sql: str, parameters: tuple[Any, ...] = ()) -> list[Any]:
    """Run a statement on a driver connection and return its rows."""
    cursor = connection.cursor()
    try:
        cursor.execute(sql, parameters)
        return list(cursor.fetchall()) if cursor.description else []
    finally:
        cursor.close()
