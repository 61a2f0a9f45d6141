"""Properties of an SQL text that are needed before it is sent."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager

from dqlite import _native, exceptions


def classify(sql: str) -> tuple[str, bool]:
    """Return the verb of a statement, and whether it may write."""
    with encodable():
        return _native.statement_verb(sql), _native.statement_kind(sql) != "read"


@contextmanager
def encodable() -> Generator[None, None, None]:
    """Raise ProgrammingError for text that cannot be encoded, such as a lone surrogate."""
    try:
        yield
    except UnicodeEncodeError as error:
        text = f"the SQL text holds a lone surrogate at position {error.start}"
        raise exceptions.ProgrammingError(text, outcome="not_sent") from error
