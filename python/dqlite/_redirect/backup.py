"""``backup`` with a redirected connection as its target."""

from __future__ import annotations

import re
import sqlite3
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, NoReturn

from dqlite import _native, exceptions
from dqlite._core.backup.dump import dump_of_shell
from dqlite._core.executor import RUN, Executor
from dqlite._core.functions import FunctionKey, FunctionTable
from dqlite._core.options import NO_FOREIGN_KEYS
from dqlite._core.transaction import Block
from dqlite._redirect._private import CONNECTION
from dqlite._redirect.served import served_by
from dqlite._sql.text import unquoted, words

# Virtual tables come before the others, because each drops its own shadow tables.
_OLD_OBJECTS: Final = """SELECT type, name, rootpage FROM sqlite_master
    WHERE type IN ('view', 'table') AND name NOT GLOB 'sqlite_*' ORDER BY rootpage <> 0"""

_BUILT_IN_NAMES: Final = """SELECT 'function', lower(name) FROM pragma_function_list
    UNION VALUES ('collation', 'binary'), ('collation', 'nocase'), ('collation', 'rtrim')"""

_STORED_DEFINITIONS: Final = """SELECT sql FROM sqlite_master
    WHERE type IN ('table', 'index') AND sql IS NOT NULL"""

_STORED_COLUMNS: Final = """SELECT t.name, c.name
    FROM (SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage <> 0 LIMIT -1) AS t,
    pragma_table_xinfo(t.name) AS c WHERE c.hidden = 3"""
"""The LIMIT keeps SQLite from opening a virtual table, whose module it may lack."""

_ORDINARY_COLUMNS: Final = "SELECT name FROM pragma_table_xinfo(?) WHERE hidden = 0"
_MAX_COMPARED_COLUMNS: Final = 100
"""Each takes two columns of a result, which has at most 2,000."""

_TEXT_AS_BYTES: Final = re.compile(r"CAST\(X'[0-9A-Fa-f]*' AS TEXT\)")

_CLIENT_MARK: Final = re.compile(r"/\*dqlite:client (\w+)\*/")
"""A node puts this into an index or a generated column that calls a replaced built-in function."""

_RELOAD_SCHEMA: Final = ("SAVEPOINT reload", "ROLLBACK TO reload", "RELEASE reload")
"""Until a reload, SQLite protects a table that is named like a shadow table of a dropped one."""

_INSERT: Final = re.compile(r'(INSERT INTO (?:"[^"]*"|[^" ])+ VALUES)(\(.*\));', re.DOTALL)
_STATEMENT_CHARS: Final = 256 * 1024
"""Rows are joined to statements of about this length, because each takes a round trip."""

_MAX_STATEMENT_CHARS: Final = 2 * _STATEMENT_CHARS
"""A node takes 4 MiB of SQL text, and a character has up to 4 bytes. Parameters do not count."""

_MAX_LITERAL_CHARS: Final = 256
"""A row of 2,000 such literals still fits in a statement."""

_QUOTED: Final = re.compile(r"""X'[^']*'|"[^"]*"|(?:'[^']*')+""")
"""A name, a blob or a text in a dump."""


def backup(copy_to: Callable[..., None], target: Any, options: dict[str, Any]) -> None:
    """Call the ``backup`` of a source, `copy_to`, with a target that may be redirected."""
    served = served_by(target)
    if served is None:
        copy_to(target, **options)
        return

    with tempfile.TemporaryDirectory(prefix="dqlite-") as folder:
        file = Path(folder) / "copy.db"
        file.touch(mode=0o600)
        with closing(CONNECTION(file)) as copy:
            copy_to(copy, **options)

        try:
            served.replace_content(file)
        except exceptions.NotSupportedError as error:
            if "no such module" in str(error):
                text = (
                    "cannot copy a virtual table of an extension; the target is unchanged. Save "
                    f"the source as a file, and use `dqlite restore` ({error})"
                )
                raise exceptions.NotSupportedError(text) from error

            if "no query solution" not in str(error):
                raise
            text = (
                "cannot copy a WITHOUT ROWID table whose primary key has a custom collation; the "
                f"target is unchanged. Copy the rows of that table with INSERT ({error})"
            )
            raise exceptions.NotSupportedError(text) from error


def functions_for_copy(table: FunctionTable, file: Path) -> FunctionTable:
    """Return those functions of the target with which the rows of a file can be inserted.

    SQLite's backup copies pages, and calls nothing. An authorizer that hides a column would corrupt
    the index of that column, and another ``replace`` would change the texts of the dump.
    """
    with closing(CONNECTION(file)) as copy:
        built_in = set(copy.execute(_BUILT_IN_NAMES))
        schema = "\n".join(sql for (sql,) in copy.execute(_STORED_DEFINITIONS))

    replaced = built_in.intersection(table.keys())
    if used := replaced.intersection(_used_in(schema)):
        _refuse_replaced(min(used)[1])
    return table.without(replaced)


def _refuse_replaced(name: str) -> NoReturn:
    """Raise: nothing tells whether the source has used the built-in function or its own."""
    text = (
        f"cannot copy a schema that uses {name}, which the target connection has replaced; the "
        "target is unchanged. If the source has not replaced it, use a target connection that has "
        "not either. Otherwise run the statements of `iterdump` on it"
    )
    raise exceptions.NotSupportedError(text, outcome="not_sent")


def _used_in(schema: str) -> Iterator[FunctionKey]:
    """Yield what may be a call of a function, an operator or a collation in these statements."""
    found = [unquoted(word) for word in words(schema)]
    for word, following in pairwise(found):
        if word == "collate":
            yield "collation", following
        elif following == "(" or word in {"like", "glob", "->", "->>"}:
            yield "function", word


async def replace_content(core: Executor, file: Path) -> None:
    """Replace the schema and the rows of a database by those of a file, in one transaction."""
    # With foreign keys, DROP TABLE would check them, and the order of the rows would matter.
    await core.perform(RUN, NO_FOREIGN_KEYS, ())

    async with Block(core, "immediate", force_rollback=False, timeout=...):
        for kind, name, root_page in await core.perform(core.projections.all, _OLD_OBJECTS, ()):
            await core.perform(RUN, f"DROP {kind} IF EXISTS {_native.quote_identifier(name)}", ())
            if kind == "table" and root_page == 0:
                for sql in _RELOAD_SCHEMA:
                    await core.perform(RUN, sql, ())

        # The dump names these only if they are not 0.
        await core.perform(RUN, "PRAGMA user_version = 0", ())
        await core.perform(RUN, "PRAGMA application_id = 0", ())

        ((encoding,),) = await core.perform(core.projections.all, "PRAGMA encoding", ())

        # The dump's own COMMIT is left out: only its end tells whether the dump is complete.
        with closing(dump_of_shell(file)) as statements:
            for sql in _with_joined_rows(statements):
                _check_texts(sql, encoding)
                if _native.statement_kind(sql) not in {"begin", "commit", "rollback"}:
                    await core.perform(RUN, *_with_parameters(sql))

        with closing(CONNECTION(file)) as source:
            await _check_functions(core, source)
            await _check_stored_columns(core, source, encoding)


def _check_texts(sql: str, encoding: str) -> None:
    """Raise if a statement of the dump has a text that the target would change."""
    if encoding == "UTF-8":
        return

    # The dump has some texts as bytes in UTF-8. SQLite converts the two noncharacters to U+FFFD.
    if _TEXT_AS_BYTES.search(sql) or "\ufffe" in sql or "\uffff" in sql:
        text = (
            "cannot copy a text with NUL, U+FFFE, U+FFFF or invalid UTF-8 into a database in "
            f"{encoding}; the target is unchanged. Use a target in UTF-8"
        )
        raise exceptions.NotSupportedError(text, outcome="not_sent")


async def _check_functions(core: Executor, source: sqlite3.Connection) -> None:
    """Raise if the target's own function has taken the place of one of the node, such as ``md5``.

    Other connections would search such an index with the node's function, and miss rows.
    """

    def marks(definitions: Iterable[Any]) -> Counter[str]:
        return Counter(name for row in definitions for name in _CLIENT_MARK.findall(row[0]))

    copied = await core.perform(core.projections.all, _STORED_DEFINITIONS, ())
    if added := marks(copied) - marks(source.execute(_STORED_DEFINITIONS)):
        _refuse_replaced(min(added))


async def _check_stored_columns(core: Executor, source: sqlite3.Connection, encoding: str) -> None:
    """Raise if the node has computed other values for a generated column than the source has."""
    (source_encoding,) = source.execute("PRAGMA encoding").fetchone()

    stored: dict[str, list[str]] = {}
    for table, column in source.execute(_STORED_COLUMNS):
        stored.setdefault(table, []).append(column)

    for table, columns in stored.items():
        ordinary = [name for (name,) in source.execute(_ORDINARY_COLUMNS, (table,))]
        query = _query_of_stored(table, columns, ordinary)

        copied = await core.perform(core.projections.all, query, ())
        if _count(copied, encoding) != _count(source.execute(query), source_encoding):
            text = (
                f"cannot copy the stored column {' or '.join(columns)} of {table}: the target "
                "computes other values than the source has; the target is unchanged. Define the "
                "functions of that column on the target connection as on the source"
            )
            raise exceptions.NotSupportedError(text, outcome="not_sent")


def _query_of_stored(table: str, stored: list[str], ordinary: list[str]) -> str:
    """Return SQL for the type and the value of each column. A text may be no Unicode, so is a blob.

    The first characters of the ordinary columns tell the row. The copy may have other rowids.
    """
    names = map(_native.quote_identifier, ordinary[:_MAX_COMPARED_COLUMNS])
    starts = [f"iif(typeof({it}) IN ('text', 'blob'), substr({it}, 1, 64), {it})" for it in names]
    values = [*map(_native.quote_identifier, stored), *starts]

    pairs = [f"typeof({it}), iif(typeof({it}) = 'text', CAST({it} AS BLOB), {it})" for it in values]
    return f"SELECT {', '.join(pairs)} FROM {_native.quote_identifier(table)}"  # noqa: S608


def _count(rows: Iterable[Any], encoding: str) -> Counter[tuple[Any, ...]]:
    """Count the rows of `_query_of_stored`, whatever the encoding of their texts."""
    counted: Counter[tuple[Any, ...]] = Counter()
    for row in rows:
        values = list(row)
        for index in range(0, len(values), 2):
            if values[index] == "text":
                values[index + 1] = values[index + 1].decode(encoding, "backslashreplace")
        counted[tuple(values)] += 1
    return counted


def _with_parameters(sql: str) -> tuple[str, tuple[str | bytes, ...]]:
    """Move the large values of a long INSERT from its text into parameters."""
    if len(sql) <= _MAX_STATEMENT_CHARS or not sql.startswith("INSERT INTO "):
        return sql, ()

    values: list[str | bytes] = []

    def bind(match: re.Match[str]) -> str:
        quoted = match[0]
        if len(quoted) <= _MAX_LITERAL_CHARS or quoted.startswith('"'):
            return quoted

        if quoted.startswith("X"):
            values.append(bytes.fromhex(quoted[2:-1]))
        else:
            values.append(quoted[1:-1].replace("''", "'"))
        return "?"

    return _QUOTED.sub(bind, sql), tuple(values)


def _with_joined_rows(statements: Iterable[str]) -> Iterator[str]:
    """Yield the statements of a dump, with successive rows of a table in one INSERT."""
    head, chars = "", 0
    rows: list[str] = []
    for sql in statements:
        insert = _INSERT.fullmatch(sql)
        if rows and (insert is None or insert[1] != head or chars >= _STATEMENT_CHARS):
            yield head + ",".join(rows)
            rows, chars = [], 0

        if insert is None:
            yield sql
        else:
            head = insert[1]
            rows.append(insert[2])
            chars += len(insert[2])

    if rows:
        yield head + ",".join(rows)
