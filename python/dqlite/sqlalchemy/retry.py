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
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar, cast

from sqlalchemy import Connection, event, exc
from sqlalchemy.orm import Session, SessionTransaction

from dqlite import exceptions
from dqlite._blocking.executor import finish
from dqlite._core.transaction_control import SessionMode, begin_statement
from dqlite._core.transaction_retry import UNSET, TokenUsed, TransactionAttempts
from dqlite.sqlalchemy._connection import session_state
from dqlite.sqlalchemy._errors import commit_error
from dqlite.sqlalchemy._foreign_keys import fetch
from dqlite.sqlalchemy._transactions import begins_at_write
from dqlite.sqlalchemy._watched_commit import WatchedCommit, watching
from dqlite.sqlalchemy.base import check_session_mode

if TYPE_CHECKING:  # it needs greenlet, which SQLAlchemy 2.1 does not install by itself
    from sqlalchemy.ext.asyncio import AsyncSession

__all__ = ["run_async_transaction", "run_transaction"]

T = TypeVar("T")

_MAX_TOKEN_CHECKS: Final = 3
"""The first check after a failover can still reach the former leader."""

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
    `if_applied`, by default an AlreadyAppliedError.

    The session usually sees an ordinary commit if the token proves it. In a long outage, or if the
    connection has temporary objects, the session rolls back, and the next attempt finds the token.
    The returned objects are expired then, and ``after_commit`` does not fire. A token does not tell
    who has stored it. So if another call uses it while this one is in doubt, both return.
    After an AmbiguousCommitError, repeat the call with ``mode="immediate"``.

    **Write to one database only.** The mode and the token apply to the session's default bind, and
    no retry follows its commit. Writes to another bind can repeat, or be lost after that commit.

    With a `sessionmaker`, each attempt has its own session, which is closed afterwards. Set
    ``expire_on_commit=False`` to use returned objects after that. A ``Connection`` to which the
    session is bound keeps the mode of the last attempt, as its ``dqlite_session_mode``.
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
                    with watching(state.prepare_commit(session)):
                        session.commit()
                except BaseException:
                    state.roll_back(session)
                    raise
        except TokenUsed:
            return cast("T", state.result_of_used_token(result))
        except (exc.DBAPIError, exc.PendingRollbackError) as error:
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
            async with _async_opened(sessions) as session:
                try:
                    await session.run_sync(state.begin, mode)
                    result = await work(session, *args)
                    await session.flush()
                    with watching(await session.run_sync(state.prepare_commit)):
                        await session.commit()
                except BaseException:
                    await session.run_sync(state.roll_back)
                    raise
        except TokenUsed:
            return cast("T", state.result_of_used_token(result))
        except (exc.DBAPIError, exc.PendingRollbackError) as error:
            if state.has_only_lost_another_bind():
                return cast("T", result)
            pause = state.pause_or_raise(error)
        else:
            return cast("T", result)
        await asyncio.sleep(pause)


class _Attempts(TransactionAttempts):
    """The attempts of one unit of work."""

    _is_committing = False
    _commit: WatchedCommit | None = None
    _committing: SessionTransaction | None = None
    """The transaction of that commit, until it has ended without a rollback."""
    _connection: Connection | None = None
    """The connection of the latest attempt."""
    _with_token: SessionTransaction | None = None
    """The transaction that has the token, until it commits."""

    def begin(self, session: Session, mode: SessionMode) -> None:
        """Begin a transaction and store the token in it; TokenUsed if it is stored already."""
        self._is_committing, self._commit, self._committing = False, None, None
        transaction, mode = session.begin(), self.mode(check_session_mode(mode))
        connection = session.connection(execution_options={"dqlite_session_mode": mode})
        self._connection = connection

        # In autocommit mode, the token would commit alone, and a retry would repeat statements.
        driver: Any = connection.connection.dbapi_connection
        if not driver.in_transaction and not begins_at_write(driver):
            has_own_begin = mode not in {"auto", "read_only"}
            connection.exec_driver_sql(begin_statement(mode if has_own_begin else "deferred"))

        if self.has_token:
            self._store_token_by(connection.exec_driver_sql)
            self._with_token = transaction
            event.listen(connection, "commit", self._note_commit, once=True)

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
            if self._with_token is not None and not session_state(connection).temporary_objects:
                self._commit.check = self._is_token_stored

        self._is_committing = True
        return self._commit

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

        # If a handler of the event `commit` fails, SQLAlchemy takes the transaction for ended, and
        # rolls nothing back. The next attempt could continue it, and find its own token. This must
        # come first, because the session's rollback returns the connection to the pool.
        connection = self._connection
        if self._is_committing and connection is not None and not connection.in_transaction():
            is_usable = not connection.closed and not connection.invalidated
            if is_usable:
                with suppress(exceptions.Error):
                    connection.dialect.do_rollback(connection.connection)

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
        return is_proven and self._committing is not None

    def pause_or_raise(self, error: exc.DBAPIError | exc.PendingRollbackError) -> float:
        """Return the pause before the next attempt; raise the error if there must be none."""
        if not isinstance(error, exc.DBAPIError):
            # The work has caught an error and gone on. That error decides about a retry.
            first = None if self._connection is None else commit_error(self._connection)
            if first is None:
                raise error
            error = first

        if not isinstance(error.orig, exceptions.Error):
            raise error

        commit = self._commit
        if commit is None and self._is_committing:
            raise error  # the work has ended the transaction itself, and may have committed
        if commit is None or not commit.has_succeeded:
            return self.pause_after(error, error.orig)

        error.add_detail("the work is committed; an event handler or another database has failed")
        raise error


def _opened(sessions: Sessions) -> AbstractContextManager[Session]:
    return nullcontext(sessions) if isinstance(sessions, Session) else sessions()


def _async_opened(sessions: AsyncSessions) -> AbstractAsyncContextManager[AsyncSession]:
    return sessions() if callable(sessions) else nullcontext(sessions)
