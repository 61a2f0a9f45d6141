"""The commit of `run_transaction`, as the dialect sees it.

After an error, a session can only roll back. That expires its objects, makes the new ones
transient, and skips ``after_commit``. So the dialect checks an unanswered COMMIT before SQLAlchemy
learns of the error, and a proven commit succeeds.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from dqlite import exceptions


@dataclass
class WatchedCommit:
    """The next commit of one connection."""

    pooled_connection: Any
    """The pool's proxy, which is new for each checkout."""
    check: Callable[[Any], bool] | None = None
    """Takes the driver's connection, and returns True if it can prove the commit."""
    has_succeeded: bool = False
    has_lost_answer: bool = False

    def is_proven(self, error: exceptions.Error) -> bool:
        """Return True if the commit has taken effect despite its error. Roll back first."""
        if self.check is None or not isinstance(error, exceptions.AmbiguousCommitError):
            return False

        self.has_lost_answer = True
        return self.check(self.pooled_connection.dbapi_connection)


_WATCHED: ContextVar[WatchedCommit | None] = ContextVar("dqlite_watched_commit", default=None)


@contextmanager
def watching(commit: WatchedCommit | None) -> Generator[None]:
    """Show the commit to the dialect, in this thread or task and within the block."""
    former = _WATCHED.set(commit)
    try:
        yield
    finally:
        _WATCHED.reset(former)


def watched_commit(pooled_connection: Any) -> WatchedCommit | None:
    """Return the commit that begins on this connection, if it is watched."""
    commit = _WATCHED.get()
    if commit is None or commit.pooled_connection is not pooled_connection:
        return None

    # A handler of `after_commit` may commit again.
    return None if commit.has_succeeded else commit
