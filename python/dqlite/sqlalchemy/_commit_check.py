"""Finds out whether an unanswered COMMIT has taken effect, before SQLAlchemy learns of the error.

After an error, a session can only roll back. That expires its objects, makes the new ones
transient, and skips ``after_commit``. So the dialect asks first, and a proven commit succeeds.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, NamedTuple

from dqlite import exceptions


class CommitCheck(NamedTuple):
    """The check for the transaction of one connection."""

    pooled_connection: Any
    """The pool's proxy, which is new for each checkout."""
    has_committed: Callable[[Any], bool]
    """Takes the driver's connection, after its rollback. False also means unknown."""


_CHECK: ContextVar[CommitCheck | None] = ContextVar("dqlite_commit_check", default=None)


@contextmanager
def checking(check: CommitCheck | None) -> Generator[None]:
    """Apply the check to the commit of this thread or task within the block."""
    former = _CHECK.set(check)
    try:
        yield
    finally:
        _CHECK.reset(former)


def has_committed(pooled_connection: Any, error: exceptions.Error) -> bool:
    """Return True if the commit that has raised `error` has certainly taken effect."""
    check = _CHECK.get()
    if check is None or not isinstance(error, exceptions.AmbiguousCommitError):
        return False

    # An event handler of the session may commit a transaction of its own.
    if check.pooled_connection is not pooled_connection:
        return False
    return check.has_committed(pooled_connection.dbapi_connection)
