"""SQL dumps that load into dqlite as well as into SQLite.

Dumps of ``sqlite3`` and of its shell have two properties that keep a node from loading them: rows
may come before the table that they refer to, while foreign keys are enforced here; and virtual
tables are restored with ``PRAGMA writable_schema``, which nodes refuse.
"""

from __future__ import annotations

import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Final, TypeAlias

from dqlite import _native, exceptions
from dqlite._native import quote_identifier
from dqlite._sql.text import unquoted, words

Statements: TypeAlias = list[tuple[int, str]]
"""Statements of a script, each with its line number."""

_DEFER: Final = "PRAGMA defer_foreign_keys=ON"
_FULL_TEXT: Final = {("using", module) for module in ("fts3", "fts4", "fts5")}
_SHADOW_SUFFIXES: Final = (
    *("_config", "_content", "_data", "_docsize", "_idx", "_segdir", "_segments", "_stat"),
    *("_node", "_parent", "_rowid"),
)


def dump(source: sqlite3.Connection) -> Iterator[str]:
    """Yield a database as SQL text; the same as ``iterdump`` of ``sqlite3`` where that loads."""
    tables: dict[str, str] = dict(
        source.execute(
            "SELECT name, sql FROM sqlite_master "
            "WHERE type = 'table' AND sql NOT NULL AND name NOT LIKE 'sqlite_%' ORDER BY rowid"
        )
    )
    virtual = {name for name, sql in tables.items() if words(sql, 2) == ["create", "virtual"]}
    has_foreign_keys = any(
        source.execute(f"PRAGMA foreign_key_list({quote_identifier(name)})").fetchone()
        for name in tables.keys() - virtual
    )
    if not virtual and not has_foreign_keys:
        yield from source.iterdump()
        return
    shadows = {name + suffix for name in virtual for suffix in _SHADOW_SUFFIXES}
    tables = {name: sql for name, sql in tables.items() if name not in shadows}
    if has_foreign_keys and source.execute("PRAGMA foreign_key_check").fetchone():
        yield "PRAGMA foreign_keys=OFF;"
    yield "BEGIN TRANSACTION;"
    if has_foreign_keys:
        yield f"{_DEFER};"
    yield from (f"{sql};" for sql in tables.values())
    # The index of a table with external content is built when that content is complete.
    for name, sql in sorted(tables.items(), key=lambda table: _has_external_content(table[1])):
        yield from _rows(source, name, sql)
    if source.execute("SELECT 1 FROM sqlite_master WHERE name = 'sqlite_sequence'").fetchone():
        yield 'DELETE FROM "sqlite_sequence";'
        yield from _rows(source, "sqlite_sequence", "")
    others = "SELECT sql FROM sqlite_master WHERE type != 'table' AND sql NOT NULL ORDER BY rowid"
    yield from (f"{sql};" for (sql,) in source.execute(others))
    yield "COMMIT;"


def loadable(statements: Statements) -> Statements:
    """Return the statements of a dump in a form that a node accepts; other scripts unchanged."""
    if not _is_dump(statements):
        return statements
    if any("writable_schema" in sql.lower() for _, sql in statements):
        return _without_writable_schema(statements)
    if statements[0][1].lower().replace(" ", "").startswith("pragmaforeign_keys=off"):
        return [*statements, (statements[-1][0], "PRAGMA foreign_keys=ON")]
    if not any("references" in sql.lower() for _, sql in statements if _creates_table(sql)):
        return statements
    first, *rest = statements
    tables = [statement for statement in rest if _creates_table(statement[1])]
    others = [statement for statement in rest if not _creates_table(statement[1])]
    return [first, (first[0], _DEFER), *tables, *others]


def _is_dump(statements: Statements) -> bool:
    """Return whether a script is one transaction, perhaps after a PRAGMA, as dumps are."""
    texts = [sql.lower() for _, sql in statements[:2]]
    begins = any(sql.startswith("begin transaction") for sql in texts)
    return begins and statements[-1][1].lower().startswith("commit")


def _creates_table(sql: str) -> bool:
    return words(sql, 2) == ["create", "table"]


def _virtual_table(sql: str) -> str | None:
    """Return the name of the table that a statement inserts into the schema, or None."""
    if words(sql, 3)[::2] not in (["insert", "sqlite_master"], ["insert", "sqlite_schema"]):
        return None
    tokens = _native.tokens(sql)
    return unquoted(tokens[tokens.index("'table'") + 2]) if "'table'" in tokens[:-2] else None


def _without_writable_schema(statements: Statements) -> Statements:
    """Load the dump into a local database, and dump that again."""
    names = [name for _, sql in statements if (name := _virtual_table(sql))]
    # Python's dumps also have the rows of virtual tables, which do not exist yet at that point.
    doubled = tuple(f"INSERT INTO {quote_identifier(name)} " for name in names)
    with tempfile.TemporaryDirectory(prefix="dqlite-") as directory:
        file = Path(directory) / "dump.db"
        try:
            with closing(sqlite3.connect(file, isolation_level=None)) as local:
                for _, sql in statements:
                    if not sql.startswith(doubled):
                        local.execute(sql)
            with closing(sqlite3.connect(file)) as local:
                return [(1, sql.removesuffix(";")) for sql in dump(local)]
        except sqlite3.Error as error:
            text = f"this dump needs PRAGMA writable_schema, and cannot be converted: {error}"
            raise exceptions.NotSupportedError(text, outcome="not_sent") from error


def _rows(source: sqlite3.Connection, name: str, sql: str) -> Iterator[str]:
    """Yield an INSERT for each row."""
    table = quote_identifier(name)
    columns = [column[1] for column in source.execute(f"PRAGMA table_info({table})")]
    named = ""
    if _is_full_text(sql):
        if _content(sql) == "":
            text = f"the full-text table {name!r} does not store its content: use backup()"
            raise exceptions.NotSupportedError(text)
        if _has_external_content(sql):
            yield f"INSERT INTO {table}({table}) VALUES('rebuild');"
            return
        columns = ["rowid", *columns]
        named = f"({', '.join(map(quote_identifier, columns))})"
    values = "||','||".join(f"quote({quote_identifier(column)})" for column in columns)
    start = f"INSERT INTO {table}{named} VALUES(".replace("'", "''")
    for (row,) in source.execute(f"SELECT '{start}'||{values}||')' FROM {table}"):  # noqa: S608
        yield f"{row};"


def _is_full_text(sql: str) -> bool:
    return not _FULL_TEXT.isdisjoint(pairwise(words(sql)))


def _content(sql: str) -> str | None:
    """Return the option ``content`` of a full-text table, or None."""
    tokens = words(sql)
    values = (
        tokens[at + 2] for at, pair in enumerate(pairwise(tokens)) if pair == ("content", "=")
    )
    return next(map(unquoted, values), None)


def _has_external_content(sql: str) -> bool:
    return _is_full_text(sql) and _content(sql) is not None
