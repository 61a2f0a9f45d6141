"""The writes of a session to other databases than its default bind.

A session commits its binds one after the other, in any order, and a token covers only the default
bind. So a retry could repeat a write to another bind, and a used token does not prove that write.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from contextlib import AsyncExitStack, ExitStack
from typing import Any, Final, TypeAlias

from sqlalchemy import Connection

from dqlite import _native
from dqlite.sqlalchemy import _private

Attempt: TypeAlias = "ExitStack[bool | None] | AsyncExitStack[bool | None]"
"""Runs its callbacks at the end of one attempt."""

_WITHOUT_WRITE: Final = frozenset(
    {"select", "values", "explain", "pragma", "empty"}
    | {"begin", "commit", "rollback", "savepoint", "release", "rollback to"}
)
"""Any other verb counts as a write, such as the CALL of another kind of database."""


class _Writes(enum.Enum):
    NONE = "none"
    UNCOMMITTED = "uncommitted"
    COMMITTING = "committing"
    """A commit has begun. No event tells its result."""
    STORED = "stored"


class OtherBind:
    """Follows the writes of one connection during one attempt."""

    def __init__(self, connection: Connection, attempt: Attempt) -> None:
        """Start when the session has begun its transaction on `connection`."""
        self.connection = connection
        self._writes = _Writes.NONE
        self._savepoint = connection.get_nested_transaction()
        """The session's transaction, if it has joined one of the program."""

        listen(attempt, connection, "after_cursor_execute", self._note_statement)
        listen(attempt, connection, "commit", self._note_commit)
        listen(attempt, connection, "release_savepoint", self._note_release)

    @property
    def is_written(self) -> bool:
        """Whether the attempt has written to this database."""
        return self._writes is not _Writes.NONE

    @property
    def may_keep_writes(self) -> bool:
        """Whether the rollback of the session may have left a write in this database."""
        return self._writes in {_Writes.COMMITTING, _Writes.STORED}

    def note_failure(self) -> None:
        """Learn whether this is the bind whose commit has failed. Call it before the rollback.

        The error of that commit then tells whether it may have taken effect.
        """
        # After a failed commit, a connection keeps its inactive transaction until the rollback.
        transaction = self.connection.get_transaction()
        has_failed = transaction is not None and not transaction.is_active
        if has_failed and self._writes is _Writes.COMMITTING:
            self._writes = _Writes.UNCOMMITTED

    def _note_statement(self, _connection: Connection, _cursor: Any, sql: str, *_: Any) -> None:
        # The work has gone on after a commit of its own, so a later failure is that of another.
        if self._writes is _Writes.COMMITTING:
            self._writes = _Writes.STORED

        if self._writes is _Writes.NONE and _native.statement_verb(sql) not in _WITHOUT_WRITE:
            self._writes = _Writes.UNCOMMITTED
        if self._writes is _Writes.UNCOMMITTED and not _is_in_transaction(self.connection):
            self._writes = _Writes.STORED

    def _note_commit(self, _connection: Connection) -> None:
        if self._writes is _Writes.UNCOMMITTED:
            self._writes = _Writes.COMMITTING
        elif self._writes is _Writes.COMMITTING:
            self._writes = _Writes.STORED

    def _note_release(self, connection: Connection, *_: Any) -> None:
        if self.is_written and connection.get_nested_transaction() is self._savepoint:
            self._writes = _Writes.STORED


def listen(attempt: Attempt, target: Any, name: str, handler: Callable[..., None]) -> None:
    """Register an event handler for one attempt. A session or a connection may outlive that."""
    remove = _private.listen(target, name, handler)
    attempt.callback(remove)


def _is_in_transaction(connection: Any) -> bool:
    """Return whether the last statement awaits a commit, in any kind of database."""
    # Our drivers and those of SQLite know it. They also run DDL outside a transaction.
    driver = connection.connection.driver_connection
    known = getattr(driver, "in_transaction", None)
    if isinstance(known, bool):
        return known

    has_level = _private.is_autocommit(connection)
    return not has_level and getattr(driver, "autocommit", None) is not True
