"""Properties of an SQL text that are needed before it is sent. The native lexer reads the text."""

from __future__ import annotations

from typing import Final, NamedTuple

from dqlite import _native

CHANGING: Final = frozenset({"insert", "update", "delete", "replace"})
"""The verbs of statements that change rows."""

HAS_BUILT_IN_FUNCTIONS: Final = (
    "SELECT count(*) FROM pragma_function_list WHERE name = 'regexp_like'"
)
"""A query for whether a server has the functions that this project adds to SQLite's."""

OWN_PREFIX: Final = "_dqlite_"
"""The start of the names of the tables and views that this project makes in a database."""

_SHOWN_CHARS: Final = 60


class Pragma(NamedTuple):
    """The parts of a PRAGMA, in lower case and without quotes."""

    schema: str | None
    name: str
    value: str | None


def classify(sql: str) -> tuple[str, bool]:
    """Return the verb of a statement, and whether it may write."""
    return _native.statement_verb(sql), _native.statement_kind(sql) != "read"


def words(sql: str, limit: int | None = None) -> list[str]:
    """Return the first tokens in lower case, without comments and semicolons."""
    return _native.tokens(sql.lower(), limit)


def unquoted(token: str) -> str:
    """Return the name or text that a token stands for."""
    quote = token[0]
    if quote == "[":
        return token[1:-1]
    return token[1:-1].replace(quote * 2, quote) if quote in "\"'`" else token


def folded(name: str) -> str:
    """Return a name in lower case. For SQLite, other letters than ASCII's have no case."""
    return name.encode().lower().decode()


def pragma(sql: str) -> Pragma | None:
    """Return the parts of a PRAGMA; None for other statements."""
    match words(sql):
        case ["pragma", schema, ".", name, *rest]:
            schema = unquoted(schema)
        case ["pragma", name, *rest]:
            schema = None
        case _:
            return None
    value = "".join(unquoted(token) for token in rest if token not in {"=", "(", ")"})
    return Pragma(schema, unquoted(name), value.strip() if rest else None)


def shortened(sql: str) -> str:
    """Return the beginning of a statement in one line, for an error message."""
    line = " ".join(sql.split())
    return line if len(line) <= _SHOWN_CHARS else f"{line[:_SHOWN_CHARS]}..."
