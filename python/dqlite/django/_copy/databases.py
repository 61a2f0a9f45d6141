# pyright: basic
"""The two kinds of databases: their transactions, catalogs, sequences and triggers."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import chain
from typing import Any, Final, NamedTuple

from django.core.management.base import CommandError
from django.db import connections

from dqlite._sql.text import OWN_PREFIX, unquoted, words
from dqlite.django.base import DatabaseWrapper

Row = Sequence[Any]

_LOCK_TIMEOUT_S: Final = 25


class Stored(NamedTuple):
    """A table, as the catalog describes it."""

    name: str
    columns: dict[str, str]
    """The type of each column that is not generated."""


@contextmanager
def opened(connection: Any) -> Generator[Database]:
    """Work with a new connection of Django. Its end rolls back what is not committed."""
    with ExitStack() as stack:
        stack.callback(connection.close)
        if isinstance(connection, DatabaseWrapper):
            stack.enter_context(connection.migrating())  # statements take as long as they need

        if connection.vendor == "postgresql":
            yield PostgreSQL(connection)
        elif connection.vendor == "sqlite":
            yield SQLite(connection)
        else:
            text = (
                f"{connection.alias!r} is a database of {connection.display_name}; dqlite_copy "
                "supports PostgreSQL, dqlite and SQLite"
            )
            raise CommandError(text)


def new_connection(alias: str) -> Any:
    """Return a connection of the copy's own, so that its session's settings reach nobody else."""
    connection: Any = connections[alias].copy()
    connection.settings_dict["AUTOCOMMIT"] = True  # the copy sends BEGIN itself

    # A follower ends a read after ten minutes.
    if isinstance(connection, DatabaseWrapper):
        options = connection.settings_dict["OPTIONS"]
        options.update(consistency="leader", max_staleness=None, leader_fallback=False)
    return connection


class Database(ABC):
    """One side of a copy."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self.alias: str = connection.alias

    def quoted(self, name: str) -> str:
        """Return a name for SQL."""
        return self.connection.ops.quote_name(name)

    def execute(self, sql: str, params: Row | None = None) -> list[Row]:
        """Run a statement, and return its rows."""
        with self._cursor() as cursor:
            cursor.execute(sql, params)
            return cursor.fetchall() if cursor.description else []

    @contextmanager
    def _cursor(self) -> Generator[Any]:
        """Lend the driver's cursor. With DEBUG, that of Django keeps 9,000 statements."""
        with self.connection.cursor() as cursor, self.connection.wrap_database_errors:
            yield cursor.cursor

    @abstractmethod
    def tables(self) -> list[Stored]:
        """Return the ordinary tables that models can name."""

    @abstractmethod
    def other_data(self) -> list[str]:
        """Describe what has data, but is not among `tables`."""

    @abstractmethod
    def referring_tables(self, tables: Sequence[str]) -> list[str]:
        """Return the quoted names of the other tables that have a foreign key to these."""

    @abstractmethod
    def begin_snapshot(self, tables: Sequence[str]) -> None:
        """Let all further queries see one state. Writers go on."""

    @abstractmethod
    def begin_writing(self, tables: Sequence[str]) -> None:
        """Begin a transaction that keeps other writers out, and accepts rows in any order."""

    @abstractmethod
    def without_triggers(self, tables: Sequence[str]) -> Any:
        """Return a block in which writes cause no further rows: the source has those already."""

    @abstractmethod
    def selected(self, column: str, *, is_json: bool) -> str:
        """Return the SQL that reads a column as it is stored."""

    @abstractmethod
    def size_of(self, column: str) -> str:
        """Return the SQL for the bytes of a value."""

    @abstractmethod
    def chunks(self, query: str, size: int) -> Iterator[list[Row]]:
        """Run a query, and yield at most `size` rows at a time. It needs a transaction."""

    @abstractmethod
    def insert(self, table: str, columns: Sequence[str], rows: Sequence[Row]) -> None:
        """Insert rows."""

    @abstractmethod
    def last_id(self, table: str, column: str) -> int:
        """Return the last number of a column's sequence, or 0."""

    @abstractmethod
    def set_last_id(self, table: str, column: str, last: int) -> None:
        """Let a column's sequence continue after this number."""

    def _insert_into(self, table: str, columns: Sequence[str]) -> str:
        names = ", ".join(map(self.quoted, columns))
        return f"INSERT INTO {self.quoted(table)} ({names}) VALUES ".replace("%", "%%")


class PostgreSQL(Database):
    """PostgreSQL, with psycopg 2 or 3."""

    _MAX_PARAMETERS: Final = 30_000
    _OF_USERS: Final = """
        c.relnamespace::regnamespace::text !~ '^(pg_|information_schema$)'
        AND NOT c.relispartition
        AND NOT EXISTS (  -- the parts of extensions, and the sequences of columns
            SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid
            AND (deptype = 'e' OR c.relkind = 'S' AND deptype IN ('a', 'i'))
        )
    """

    def tables(self) -> list[Stored]:
        found: dict[str, dict[str, str]] = {}
        for table, column, kind in self.execute(
            "SELECT c.relname, a.attname, a.atttypid::regtype::text"
            " FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid"
            f" WHERE c.relkind IN ('r', 'p') AND pg_table_is_visible(c.oid) AND {self._OF_USERS}"
            " AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = ''"
        ):
            found.setdefault(table, {})[column] = kind
        return [Stored(name, found[name]) for name in found if not name.startswith(OWN_PREFIX)]

    def other_data(self) -> list[str]:
        found = self.execute(
            f"SELECT c.oid::regclass::text, c.relkind = 'S' FROM pg_class c WHERE {self._OF_USERS}"
            " AND (c.relkind = 'S' OR c.relkind IN ('r', 'p') AND NOT pg_table_is_visible(c.oid))"
        )
        return [
            f"{name}: {'a sequence of no column' if is_sequence else 'a table of another schema'}"
            for name, is_sequence in found
        ]

    def referring_tables(self, tables: Sequence[str]) -> list[str]:
        names = [self.quoted(table) for table in tables]
        found = self.execute(
            "SELECT conrelid::regclass::text FROM pg_constraint"
            " WHERE contype = 'f' AND conparentid = 0"  # without the copies in partitions
            " AND confrelid = ANY (%s::text[]::regclass[])"
            " AND conrelid <> ALL (%s::text[]::regclass[])",
            [names, names],
        )
        return [name for (name,) in found]

    def begin_snapshot(self, tables: Sequence[str]) -> None:
        # TRUNCATE and ALTER TABLE ignore snapshots, so the locks come before the first query.
        self._begin("ISOLATION LEVEL REPEATABLE READ, READ ONLY", tables, "ACCESS SHARE")
        self.execute("SELECT 1")

    def begin_writing(self, tables: Sequence[str]) -> None:
        self._begin("ISOLATION LEVEL READ COMMITTED", tables, "EXCLUSIVE")
        self.execute("SET CONSTRAINTS ALL DEFERRED")

    def _begin(self, mode: str, tables: Sequence[str], lock: str) -> None:
        self.execute(f"BEGIN {mode}")

        self.execute("SET LOCAL statement_timeout = 0")
        self.execute("SET LOCAL idle_in_transaction_session_timeout = 0")
        self.execute(f"SET LOCAL lock_timeout = '{_LOCK_TIMEOUT_S}s'")
        self.execute("SET LOCAL extra_float_digits = 3")
        self.execute("SET LOCAL row_security = off")  # a policy that hides rows is then an error

        self.execute(f"LOCK TABLE {', '.join(map(self.quoted, tables))} IN {lock} MODE")

    @contextmanager
    def without_triggers(self, tables: Sequence[str]) -> Generator[None]:
        triggers = self.execute(
            "SELECT tgrelid::regclass::text, quote_ident(tgname), tgenabled = 'A' FROM pg_trigger"
            " WHERE NOT tgisinternal AND tgenabled IN ('O', 'A')"
            " AND tgrelid = ANY (%s::text[]::regclass[])",
            [[self.quoted(table) for table in tables]],
        )
        for table, name, _ in triggers:
            self.execute(f"ALTER TABLE {table} DISABLE TRIGGER {name}")

        yield

        for table, name, is_always in triggers:
            always = "ALWAYS" if is_always else ""
            self.execute(f"ALTER TABLE {table} ENABLE {always} TRIGGER {name}")

    def selected(self, column: str, *, is_json: bool) -> str:
        return f"{self.quoted(column)}::text" if is_json else self.quoted(column)

    def size_of(self, column: str) -> str:
        return f"octet_length({self.quoted(column)}::text)"

    def chunks(self, query: str, size: int) -> Iterator[list[Row]]:
        self.execute(f"DECLARE copied NO SCROLL CURSOR FOR {query}")
        while rows := self.execute(f"FETCH {size} FROM copied"):
            yield rows
        self.execute("CLOSE copied")

    def insert(self, table: str, columns: Sequence[str], rows: Sequence[Row]) -> None:
        start, marks = self._insert_into(table, columns), f"({','.join(['%s'] * len(columns))})"

        step = self._MAX_PARAMETERS // len(columns)
        for first in range(0, len(rows), step):
            part = rows[first : first + step]
            self.execute(start + ",".join([marks] * len(part)), list(chain.from_iterable(part)))

    def last_id(self, table: str, column: str) -> int:
        sequence = self._sequence(table, column)
        if sequence is None:
            return 0

        # After RESTART WITH 1000, the sequence has the number that comes next.
        ((value, is_used),) = self.execute(f"SELECT last_value, is_called FROM {sequence}")
        return value if is_used else value - 1

    def set_last_id(self, table: str, column: str, last: int) -> None:
        self.execute("SELECT setval(%s, %s)", [self._sequence(table, column), last])

    def _sequence(self, table: str, column: str) -> str | None:
        query = "SELECT pg_get_serial_sequence(%s, %s)"
        return self.execute(query, [self.quoted(table), column])[0][0]


class SQLite(Database):
    """dqlite, or a file."""

    _WORK: Final = {"_dqlite_jobs": "jobs and tasks", "_dqlite_schedules": "schedules"}
    """The only tables of our own whose rows mean something without this cluster."""

    def tables(self) -> list[Stored]:
        return [
            Stored(name, dict(self._columns(name)))
            for name in self._names("table")
            if not name.startswith(("sqlite_", OWN_PREFIX))
        ]

    def _columns(self, table: str) -> list[Any]:
        return self.execute("SELECT name, lower(type) FROM pragma_table_info(%s)", [table])

    def _names(self, kind: str) -> list[str]:
        query = "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = %s"
        return [name for (name,) in self.execute(query, [kind])]

    def other_data(self) -> list[str]:
        virtual = [f"{name}: a virtual table" for name in self._names("virtual")]
        waiting = [
            f"{name}: the {self._WORK[name]} of dqlite's queues"
            for name in self._WORK.keys() & self._names("table")
            if self.execute(f"SELECT 1 FROM {name} LIMIT 1")
        ]
        return virtual + waiting

    def referring_tables(self, tables: Sequence[str]) -> list[str]:
        names = {name.lower() for name in tables}
        keys = self.execute(
            'SELECT m.name, k."table" FROM sqlite_master AS m,'
            " pragma_foreign_key_list(m.name) AS k WHERE m.type = 'table'"
        )
        return [
            self.quoted(child)
            for child, parent in keys
            if parent.lower() in names and child.lower() not in names
        ]

    def begin_snapshot(self, tables: Sequence[str]) -> None:
        self.execute("BEGIN")
        self.execute("SELECT count(*) FROM sqlite_master")

    def begin_writing(self, tables: Sequence[str]) -> None:
        self.execute("PRAGMA foreign_keys = OFF")  # the copy checks them at its end
        self.execute("BEGIN IMMEDIATE")

    @contextmanager
    def without_triggers(self, tables: Sequence[str]) -> Generator[None]:
        """Keep those of the change feed, and those that fill a virtual table, as for a search."""
        virtual = {name.lower() for name in self._names("virtual")}
        copied = {name.lower() for name in tables}

        dropped = []
        query = "SELECT name, tbl_name, sql FROM sqlite_master WHERE type = 'trigger'"
        for name, table, sql in self.execute(query):
            stays = name.startswith(OWN_PREFIX) or virtual.intersection(map(unquoted, words(sql)))
            if table.lower() in copied and not stays:
                self.execute(f"DROP TRIGGER {self.quoted(name)}")
                dropped.append(sql)

        yield

        for sql in dropped:
            self.execute(sql)

    def selected(self, column: str, *, is_json: bool) -> str:
        # Without the plus, the driver would convert by the declared type, and a bad date to None.
        return f"+{self.quoted(column)}"

    def size_of(self, column: str) -> str:
        return f"length(CAST({self.quoted(column)} AS BLOB))"

    def chunks(self, query: str, size: int) -> Iterator[list[Row]]:
        with self._cursor() as cursor:
            cursor.execute(query)
            while rows := cursor.fetchmany(size):
                yield rows

    def insert(self, table: str, columns: Sequence[str], rows: Sequence[Row]) -> None:
        marks = f"({','.join(['%s'] * len(columns))})"
        with self._cursor() as cursor:
            cursor.executemany(self._insert_into(table, columns) + marks, rows)

    def last_id(self, table: str, column: str) -> int:
        found = self.execute("SELECT seq FROM sqlite_sequence WHERE name = %s", [table])
        return found[0][0] if found else 0

    def set_last_id(self, table: str, column: str, last: int) -> None:
        self.execute("DELETE FROM sqlite_sequence WHERE name = %s", [table])
        self.execute("INSERT INTO sqlite_sequence (name, seq) VALUES (%s, %s)", [table, last])
