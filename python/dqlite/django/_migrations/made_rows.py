# pyright: basic
"""Records which rows ``migrate`` has made, so that ``dqlite_copy`` replaces no others.

No database knows who has made a row, and any migration or receiver of ``post_migrate`` may make
some. But if a database has no other rows before a run, it has none right after it, unless another
program writes meanwhile. So each such run ends by storing a digest of each table. A table is the
user's as soon as it differs from its digest.

The record only permits. Without it, as after a killed run, all rows are the user's. So an error
of the database does not fail the run, which most users start without a copy in mind.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from django.db import Error, transaction
from django.db.migrations.recorder import MigrationRecorder

from dqlite._sql.text import OWN_PREFIX

_RECORD: Final = f"{OWN_PREFIX}migrated"
_CHUNK_ROWS: Final = 100


class _Content(NamedTuple):
    """All values of a table, whatever order its rows come in."""

    rows: int
    digest: str


_EMPTY: Final = _Content(0, "0")


@contextmanager
def recording_migrate(connection: Any) -> Generator[None]:
    """Record the rows that the block makes, unless the database has a row of the user's.

    One such row rules out all tables, because a migration may move it to any of them.
    """
    before = None
    with suppress(Error):
        if not any(with_other_rows(connection, _tables(connection))):
            before = _schema(connection)

    def record() -> None:
        # Each machine may run `migrate` at its start, while the first one already serves visitors.
        # Such a run has no work, and must not take their rows for its own.
        with suppress(Error):
            if before is not None and _schema(connection) != before:
                _store(connection, _tables(connection))

    try:
        yield
    except Exception:
        record()  # the user mends the migration, and the next run finds these rows
        raise
    record()


@contextmanager
def recording_flush(connection: Any) -> Generator[None]:
    """Record the rows that the block makes in the tables that ``flush`` has just emptied."""
    unused: set[str] = set()
    with suppress(Error):
        tables = flushed_tables(connection)
        unused = tables.difference(with_other_rows(connection, tables))

    yield

    with suppress(Error):
        _store(connection, unused)


def flushed_tables(connection: Any) -> set[str]:
    """Return the tables that ``flush`` empties."""
    return set(connection.introspection.django_table_names(only_existing=True, include_views=False))


def with_other_rows(connection: Any, tables: Iterable[str]) -> Iterator[str]:
    """Yield the tables that are neither empty nor as recorded. It reads no large table whole."""
    record = _load(connection)
    for table in tables:
        made = record.get(table, _EMPTY)
        if _content(connection, table, limit=made.rows + 1) not in {made, _EMPTY}:
            yield table


def forget(connection: Any) -> None:
    """Drop the record."""
    with connection.cursor() as cursor:
        cursor.execute(f"DROP TABLE IF EXISTS {_RECORD}")


def _tables(connection: Any) -> list[str]:
    """Ask the catalog, because a table may belong to a model that a migration has yet to rename."""
    names = connection.introspection.table_names()
    return [it for it in names if it != "django_migrations" and not it.startswith(OWN_PREFIX)]


def _schema(connection: Any) -> tuple[list[str], set[Any]]:
    """Return the tables and the applied migrations. An application may have only the former."""
    return _tables(connection), set(MigrationRecorder(connection).applied_migrations())


def _content(connection: Any, table: str, limit: int | None = None) -> _Content:
    quoted = connection.ops.quote_name

    with connection.cursor() as cursor:
        if connection.vendor == "postgresql":
            # The driver holds a whole result in memory, so the server shortens each row.
            values = "sha256(convert_to(ROW(t.*)::text, 'UTF8'))::text"
        else:
            # Without the plus, the driver would convert by the declared type, a bad date to None.
            cursor.execute("SELECT name FROM pragma_table_info(%s)", [table])
            values = ", ".join(f"+{quoted(column)}" for (column,) in cursor.fetchall())

        query = f"SELECT {values} FROM {quoted(table)} AS t"
        cursor.execute(query if limit is None else f"{query} LIMIT {limit}")

        count = total = 0
        while rows := cursor.fetchmany(_CHUNK_ROWS):
            count += len(rows)
            for row in rows:
                total += int(blake2b(repr(row).encode(), digest_size=16).hexdigest(), 16)

    return _Content(count, f"{total:x}")


def _load(connection: Any) -> dict[str, _Content]:
    with connection.cursor() as cursor:
        if connection.vendor == "postgresql":
            cursor.execute("SELECT 1 WHERE to_regclass(%s) IS NOT NULL", [_RECORD])
        else:
            cursor.execute("SELECT 1 FROM sqlite_master WHERE name = %s", [_RECORD])
        if not cursor.fetchall():
            return {}

        cursor.execute(f"SELECT name, row_count, digest FROM {_RECORD}")
        return {name: _Content(rows, digest) for name, rows, digest in cursor.fetchall()}


def _store(connection: Any, tables: Iterable[str]) -> None:
    """Record the present content of these tables."""
    record = _load(connection)
    changed = [
        (table, *content)
        for table in tables
        if (content := _content(connection, table)) not in {record.get(table), _EMPTY}
    ]
    if not changed:
        return

    block: Any = transaction.atomic(connection.alias)
    with block, connection.cursor() as cursor:
        cursor.execute(
            f"CREATE TABLE IF NOT EXISTS {_RECORD}"
            " (name text PRIMARY KEY, row_count bigint NOT NULL, digest text NOT NULL)"
        )
        cursor.executemany(
            f"INSERT INTO {_RECORD} VALUES (%s, %s, %s) ON CONFLICT (name)"
            " DO UPDATE SET row_count = excluded.row_count, digest = excluded.digest",
            changed,
        )
