"""Finds the orphans that a revision leaves: rows whose foreign key has no parent row.

``PRAGMA foreign_key_check`` would read all tables under the write lock. It would also report old
orphans, and fail for a malformed key. So each statement is explained before it runs, and SQLite's
program names the tables that it writes, also through triggers. Only their keys are checked: before
their first change, and at the end of the revision.
"""

from __future__ import annotations

from collections import Counter
from itertools import groupby
from typing import Any, Final, NamedTuple, TypeAlias

from dqlite import _native, exceptions
from dqlite._core.executor import Executor
from dqlite._sql import programs
from dqlite._sql.text import CHANGING, classify, folded, unquoted, words

TABLES: Final = "SELECT name FROM sqlite_master WHERE type = 'table'"

WAY_OUT: Final = "If you cannot edit the revisions, run them with foreign_keys=0 in the URL"

_KEYS: Final = """
    SELECT child.name, key.id, key."table", key.on_delete, key."from", key."to"
    FROM sqlite_master child, pragma_foreign_key_list(child.name, 'main') key
    WHERE child.type = 'table' ORDER BY child.name, key.id, key.seq
"""
_ROOT_PAGES: Final = "SELECT rootpage, tbl_name FROM sqlite_master WHERE rootpage > 0"
_COLUMNS: Final = "SELECT name, pk FROM pragma_table_xinfo(?, 'main') ORDER BY pk"
_UNIQUE_COLUMNS: Final = """
    SELECT list.name, info.name
    FROM pragma_index_list(?, 'main') list, pragma_index_info(list.name, 'main') info
    WHERE list."unique" AND NOT list.partial ORDER BY list.name
"""

_ROWS: Final = _native.Projection("all", "tuple", "raw")

Orphans: TypeAlias = Counter[tuple[str, ...]]
"""The number of orphans for each value of a key. A rebuild can change row ids, but keeps this."""


class Key(NamedTuple):
    """A foreign key. As in SQLite, only ASCII letters of its names are in lower case."""

    child: str
    columns: tuple[str, ...]
    parent: str
    parent_columns: tuple[str, ...]
    """Empty for the primary key."""
    on_delete: str


class OrphanCheck:
    """Watches the statements of one revision."""

    def __init__(self, core: Executor) -> None:
        """Prepare the check; nothing is sent."""
        self._core = core
        self._unchanged: set[Key] = set()
        self._old: dict[Key, Orphans | None] = {}
        """The orphans of each key before its first change. None for a malformed key."""
        self._explained: set[str] = set()
        self._tables: dict[int, str] | None = None
        """The table of each root page, until the schema changes."""

    async def begin(self) -> None:
        """Read the keys that exist before the revision."""
        self._unchanged = set(await keys_of(self._core))

    async def before_statement(self, sql: str) -> None:
        """Count the old orphans of each key that a statement is the first to touch."""
        verb, writes = classify(sql)
        if not writes or not self._unchanged or sql in self._explained:
            return

        children, parents = await self._touched_tables(verb, sql)
        for key in tuple(self._unchanged):
            if key.child in children or key.parent in parents:
                self._old[key] = await _orphans_of(self._core, key)
                self._unchanged.discard(key)

        # After DDL or its rollback, the same text can write other tables.
        if verb in CHANGING:
            self._explained.add(sql)
        else:
            self._explained, self._tables = set(), None

    async def finish(self, revision: str) -> None:
        """Raise IntegrityError if a changed or new key has orphans that it did not have before."""
        keys = await keys_of(self._core)

        # A key that has another name now keeps its old orphans.
        inherited: Orphans = Counter()
        for key, old in self._old.items():
            if old is not None and key not in keys:
                inherited |= old

        for key in keys:
            old = self._old.get(key, Counter())
            if key in self._unchanged or old is None:
                continue

            found = await _orphans_of(self._core, key)
            if found and (new := found - (old | inherited)):
                raise _refusal(revision, key, new)

    async def _touched_tables(self, verb: str, sql: str) -> tuple[set[str], set[str]]:
        """Return the tables that may get orphans, and those that may lose parent rows."""
        if verb == "alter":
            renamed = _renamed_tables(sql)
            return renamed, renamed
        if verb not in CHANGING and words(sql, 2) != ["drop", "table"]:
            return set(), set()

        if self._tables is None:
            pages = await rows(self._core, _ROOT_PAGES)
            self._tables = {page: folded(name) for page, name in pages}

        program = await self._program(sql)
        if program is None:
            return set(self._tables.values()), set(self._tables.values())

        written, removes_keys = programs.writes_of(program)
        tables = {self._tables[page] for page in written if page in self._tables}
        return tables, tables if removes_keys else set()

    async def _program(self, sql: str) -> list[Any] | None:
        """Return SQLite's program, or None. Wrong SQL gets its error from the statement itself."""
        try:
            query, nulls = programs.explanation(sql)
            program: list[Any] = await self._core.perform(_ROWS, query, (nulls,))
        except exceptions.Error:
            if self._core.broken:
                raise
            return None
        return program


async def keys_of(core: Executor) -> list[Key]:
    """Return the foreign keys of the database."""
    keys: list[Key] = []
    for (child, _, parent, action), group in groupby(await rows(core, _KEYS), lambda it: it[:4]):
        pairs = [row[4:] for row in group]
        columns = tuple(folded(column) for column, _ in pairs)
        parent_columns = tuple(folded(column) for _, column in pairs if column is not None)
        keys.append(Key(folded(child), columns, folded(parent), parent_columns, action))
    return keys


async def is_used(core: Executor, key: Key) -> bool:
    """Return whether any row has a value for the key."""
    return bool(await rows(core, f"SELECT 1 {_rows_with_value(key)} LIMIT 1"))


async def rows(core: Executor, sql: str, *parameters: Any) -> list[Any]:
    """Run a query that begins no transaction."""
    found: list[Any] = await core.perform(_ROWS, sql, (parameters,))
    return found


async def referred_columns(core: Executor, key: Key) -> tuple[str, ...] | None:
    """Return the parent's columns of a key: none without that table, None if it is malformed."""
    parent = await rows(core, _COLUMNS, key.parent)
    if not parent:
        return ()

    primary_key = tuple(folded(name) for name, place in parent if place)
    referred = key.parent_columns or primary_key
    if len(referred) != len(key.columns):
        return None
    if set(referred) != set(primary_key) and not await _is_unique(core, key.parent, referred):
        return None
    return referred


async def _orphans_of(core: Executor, key: Key) -> Orphans | None:
    """Return the orphans of a key, or None if it is malformed."""
    referred = await referred_columns(core, key)
    if referred is None:
        return None

    quoted = _native.quote_identifier
    selected = _rows_with_value(key)

    # If the parent table is missing, each row with a value is an orphan.
    if referred:
        # With `+`, only the parent's column decides about affinity, as in SQLite's own check.
        pairs = zip(referred, key.columns, strict=True)
        same = " AND ".join(f"parent.{quoted(to)} = +child.{quoted(of)}" for to, of in pairs)
        parent = f"main.{quoted(key.parent)}"
        match = f"SELECT 1 FROM {parent} parent WHERE {same}"  # noqa: S608 - quoted
        selected += f" AND NOT EXISTS ({match})"

    # A rebuild may change the type of a column, so 7 and '7' count as one value.
    values = ", ".join(
        f"CASE typeof({column}) WHEN 'blob' THEN quote({column}) ELSE CAST({column} AS TEXT) END"
        for column in (f"child.{quoted(name)}" for name in key.columns)
    )
    counted = await rows(core, f"SELECT count(*), {values} {selected} GROUP BY {values}")
    return Counter({row[1:]: row[0] for row in counted})


async def _is_unique(core: Executor, table: str, columns: tuple[str, ...]) -> bool:
    indexes = groupby(await rows(core, _UNIQUE_COLUMNS, table), lambda it: it[0])
    return any({folded(name or "") for _, name in index} == set(columns) for _, index in indexes)


def _rows_with_value(key: Key) -> str:
    quoted = _native.quote_identifier
    has_value = " AND ".join(f"child.{quoted(column)} IS NOT NULL" for column in key.columns)
    return f"FROM main.{quoted(key.child)} child WHERE {has_value}"


def _renamed_tables(sql: str) -> set[str]:
    """Return the table of an ALTER that renames it or one of its columns."""
    match _native.tokens(folded(sql), 6):
        case [_, _, _, ".", table, "rename"] | [_, _, table, "rename", *_]:
            return {unquoted(table)}
        case _:
            return set()


def _refusal(revision: str, key: Key, new: Orphans) -> exceptions.IntegrityError:
    example = zip(key.columns, next(iter(new)), strict=True)
    shown = ", ".join(f"{column} = {value}" for column, value in example)
    text = (
        f"FOREIGN KEY constraint failed: the revision '{revision}' leaves {new.total()} row(s) of "
        f"{key.child} without a parent in {key.parent}, such as {shown}. Its version is not "
        "stored. Foreign keys are off in a migration, so a delete does not cascade; let the "
        f"revision delete or change these rows too. {WAY_OUT}"
    )
    code = _native.code_names()["SQLITE_CONSTRAINT_FOREIGNKEY"]
    return exceptions.IntegrityError(text, code, outcome="not_sent", retry="no")
