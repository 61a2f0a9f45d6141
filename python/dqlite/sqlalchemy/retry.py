"""Retries a unit of work of an ORM session, and applies it once.

::

    sessions = sessionmaker(engine, expire_on_commit=False)

    def transfer(session, amount):
        session.get(Account, 1).total -= amount
        session.get(Account, 2).total += amount

    run_transaction(sessions, transfer, 10, token=request_id)
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar, cast

from sqlalchemy import Connection, event, exc
from sqlalchemy.orm import Session, SessionTransaction

from dqlite import exceptions
from dqlite._blocking.executor import finish
from dqlite._core.transaction_control import SessionMode, begin_statement
from dqlite._core.transaction_retry import UNSET, TokenUsed, TransactionAttempts
from dqlite.sqlalchemy._errors import commit_error
from dqlite.sqlalchemy._transactions import begins_at_write
from dqlite.sqlalchemy._unanswered import FlushedObjects

if TYPE_CHECKING:  # it needs greenlet, which SQLAlchemy 2.1 does not install by itself
    from sqlalchemy.ext.asyncio import AsyncSession

__all__ = ["run_async_transaction", "run_transaction"]

T = TypeVar("T")

Sessions: TypeAlias = Session | Callable[[], Session]
"""A `sessionmaker`, or a session without an open transaction."""

AsyncSessions: TypeAlias = "AsyncSession | Callable[[], AsyncSession]"
"""An `async_sessionmaker`, or a session without an open transaction."""


def run_transaction(
    sessions: Sessions,
    work: Callable[..., T],
    /,
    *args: Any,
    mode: SessionMode = "immediate",
    attempts: int = 8,
    timeout: float = 30.0,
    token: str | bytes | None = None,
    if_applied: Any = UNSET,
) -> T:
    """Run ``work(session, *args)`` in a transaction, commit, and return its result.

    `work` may run several times, so it must have no effects outside the database. It runs again if
    the database was locked or the leader was lost before the COMMIT: at most `attempts` times,
    with no new attempt after `timeout` seconds. With the mode ``auto``, a unit that only reads
    takes no lock and needs no COMMIT. With ``concurrent``, a retry holds the write lock.

    The transaction also begins at the isolation level ``AUTOCOMMIT``. `work` must not commit, and
    should undo a step with ``begin_nested()``. If it goes on after ``session.rollback()``, the rest
    runs in the engine's own mode and level, and the token is stored at its end.

    If the connection breaks during the COMMIT, the transaction may have taken effect. With a
    `token`, which must be unique for the intended effect (see `dqlite.new_token`), that is checked
    and the transaction takes effect exactly once. Without one, the error is raised: its ``orig`` is
    an AmbiguousCommitError. If an earlier call has already used the token, the result is
    `if_applied`, by default an AlreadyAppliedError. If only the token proves the commit, the
    session's event handlers have seen a rollback, and ``after_commit`` does not fire.

    With a `sessionmaker`, each attempt has its own session, which is closed afterwards. Set
    ``expire_on_commit=False`` to use returned objects after that.
    """
    state = _Attempts(attempts, timeout, token, if_applied)
    result: Any = None
    while True:
        try:
            with _opened(sessions) as session:
                try:
                    state.begin(session, mode)
                    result = work(session, *args)
                    session.flush()
                    state.prepare_commit(session)
                    session.commit()
                except BaseException as error:
                    state.roll_back(session, error)
                    raise
        except TokenUsed:
            return cast("T", state.result_of_used_token(result))
        except (exc.DBAPIError, exc.PendingRollbackError) as error:
            pause = state.pause_or_raise(error)
        else:
            return cast("T", result)
        time.sleep(pause)


async def run_async_transaction(
    sessions: AsyncSessions,
    work: Callable[..., Awaitable[T]],
    /,
    *args: Any,
    mode: SessionMode = "immediate",
    attempts: int = 8,
    timeout: float = 30.0,
    token: str | bytes | None = None,
    if_applied: Any = UNSET,
) -> T:
    """Do the same as `run_transaction` with an `AsyncSession` and a coroutine function."""
    state = _Attempts(attempts, timeout, token, if_applied)
    result: Any = None
    while True:
        try:
            async with _async_opened(sessions) as session:
                try:
                    await session.run_sync(state.begin, mode)
                    result = await work(session, *args)
                    await session.flush()
                    await session.run_sync(state.prepare_commit)
                    await session.commit()
                except BaseException as error:
                    await session.run_sync(state.roll_back, error)
                    raise
        except TokenUsed:
            return cast("T", state.result_of_used_token(result))
        except (exc.DBAPIError, exc.PendingRollbackError) as error:
            pause = state.pause_or_raise(error)
        else:
            return cast("T", result)
        await asyncio.sleep(pause)


class _Attempts(TransactionAttempts):
    """The attempts of one unit of work."""

    _is_committing = False
    _connection: Connection | None = None
    """The connection of the latest attempt."""
    _with_token: SessionTransaction | None = None
    """The transaction that has the token, until it commits."""
    _flushed: FlushedObjects | None = None
    """The objects of the latest attempt whose commit has failed."""

    def begin(self, session: Session, mode: SessionMode) -> None:
        """Begin a transaction and store the token in it; TokenUsed if it is stored already."""
        self._is_committing = False
        transaction, mode = session.begin(), self.mode(mode)
        connection = session.connection(execution_options={"dqlite_session_mode": mode})
        self._connection = connection

        # In autocommit mode, the token would commit alone, and a retry would repeat statements.
        driver: Any = connection.connection.dbapi_connection
        if not driver.in_transaction and not begins_at_write(driver):
            has_own_begin = mode not in {"auto", "read_only"}
            connection.exec_driver_sql(begin_statement(mode if has_own_begin else "deferred"))

        if self.has_token:
            self._store_token_on(connection)
            self._with_token = transaction
            event.listen(connection, "commit", self._note_commit, once=True)

    def prepare_commit(self, session: Session) -> None:
        """Store the token again if the work has rolled it back, and has gone on."""
        transaction = session.get_transaction()
        if self._with_token is not None and transaction not in {None, self._with_token}:
            self._connection = session.connection()
            self._store_token_on(self._connection)
        self._is_committing = True

    def roll_back(self, session: Session, error: BaseException) -> None:
        """End a failed attempt. If its token proves an earlier commit, restore those objects."""
        if self._is_committing and self.has_token:
            self._flushed = FlushedObjects(session)

        try:
            session.rollback()
        except exc.InvalidRequestError:  # an event handler has failed after the commit
            session.close()

        if isinstance(error, TokenUsed) and self.has_unanswered_commit and self._flushed:
            self._flushed.restore(session)

    def _store_token_on(self, connection: Connection) -> None:
        async def run(sql: str, params: tuple[Any, ...]) -> None:
            connection.exec_driver_sql(sql, params)

        finish(self.store_token(run))

    def _note_commit(self, _connection: Connection) -> None:
        self._with_token = None

    def pause_or_raise(self, error: exc.DBAPIError | exc.PendingRollbackError) -> float:
        """Return the pause before the next attempt; raise the error if there must be none."""
        if not isinstance(error, exc.DBAPIError):
            # The work has caught an error and gone on. That error decides about a retry.
            first = None if self._connection is None else commit_error(self._connection)
            if first is None:
                raise error
            error = first

        # A statement that fails during the commit belongs to an event handler of the session. The
        # transaction may have been committed before.
        is_from_handler = self._is_committing and error.statement
        if not isinstance(error.orig, exceptions.Error) or is_from_handler:
            raise error
        return self.pause_after(error, error.orig)


def _opened(sessions: Sessions) -> AbstractContextManager[Session]:
    return nullcontext(sessions) if isinstance(sessions, Session) else sessions()


def _async_opened(sessions: AsyncSessions) -> AbstractAsyncContextManager[AsyncSession]:
    return sessions() if callable(sessions) else nullcontext(sessions)
