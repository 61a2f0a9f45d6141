"""Finds out whether an unanswered COMMIT has taken effect, before SQLAlchemy learns of the error.

After an error, a session can only roll back. That expires its objects, makes the new ones
transient, and skips ``after_commit``. So the dialect asks first, and a proven commit succeeds.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, NamedTuple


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


def take(pooled_connection: Any) -> CommitCheck | None:
    """Return the check for the commit that begins on this connection.

    The check applies once, because an event handler of the session may commit again.
    """
    check = _CHECK.get()
    if check is None or check.pooled_connection is not pooled_connection:
        return None

    _CHECK.set(None)
    return check
