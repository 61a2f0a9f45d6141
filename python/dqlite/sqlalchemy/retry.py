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
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
    nullcontext,
    suppress,
)
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeAlias, TypeVar, cast

from sqlalchemy import Connection, Engine, QueuePool, exc
from sqlalchemy.orm import Session, SessionTransaction

from dqlite import exceptions
from dqlite._blocking.executor import finish
from dqlite._core import enclosing
from dqlite._core.transaction_control import SessionMode, begin_statement, locks_at_begin
from dqlite._core.transaction_retry import UNSET, TokenUsed, TransactionAttempts, is_commit_of_work
from dqlite.sqlalchemy._connection import fetch, session_state
from dqlite.sqlalchemy._errors import commit_error
from dqlite.sqlalchemy._transactions import begins_at_write
from dqlite.sqlalchemy._transactions.other_binds import Attempt, OtherBind, listen
from dqlite.sqlalchemy._transactions.watched_commit import WatchedCommit, watching
from dqlite.sqlalchemy.base import BaseDialect, check_session_mode

if TYPE_CHECKING:  # it needs greenlet, which SQLAlchemy 2.1 does not install by itself
    from sqlalchemy.ext.asyncio import AsyncSession

__all__ = ["run_async_transaction", "run_transaction"]

T = TypeVar("T")

_MAX_TOKEN_CHECKS: Final = 3
"""The first check after a failover can still reach the former leader."""

_ERRORS: Final = (exc.DBAPIError, exc.PendingRollbackError, exceptions.Error)
"""The last class comes from work with the driver's connection, such as a job for a queue."""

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
    takes no lock and needs no COMMIT. With ``concurrent``, a retry holds the write lock. With
    ``read_committed``, each attempt locks only its rows, and a deadlock is retried.

    The transaction also begins at the isolation level ``AUTOCOMMIT``. `work` must not commit, and
    should undo a step with ``begin_nested()``. If it goes on after ``session.rollback()``, the rest
    runs in the engine's own mode and level, and the token is stored at its end.

    After a failover during the COMMIT, the next leader tells whether it has taken effect. That
    stays unknown after a timeout, if only the connection breaks, and with upstream nodes. With a
    `token`, which must be unique for the intended effect (see `dqlite.new_token`), that is checked
    and the transaction takes effect exactly once. Without one, the error is raised: its ``orig`` is
    an AmbiguousCommitError. If an earlier call has already used the token, the result is
    `if_applied`, by default an AlreadyAppliedError.

    The session usually sees an ordinary commit if the token proves it. In a long outage, or if the
    connection has temporary objects, the session rolls back, and the next attempt finds the token.
    The returned objects are expired then, and ``after_commit`` does not fire. A token does not tell
    who has stored it. So if another call uses it while this one is in doubt, both return.
    After an AmbiguousCommitError, repeat the call with ``mode="immediate"``.

    **Write to one database only.** The mode and the token apply to the session's default bind, and
    the session commits its binds in any order. If the work has written to another bind, and any
    bind may have committed, no retry follows. The ``orig`` of the error is then an
    OutcomeUnknownError: check each database before you repeat the call. A write to another bind is
    not seen, and can repeat, if it is part of a SELECT or uses the driver's connection.

    A nested call with another session cannot get the write lock of its caller. It raises at once,
    as `dqlite.Connection.run_transaction` does. Call `work` with the caller's session instead.

    With a `sessionmaker`, each attempt has its own session, which is closed afterwards. Set
    ``expire_on_commit=False`` to use returned objects after that. A ``Connection`` to which the
    session is bound keeps the mode of the last attempt, as its ``dqlite_session_mode``.
    """
    state = _Attempts(attempts, timeout, token, if_applied)
    result: Any = None
    while True:
        try:
            with _opened(sessions) as session, ExitStack() as attempt:
                try:
                    state.begin(session, mode, attempt)
                    result = work(session, *args)
                    session.flush()
                    with watching(state.prepare_commit(session)):
                        session.commit()
                except BaseException:
                    state.roll_back(session)
                    raise
        except TokenUsed:
            return cast("T", state.result_of_used_token(result))
        except _ERRORS as error:
            if state.has_only_lost_another_bind():
                return cast("T", result)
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
            async with AsyncExitStack() as attempt:
                session = await attempt.enter_async_context(_async_opened(sessions))
                try:
                    await session.run_sync(state.begin, mode, attempt)
                    result = await work(session, *args)
                    await session.flush()
                    with watching(await session.run_sync(state.prepare_commit)):
                        await session.commit()
                except BaseException:
                    await session.run_sync(state.roll_back)
                    raise
        except TokenUsed:
            return cast("T", state.result_of_used_token(result))
        except _ERRORS as error:
            if state.has_only_lost_another_bind():
                return cast("T", result)
            pause = state.pause_or_raise(error)
        else:
            return cast("T", result)
        await asyncio.sleep(pause)


class _Attempts(TransactionAttempts):
    """The attempts of one unit of work."""

    _is_committing = False
    _has_lost_transaction = False
    """Whether the driver's transaction was broken when the latest attempt failed."""
    _commit: WatchedCommit | None = None
    _committing: SessionTransaction | None = None
    """The transaction of that commit, until it has ended without a rollback."""
    _connection: Connection | None = None
    """The connection of the latest attempt."""
    _with_token: SessionTransaction | None = None
    """The transaction that has the token, until it commits."""
    _other_binds: tuple[OtherBind, ...] = ()
    """The other connections of the latest attempt."""

    def begin(self, session: Session, mode: SessionMode, attempt: Attempt) -> None:
        """Begin a transaction and store the token in it; TokenUsed if it is stored already."""
        self._is_committing, self._commit, self._committing = False, None, None
        self._other_binds, self._has_lost_transaction = (), False
        transaction = session.begin()
        mode = self.mode(check_session_mode(mode), _level_of(session))
        _check_pool(session, mode)
        connection = session.connection(execution_options={"dqlite_session_mode": mode})
        self._connection = connection

        _enclose_work(connection, attempt)
        note_bind = partial(self._note_bind, connection.engine, attempt)
        listen(attempt, session, "after_begin", note_bind)

        # In autocommit mode, the token would commit alone, and a retry would repeat statements.
        driver: Any = connection.connection.dbapi_connection
        if not driver.in_transaction and not begins_at_write(driver):
            has_own_begin = mode not in {"auto", "read_only"}
            connection.exec_driver_sql(begin_statement(mode if has_own_begin else "deferred"))

        if self.has_token:
            self._store_token_by(connection.exec_driver_sql)
            self._with_token = transaction
            listen(attempt, connection, "commit", self._note_commit)

    def prepare_commit(self, session: Session) -> WatchedCommit | None:
        """Return the commit of the default bind, or None if the work has ended the transaction."""
        transaction = self._committing = session.get_transaction()
        if transaction is not None:
            connection = self._connection = session.connection()
            self._commit = WatchedCommit(connection.connection)

            # The work may have rolled the token back, and have gone on.
            if self._with_token not in {None, transaction}:
                self._store_token_by(connection.exec_driver_sql)

            # The check would continue without a temporary trigger of the `connect` event. After
            # the error of the commit, SQLAlchemy makes a new connection.
            if self._with_token is not None and not session_state(connection).has_temporary_objects:
                self._commit.check = self._is_token_stored

        self._is_committing = True
        return self._commit

    def _note_bind(
        self,
        default: Engine,
        attempt: Attempt,
        _session: Session,
        transaction: SessionTransaction,
        connection: Connection,
    ) -> None:
        if transaction.nested:
            return  # the event has come for the enclosing transaction, too

        _enclose_work(connection, attempt)
        if connection.engine is not default:
            self._other_binds += (OtherBind(connection, attempt),)

    def _is_token_stored(self, driver: Any) -> bool:
        """Try to store the token, and roll back. A query would miss a commit that is in flight."""
        for _ in range(_MAX_TOKEN_CHECKS):
            try:
                fetch(driver, begin_statement("immediate"))
                self._store_token_by(partial(fetch, driver))
            except TokenUsed:
                return True
            except exceptions.Error:
                if time.monotonic() >= self.deadline:
                    return False
            else:
                return False
            finally:
                with suppress(exceptions.Error):
                    driver.rollback()
        return False

    def _store_token_by(self, execute: Callable[[str, tuple[Any, ...]], object]) -> None:
        async def run(sql: str, params: tuple[Any, ...]) -> None:
            execute(sql, params)

        finish(self.store_token(run))

    def _note_commit(self, _connection: Connection) -> None:
        self._with_token = None

    def roll_back(self, session: Session) -> None:
        """End a failed attempt."""
        if session.get_transaction() is not self._committing:
            self._committing = None

        connection = self._connection
        if connection is not None and not connection.closed and not connection.invalidated:
            self._has_lost_transaction = session_state(connection).broken

        # This must come first, because the session's rollback returns the connections to the pool.
        if self._is_committing and self._connection is not None:
            _end_failed_commit(self._connection)
            for bind in self._other_binds:
                bind.note_failure()
                _end_failed_commit(bind.connection)

        try:
            session.rollback()
        except exc.InvalidRequestError:  # an event handler has failed after the commit
            self._committing = None
            session.close()

    def has_only_lost_another_bind(self) -> bool:
        """Return True if the commit is proven, and its failover has then failed another bind.

        The session also commits a database that the work has only read.
        """
        commit = self._commit
        is_proven = commit is not None and commit.has_succeeded and commit.has_lost_answer
        return is_proven and self._committing is not None and not self._has_written_elsewhere()

    def pause_or_raise(
        self, error: exc.DBAPIError | exc.PendingRollbackError | exceptions.Error
    ) -> float:
        """Return the pause before the next attempt; raise the error if there must be none."""
        if isinstance(error, exceptions.Error):
            return self._pause_after_driver_error(error)
        if not isinstance(error, exc.DBAPIError):
            # The work has caught an error and gone on. That error decides about a retry.
            first = None if self._connection is None else commit_error(self._connection)
            if first is None:
                raise error
            error = first

        cause = error.orig
        if not isinstance(cause, exceptions.Error):
            raise error
        if self._may_be_committed_in_part(cause):
            _raise_partial_commit(error, cause)

        commit = self._commit
        if commit is None and self._is_committing:
            raise error  # the work has ended the transaction itself, and may have committed
        if commit is None or not commit.has_succeeded:
            is_last = is_commit_of_work(cause, is_committing=self._is_committing)
            return self.pause_after(error, cause, last=is_last)

        error.add_detail("the work is committed; an event handler or another database has failed")
        raise error

    def _pause_after_driver_error(self, error: exceptions.Error) -> float:
        """Do the same for an error that SQLAlchemy has not seen."""
        # The error of another connection, or of an event handler, says nothing about this commit.
        if not self._has_lost_transaction or self._is_committing:
            raise error
        if any(bind.may_keep_writes for bind in self._other_binds):
            raise error
        is_last = is_commit_of_work(error, is_committing=False)
        return self.pause_after(error, error, last=is_last)

    def _has_written_elsewhere(self) -> bool:
        return any(bind.is_written for bind in self._other_binds)

    def _may_be_committed_in_part(self, cause: exceptions.Error) -> bool:
        """Return whether the work has written to another bind, and any bind may have committed."""
        if any(bind.may_keep_writes for bind in self._other_binds):
            return True

        has_committed = self._commit is not None and self._commit.has_succeeded
        is_in_doubt = isinstance(cause, exceptions.AmbiguousCommitError)
        return self._has_written_elsewhere() and (has_committed or is_in_doubt)


def _raise_partial_commit(error: exc.DBAPIError, cause: exceptions.Error) -> NoReturn:
    """Raise the error of work that neither a retry nor its token can complete."""
    text = (
        "the work has written to another database than the session's default bind, and may be "
        "committed in part; it is not retried, so check each database before you repeat it"
    )

    # A violated constraint keeps its class, and no caller takes it for a reason to retry.
    if cause.retry == "no" and not isinstance(cause, exceptions.OutcomeUnknownError):
        error.add_detail(text)
        raise error

    # An AmbiguousCommitError would tell the caller to repeat the call with its token.
    unknown = exceptions.OutcomeUnknownError(f"{text}: {cause}", address=cause.address)
    unknown.__cause__ = cause
    is_invalidated = error.connection_invalidated
    raise exc.OperationalError(
        None, None, unknown, connection_invalidated=is_invalidated
    ) from error


def _end_failed_commit(connection: Connection) -> None:
    """Roll back if a handler of the event `commit` has failed.

    SQLAlchemy then takes the transaction for ended, and rolls nothing back. The next attempt could
    continue it, and find its own token or repeat its writes.
    """
    is_usable = not connection.closed and not connection.invalidated
    if is_usable and not connection.in_transaction():
        with suppress(exceptions.Error, connection.dialect.loaded_dbapi.Error):
            connection.dialect.do_rollback(connection.connection)


def _enclose_work(connection: Connection, attempt: Attempt) -> None:
    """Keep this connection and those of nested calls from waiting for each other's lock."""
    if not isinstance(connection.dialect, BaseDialect):
        return

    def is_open() -> bool:
        return connection.in_transaction() and not connection.invalidated

    core = session_state(connection)
    attempt.enter_context(enclosing.refusing_own_lock(core))
    attempt.callback(enclosing.leave, enclosing.enter(core, is_open, connection.engine.pool))


def _level_of(session: Session) -> str:
    dialect = session.get_bind().dialect
    return dialect.read_level.consistency if isinstance(dialect, BaseDialect) else "leader"


def _check_pool(session: Session, mode: SessionMode) -> None:
    """Raise before the wait for a connection: all others may be waiting for the caller's lock."""
    holders = [one for one in enclosing.transactions() if one.core.holds_locks]
    if not holders or not locks_at_begin(mode):
        return

    # Other pools may return the caller's own connection.
    bind = session.get_bind()
    if isinstance(bind, Engine) and isinstance(bind.pool, QueuePool):
        for holder in holders:
            if holder.orm_pool is bind.pool:
                raise exc.OperationalError(None, None, enclosing.lock_error(holder))


def _opened(sessions: Sessions) -> AbstractContextManager[Session]:
    if isinstance(sessions, Session):
        return nullcontext(_unused(sessions))
    return _unused(sessions())


def _async_opened(sessions: AsyncSessions) -> AbstractAsyncContextManager[AsyncSession]:
    return _unused(sessions()) if callable(sessions) else nullcontext(_unused(sessions))


def _unused(session: T) -> T:
    """Refuse a session in a transaction, before the end of an attempt would roll that back."""
    own = getattr(session, "sync_session", session)
    if isinstance(own, Session) and own.in_transaction():
        text = (
            "A transaction is already begun on this Session, and run_transaction cannot repeat a "
            "part of it. Call the function itself, or end that transaction first."
        )
        raise exc.InvalidRequestError(text)
    return session
