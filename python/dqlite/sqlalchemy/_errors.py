"""The errors of an engine, and of a transaction that the node has ended.

SQLAlchemy wraps an error of the driver in one class, the first that has the name of a base class.
Some of our errors belong to two.
"""

from __future__ import annotations

import weakref
from typing import Any, Final

from sqlalchemy import event, exc
from sqlalchemy.orm import Session

from dqlite import exceptions
from dqlite._core.session.session_state import is_repeated_by_commit
from dqlite.sqlalchemy import _private
from dqlite.sqlalchemy._connection import session_state

_ENDED_TRANSACTIONS: Final[weakref.WeakSet[Any]] = weakref.WeakSet()
"""The transactions of a ``Connection`` that the node has ended."""

_COMMIT_ERRORS: Final[weakref.WeakKeyDictionary[Any, exceptions.Error]] = (
    weakref.WeakKeyDictionary()
)
"""What the commit of a ``Connection`` would raise after its last error.

SQLAlchemy discards the driver's connection after a failover, and rolls back after a failed flush.
So the driver is not asked to commit, and cannot raise this error itself.
"""


class ReadOnlyError(exc.ProgrammingError, exc.OperationalError):
    """A write in a session with the mode ``read_only``."""


class EndedTransactionError(exc.OperationalError, exc.PendingRollbackError):
    """The commit of a transaction that an earlier error has ended; ``orig`` is that error."""


def register(engine: Any) -> None:
    """Register the event handlers for the errors of an engine."""
    event.listen(engine, "handle_error", _handle_error, retval=True)
    if not event.contains(Session, "after_soft_rollback", _keep_block_failing):
        event.listen(Session, "after_soft_rollback", _keep_block_failing)


def commit_error(connection: Any) -> EndedTransactionError | None:
    """Return the error that has ended the transaction of a ``Connection``, or None."""
    error = _COMMIT_ERRORS.get(connection)
    return None if error is None else EndedTransactionError(None, None, error)


def _handle_error(context: Any) -> Exception | None:
    """Return the exception to raise instead of SQLAlchemy's, or None."""
    original, wrapped = context.original_exception, context.sqlalchemy_exception
    if isinstance(original, exc.PendingRollbackError) and context.connection is not None:
        return commit_error(context.connection)
    if not isinstance(original, exceptions.Error) or wrapped is None:
        return None

    note_error(context.connection)
    if isinstance(original, exceptions.ReadOnlyError):
        return _rewrapped(wrapped, ReadOnlyError)
    if is_repeated_by_commit(original) and type(wrapped) is not exc.OperationalError:
        return _rewrapped(wrapped, exc.OperationalError)  # a commit repeats an IntegrityError
    return None


def _rewrapped(wrapped: Any, cls: type[exc.DBAPIError]) -> exc.DBAPIError:
    return cls(
        wrapped.statement,
        wrapped.params,
        wrapped.orig,
        hide_parameters=wrapped.hide_parameters,
        connection_invalidated=wrapped.connection_invalidated,
        ismulti=wrapped.ismulti,
    )


def note_error(connection: Any) -> None:
    """Record whether the last error has ended the transaction of a ``Connection``."""
    if connection is None or connection.closed or connection.invalidated:
        return

    state = session_state(connection)
    if state.broken:
        _COMMIT_ERRORS[connection] = state.commit_error()
        if (transaction := connection.get_transaction()) is not None:
            _ENDED_TRANSACTIONS.add(transaction)
    else:
        _COMMIT_ERRORS.pop(connection, None)


def _keep_block_failing(session: Session, _previous: Any) -> None:
    """Let ``with session.begin()`` raise after a flush in which the node has ended the transaction.

    A failed flush makes the transaction inactive, and the block then ends without an exception if
    the program has caught the error. No event can change that. But the block commits if it takes
    the transaction for active, and that commit raises PendingRollbackError with the first error.
    """
    # This handler sees each session of the process, also those of other databases.
    transaction = session.get_transaction()
    if transaction is None or transaction.is_active or not _ENDED_TRANSACTIONS:
        return

    for connection, inner, is_own in _private.connections_of(transaction):
        if inner not in _ENDED_TRANSACTIONS:
            continue

        _private.commit_at_end_of_block(transaction)
        if not is_own:
            _keep_joined_block_failing(connection, inner)


def _keep_joined_block_failing(connection: Any, transaction: Any) -> None:
    """Do the same for ``with engine.begin()``, if the flush has rolled back its transaction."""
    error = commit_error(connection)
    if error is None or not _private.is_in_block_of(connection, transaction):
        return

    def refuse(*_arguments: Any) -> None:
        # The block may have ended with an exception, and a later transaction may have begun.
        if connection.get_transaction() is transaction:
            raise error

    _private.reactivate(connection, transaction)
    event.listen(connection, "commit", refuse)
    # A statement would begin a transaction of the driver, which the next block would commit.
    event.listen(connection, "before_cursor_execute", refuse)
