"""SQL dumps that load into dqlite as well as into SQLite.

Dumps of ``sqlite3`` and of its shell have two properties that keep a node from loading them: rows
may come before the table that they refer to, while foreign keys may be enforced here; and
virtual tables are restored with ``PRAGMA writable_schema``, which nodes refuse.
"""

from __future__ import annotations

import sqlite3
import subprocess
import tempfile
from collections.abc import Container, Generator, Iterator
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Final, TypeAlias

from dqlite import _native, exceptions
from dqlite._core.platform import executable
from dqlite._native import quote_identifier
from dqlite._sql.text import unquoted, words

Statements: TypeAlias = list[tuple[int, str]]
"""Statements of a script, each with its line number."""

_DEFER: Final = "PRAGMA defer_foreign_keys=ON"
_FOREIGN_KEYS_OFF: Final = "PRAGMA foreign_keys=OFF;"


def dump(file: Path) -> Iterator[str]:
    """Yield a database as SQL text: as ``sqlite3`` does where that loads, else as ``.dump``."""
    # With asyncio, each batch of lines is read in another thread.
    with closing(sqlite3.connect(file, check_same_thread=False)) as source:
        virtual = "SELECT 1 FROM sqlite_master WHERE sql LIKE 'CREATE VIRTUAL %'"
        keys = "SELECT 1 FROM sqlite_master, pragma_foreign_key_list(name) WHERE type = 'table'"
        has_foreign_keys = source.execute(keys).fetchone()
        if not has_foreign_keys and not source.execute(virtual).fetchone():
            yield from source.iterdump()
            return
        has_orphans = source.execute("PRAGMA foreign_key_check").fetchone()
    for sql in dump_of_shell(file):
        # Programs that run these statements one by one keep their foreign keys, if possible.
        if sql != _FOREIGN_KEYS_OFF or has_orphans:
            yield sql
        if sql == "BEGIN TRANSACTION;" and has_foreign_keys:
            yield f"{_DEFER};"


def dump_of_shell(file: Path) -> Generator[str]:
    """Yield the statements of ``.dump``, which keep row ids and sequences."""
    # A node refuses rows for the user's table `notes_content` once the full-text table `notes`
    # exists. So virtual tables wait for the rows of the others, which a dump has first.
    waiting: dict[str, str] = {}
    with closing(_statements_of_shell(file)) as statements:
        for sql in statements:
            if sql.startswith("CREATE VIRTUAL TABLE "):
                waiting[unquoted(_native.tokens(sql)[3]).lower()] = sql
                continue

            if waiting and not _is_for_other_table(sql, waiting):
                yield from waiting.values()
                waiting.clear()
            yield sql


def _is_for_other_table(sql: str, names: Container[str]) -> bool:
    """Return whether a statement of a dump creates or fills a table with none of these names."""
    if not sql.startswith(("CREATE TABLE ", "INSERT INTO ")):
        return False
    return unquoted(_native.tokens(sql)[2]).lower() not in names


def _statements_of_shell(file: Path) -> Generator[str]:
    pipe = subprocess.PIPE
    with subprocess.Popen(  # noqa: S603 - our own executable
        [executable(), "dump-file", file], stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe
    ) as process:
        sql, is_in_text = "", False
        for line in process.stdout or ():
            sql += line.decode()

            # A test after each line of a long text would take quadratic time.
            is_in_text = is_in_text and b"'" not in line.replace(b"''", b"")
            if is_in_text or not line.endswith(b";\n"):
                continue
            if sqlite3.complete_statement(sql):
                yield sql.removesuffix("\n")
                sql = ""
            elif sql.startswith("INSERT "):
                last = _native.tokens(sql)[-1]
                is_in_text = last.startswith("'") and last.endswith("\n")
        reason = process.communicate()[1].decode(errors="replace").removeprefix("dqlite: ")
    if process.returncode:
        raise exceptions.NotSupportedError(reason.strip() or "the dump was interrupted")


def loadable(statements: Statements, *, foreign_keys: bool) -> Statements:
    """Return the statements of a dump in a form that a node accepts; other scripts unchanged.

    `foreign_keys` is the option of the connection.
    """
    if not _is_dump(statements):
        return statements
    if any("writable_schema" in sql.lower() for _, sql in statements):
        return _without_writable_schema(statements)

    # As in sqlite3, the keys stay off. A later INSERT OR REPLACE would otherwise delete child rows.
    if not foreign_keys:
        return statements

    if statements[0][1].lower().replace(" ", "").startswith("pragmaforeign_keys=off"):
        return [*statements, (statements[-1][0], "PRAGMA foreign_keys=ON")]
    if not any("references" in sql.lower() for _, sql in statements if _creates_table(sql)):
        return statements

    # A table before the BEGIN would outlast a rollback.
    start = 1 if words(statements[0][1], 1) == ["begin"] else 2
    begin_line = statements[start - 1][0]
    return [*statements[:start], (begin_line, _DEFER), *_tables_first(statements[start:])]


def _tables_first(statements: Statements) -> Statements:
    """Move each CREATE TABLE to the front, unless it depends on a statement before it."""
    # No dump has ALTER. A rename would rewrite the REFERENCES of a table that had passed it.
    if any(words(sql, 1) == ["alter"] for _, sql in statements):
        return statements

    tables: Statements = []
    others: Statements = []
    dropped: set[str] = set()
    for statement in statements:
        sql = statement[1]
        if words(sql, 1) == ["drop"]:
            dropped.update(unquoted(word) for word in words(sql))

        # `DROP TABLE t; CREATE TABLE IF NOT EXISTS t` would end without the table in another order.
        name = _new_empty_table(sql)
        if name is not None and name not in dropped:
            tables.append(statement)
        else:
            others.append(statement)
    return [*tables, *others]


def _new_empty_table(sql: str) -> str | None:
    """Return the name in a CREATE TABLE; None for one with AS, which copies the present rows."""
    if not _creates_table(sql):
        return None
    for name, following in pairwise(words(sql)):
        if following in {"(", "as"}:
            return unquoted(name) if following == "(" else None
    return None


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
        file.touch(mode=0o600)
        try:
            with closing(sqlite3.connect(file, isolation_level=None)) as local:
                for _, sql in statements:
                    if not sql.startswith(doubled):
                        local.execute(sql)
            return [(1, sql.removesuffix(";")) for sql in dump(file)]
        except sqlite3.Error as error:
            text = f"this dump needs PRAGMA writable_schema, and cannot be converted: {error}"
            raise exceptions.NotSupportedError(text, outcome="not_sent") from error
