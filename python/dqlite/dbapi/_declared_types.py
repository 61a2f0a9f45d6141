"""Asks a node for the declared types of a result, for ``PARSE_DECLTYPES``. No I/O.

The answer to a query does not have them, so a cursor sends `QUERY` first.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from dqlite import _native, exceptions
from dqlite.dbapi._adapters import PARSE_DECLTYPES, Converters

QUERY: Final = "SELECT declared_types(?), (SELECT 1 FROM sqlite_master)"
"""Takes a statement without comments. The second column makes the node notice a changed schema."""


def are_needed(sql: Any, detect_types: int, converters: Converters) -> bool:
    """Return whether converters may apply to the declared types of a statement's result."""
    if not (detect_types & PARSE_DECLTYPES and converters.declared and isinstance(sql, str)):
        return False
    return _native.statement_verb(sql) == "select" or "returning" in sql.lower()


def names(answer: str | None) -> Sequence[str]:
    """Return the type of each column in upper case, from the first cell of `QUERY`."""
    return () if answer is None else answer.upper().split(" ")


@contextmanager
def unless_unsupported() -> Generator[None]:
    """Return a block for `QUERY` that ignores the error of an upstream server."""
    try:
        yield
    except exceptions.Error as error:
        if "no such function" not in str(error):
            raise
