# pyright: basic
"""Finds the tables in which a migration may have left rows without their parent.

Foreign keys are off in a migration, and a check of all tables would stop the writers for as long
as it takes to read the database. So SQLite is asked what has changed:

- The program of each statement names the tables that it writes or drops.
- The schema at the end shows the keys that are new, or that refer to another table now.

A table is known by its root page, which it keeps under a new name. A page that another table takes
over counts as written, because its former table was dropped.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

from dqlite import _native, exceptions
from dqlite._sql import programs
from dqlite._sql.text import CHANGING, folded

_ROWS: Final = _native.Projection("all", "tuple", "raw")

_TABLES: Final = "SELECT name, rootpage FROM sqlite_master WHERE type = 'table'"
_KEYS: Final = """
    SELECT child.name, child.rootpage, key."from", key."table", key."to"
    FROM sqlite_master child, pragma_foreign_key_list(child.name, 'main') key
    WHERE child.type = 'table'
"""
_UNIQUE_INDEXES: Final = """
    SELECT it.rootpage, it.tbl_name
    FROM sqlite_master it, pragma_index_list(it.tbl_name, 'main') list
    WHERE it.type = 'index' AND it.sql IS NOT NULL AND list.name = it.name AND list."unique"
"""
"""Those that DROP INDEX can remove."""

_EXPLAINED: Final = CHANGING | {"alter", "drop"}
"""A column that is dropped and added again has the same key in the schema, but other values."""
_KEEP_PROGRAMS: Final = frozenset({"begin", "commit", "end", "release", "savepoint"})
_HARMLESS: Final = _KEEP_PROGRAMS | {"analyze", "explain", "pragma", "reindex", "rollback"}
"""The verbs of statements that change no row and no key."""

_MAX_REMEMBERED_STATEMENTS: Final = 100


class _Key(NamedTuple):
    """One column of a foreign key. Its tables are given by their root pages."""

    child: int
    column: str
    parent: int | None
    """None if that table does not exist."""
    parent_column: str | None


class _Schema(NamedTuple):
    keys: dict[_Key, str]
    """Each key, with the name of its table."""
    unique_indexes: dict[int, int | None]
    """The root page of each index, with that of its table."""


class HarmedTables:
    """Watches the statements of one schema editor."""

    def __init__(self, core: Any) -> None:
        """Watch the connection that has this executor; nothing is sent."""
        self._core = core
        self._before: _Schema | None = None
        """The schema before the first change."""
        self._written: set[int] = set()
        self._reduced: set[int] = set()
        """The root pages that may have lost a key."""
        self._explained: set[str] = set()
        self._is_announced = False
        """Whether the running statement has passed through `watching`."""
        self._is_unsure = False

    @contextmanager
    def watching(self, sql: str) -> Generator[None]:
        """Learn what the statement that runs in the block may change."""
        if self._knows_nothing():
            yield
            return

        verb = _native.statement_verb(sql)
        may_harm = verb in _EXPLAINED or verb == "create"  # the schema shows what is new

        if may_harm and self._before is None:
            self._before = self._read_schema()
        if verb in _EXPLAINED and sql not in self._explained:
            self._explain(sql)

        # The block also has the writes of the migrations' lease, which follow a BEGIN.
        self._is_announced = may_harm or verb in _HARMLESS
        try:
            yield
        finally:
            self._is_announced = False

    def note_write(self, sql: str) -> None:
        """Take note of each statement that is no read, also if no cursor of Django has sent it."""
        verb = _native.statement_verb(sql)
        if not self._is_announced and verb not in _HARMLESS:
            self._is_unsure = True

        # After a new trigger or its rollback, the same text writes other tables.
        if verb not in CHANGING and verb not in _KEEP_PROGRAMS:
            self._explained.clear()

    def include_all(self) -> None:
        """Take each table for harmed."""
        self._is_unsure = True

    def names(self) -> list[str] | None:
        """Return the tables to check, or None for all."""
        if self._knows_nothing():
            return None
        if self._before is None:
            return []
        return _harmed(self._before, self._read_schema(), self._written, self._reduced)

    def _knows_nothing(self) -> bool:
        """Return whether a write was missed, or may be: Django's next connection is not watched."""
        return self._is_unsure or self._core.closed

    def _explain(self, sql: str) -> None:
        try:
            writes = programs.writes_of(self._rows(*programs.explanation(sql)))
        except exceptions.Error:
            if self._core.broken:
                raise
            self._is_unsure = True  # wrong SQL gets its error from the statement itself
            return

        self._written |= writes.root_pages
        if writes.removes_keys:
            self._reduced |= writes.root_pages

        if len(self._explained) == _MAX_REMEMBERED_STATEMENTS:
            self._explained.clear()
        self._explained.add(sql)

    def _read_schema(self) -> _Schema:
        pages = {folded(name): page for name, page in self._rows(_TABLES)}
        keys = {
            _Key(child, column, pages.get(folded(parent)), parent_column): name
            for name, child, column, parent, parent_column in self._rows(_KEYS)
        }
        indexes = {page: pages.get(folded(table)) for page, table in self._rows(_UNIQUE_INDEXES)}
        return _Schema(keys, indexes)

    def _rows(self, sql: str, parameters: Any = ()) -> list[Any]:
        """Run a query that Django does not log, and that begins no transaction."""
        return self._core.run(_ROWS, sql, (parameters,), ..., None)


def _harmed(before: _Schema, after: _Schema, written: set[int], reduced: set[int]) -> list[str]:
    """Return the tables that have a new key, new rows, or a parent that may have lost a key."""
    # A foreign key needs a unique index of its parent.
    indexes = before.unique_indexes.items()
    parents = reduced | {table for index, table in indexes if table and index in reduced}

    harmed = {
        name
        for key, name in after.keys.items()
        if key not in before.keys or key.child in written or key.parent in parents
    }
    return sorted(harmed)
