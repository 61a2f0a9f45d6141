"""Session and transaction state of a connection, shared by the synchronous and asyncio classes."""

from __future__ import annotations

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Generator
from copy import copy
from typing import Any, Final, NoReturn

from dqlite import _native, exceptions
from dqlite._core.consistency import Consistency, ReadLevel, can_switch
from dqlite._core.cursor import Shape
from dqlite._core.functions import Callee, FunctionKind
from dqlite._core.options import Options, Types
from dqlite._core.session.parts import Failover, NearSession, Setup
from dqlite._exception_bridge import reclassify

RUN: Final = _native.Projection("result")
"""The result shape for statements whose rows are not used."""

UNSENT: Final = object()
"""The result of `SessionState.send` if the session could not take the statement."""


@contextlib.contextmanager
def applying_settings() -> Generator[None]:
    """Report the loss of a new session as a failed connect. Its settings store nothing."""
    try:
        yield
    except (exceptions.ConnectionLostError, exceptions.LeadershipLostError) as error:
        text = f"the connection to {error.address} was lost before its settings were applied"
        raise exceptions.ConnectionFailedError(text, address=error.address, stage="lost") from error


def refuse_released(*_args: object) -> NoReturn:
    """Raise InterfaceError: the connection was returned to its pool."""
    text = "connection was released to its pool"
    raise exceptions.InterfaceError(text)


class Projections:
    """The result shapes that a connection asks for."""

    def __init__(self, types: Types, *, escapes: bool = False) -> None:
        """Create the common shapes; `types` is the option of `connect`.

        With `escapes`, `shaped` and `streamed` keep text that is not UTF-8, for a ``text_factory``.
        """
        self._escapes = escapes
        self._types: Types = types
        self._first_cell = _native.Projection("value", types=types)
        self.all = _native.Projection("all", types=types)
        self.first = _native.Projection("first", types=types)
        self.result = _native.Projection("result", types=types)
        self._streamed: dict[Shape, _native.Projection] = {}
        self._shaped: dict[Shape, _native.Projection] = {"record": self.result}

    def shaped(self, row: Shape) -> _native.Projection:
        """Return the shape of a complete result with rows of type `row`."""
        if row not in self._shaped:
            self._shaped[row] = _native.Projection(
                "result", row, self._types, escapes=self._escapes
            )
        return self._shaped[row]

    def streamed(self, row: Shape) -> _native.Projection:
        """Return the shape of a streamed result with rows of type `row`."""
        if row not in self._streamed:
            self._streamed[row] = _native.Projection(
                "stream", row, self._types, escapes=self._escapes
            )
        return self._streamed[row]

    def cell(self, column: int) -> _native.Projection:
        """Return the shape of one cell of the first row."""
        if column == 0:
            return self._first_cell
        return _native.Projection("value", types=self._types, column=column)


_SAME_LEVEL: Final = contextlib.nullcontext()
_REPEATED: Final = "_is_repeated_by_commit"
"""A private attribute of an error, which survives a copy."""


class SessionState(ABC):
    """The base of `Executor`: the session, the transaction, and the parts with their own state.

    A transaction is *broken* if it can only be rolled back: its session is lost, or a statement in
    it failed or was cancelled.
    """

    def __init__(self, options: Options, callee: Callee | None = None) -> None:
        """Start without a session; nothing is sent."""
        self.options = options
        self.callee = callee or Callee()
        self.decider = _native.Decider(options.config)
        self.projections = Projections(options.types)
        self.session: _native.Connection | None = None
        self.session_number = 0
        self.near = NearSession(options.consistency)
        self.setup = Setup()
        self.failover = Failover()
        self.server_version: tuple[int, ...] | None = None
        """The SQLite version of the server, once this session has asked for it."""
        self.closed = False
        self._is_broken = False
        self.first_error: exceptions.Error | None = None
        """The error that has broken the transaction. A cancelled statement has none."""
        self.has_new_busy_timeout = False
        self._is_migrating = False
        self.has_failed_commit = False
        """Whether the last statement was a COMMIT whose failure has ended the transaction."""
        self.is_managed = False
        """Whether a framework has blocks of its own around the transactions."""
        self.statement_checks: list[Callable[[str], None]] = []
        """They get each statement once it has a session, and may refuse it."""

    @property
    def address(self) -> str | None:
        """The node of the current session."""
        session = self.session
        return None if session is None or session.closed else session.address

    @property
    def leader_session(self) -> _native.Connection | None:
        """The session with the leader, parked or not."""
        return self.near.parked if self.near.is_current else self.session

    def sessions(self) -> list[_native.Connection]:
        """Return the current session and the parked one, as far as they exist."""
        return [session for session in (self.session, self.near.parked) if session is not None]

    @property
    def timeout(self) -> float | None:
        """The timeout of a call that has none of its own."""
        if self._is_migrating and self.options.has_default_timeout:
            return None
        return self.options.timeout

    @property
    def broken(self) -> bool:
        """Whether the open transaction can only be rolled back.

        This includes a session that was lost between two statements: the next statement must not
        run on a new session, outside of the transaction.
        """
        return self._is_broken or (self._has_lost_transaction() and self.lost_begin is None)

    @property
    def lost_begin(self) -> str | None:
        """The BEGIN of a lost transaction in which nothing else has run. It can begin again."""
        session = self.session
        if session is None or self._is_broken or self.closed or not self._has_lost_transaction():
            return None
        if self.decider.lost_transaction == "reported":
            return None
        # A server without barriers confirms its leadership by a write, before the BEGIN.
        if self.options.consistency == "linearizable" and not session.has_barriers:
            return None
        return session.lost_begin

    def _has_lost_transaction(self) -> bool:
        session = self.session
        return (
            session is not None
            and session.closed
            and session.in_transaction
            and self.decider.lost_transaction != "ended"
        )

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open, according to the server's last response."""
        session = self.session
        if self._is_broken or self.near.is_moving:
            return True
        if session is None or not session.in_transaction:
            return False
        return not session.closed or self._has_lost_transaction()

    @property
    def holds_write_lock(self) -> bool:
        """Whether the open transaction holds the write lock."""
        session = self.session
        return session is not None and not session.closed and session.holds_write_lock

    @property
    def locks_rows(self) -> bool:
        """Whether the open transaction locks rows, and does not hold the write lock."""
        session = self.session
        return session is not None and not session.closed and session.locks_rows

    @property
    def holds_locks(self) -> bool:
        """Whether a transaction that wants to keep the write lock may wait for the open one."""
        return self.holds_write_lock or self.locks_rows

    @property
    def has_temporary_objects(self) -> bool:
        """Whether a new session would lack temporary objects or attached databases."""
        return self.session is not None and self.session.has_temporary_objects

    @property
    def must_list_objects(self) -> bool:
        """Whether there are temporary objects, and the server does not report when they end."""
        session = self.session
        return session is not None and not session.has_receipts and session.has_temporary_objects

    def adopt(self, session: _native.Connection) -> None:
        """Use a new session."""
        self.failover.note_replacement(self.session)
        self.decider.switch_sessions()
        self.session = session
        self.session_number += 1
        self.server_version = None
        self.first_error = None
        self.update_routing()

    def swap_sessions(self) -> None:
        """Park the current session, and go on with the other one."""
        self.decider.switch_sessions()
        self.session, self.near.parked = self.near.parked, self.session
        self.near.is_current = not self.near.is_current
        self.update_routing()

    def park_near(self) -> None:
        """Park the current session if it is the near one. It must have no transaction."""
        if self.near.is_current:
            self.swap_sessions()

    def update_routing(self) -> None:
        """Decide whether later statements need a route."""
        near, is_fresh = self.near, self.options.consistency == "fresh"
        near.is_routed = near.is_current or (is_fresh and not self.options.config.is_beside_leader)
        self.settings_changed()

    def begin_loan(self) -> None:
        """Spare a borrower what the last one has left, if the session ends before its first use."""
        self.decider.begin_loan(self.leader_session)

    def settings_changed(self) -> None:  # noqa: B027 - only tasks need it
        """Take note of a change outside a statement that can close the fast path of tasks."""

    def use_text_factory(self, factory: Callable[[bytes], Any]) -> None:
        """Keep text that is not UTF-8 in later results, unless `factory` is ``str``."""
        self.projections = Projections(self.options.types, escapes=factory is not str)

    def define(
        self, kind: FunctionKind, name: str, count: int, function: Callable[..., Any] | None
    ) -> None:
        """Define a function for this session and all later ones; None removes it."""
        if self.closed:
            self.check()
        if function is not None and self.session is not None and not self.session.closed:
            self.session.check_functions()
        self.callee.table.set(kind, name, count, function)

    @contextlib.contextmanager
    def at_level(self, level: Consistency) -> Generator[None]:
        """Run the statements of a block at this level. Neither level may be ``local``."""
        before = self.options.consistency
        self.set_consistency(level)
        try:
            yield
        finally:
            self.set_consistency(before)

    def set_consistency(self, level: Consistency) -> None:
        """Change the level of later statements."""
        self.options = self.options._replace(consistency=level)
        self.update_routing()

    def set_busy_timeout(self, seconds: float) -> None:
        """Change the wait for the write lock. The node is told before the next statement."""
        self.options = self.options._replace(
            busy_timeout=seconds, sends_busy_timeout=True, has_default_wait=False
        )
        self.has_new_busy_timeout = True

    def set_default_wait(self, seconds: float) -> None:
        """Change the wait for locks, unless the user has chosen a limit."""
        former, self.options = self.options, self.options.with_default_wait(seconds)
        if self.options.busy_timeout != former.busy_timeout:
            self.has_new_busy_timeout = True

    def set_migrating(self, *, migrating: bool) -> None:
        """Suspend the default timeout for a migration, whose time grows with the data."""
        self._is_migrating = migrating

    def check(self) -> None:
        """Raise if no statement may be sent."""
        if self.closed:
            text = "connection is closed"
            raise exceptions.ClosedError(text)
        if self.broken:
            raise self.must_roll_back() from self.first_error
        if self._is_lost() and not self.options.reconnect and not self.near.is_current:
            said = None if self.session is None else self.session.close_reason
            text = f"the session is lost and reconnect is off{f' ({said})' if said else ''}"
            raise exceptions.ConnectionFailedError(text, stage="closed")

    def commit_error(self) -> exceptions.OperationalError:
        """Return the error of a commit of the broken transaction: its first error, once more.

        The caller may never have seen that error, because a library has caught it. The result is
        always an OperationalError as well, which is the class that callers expect of a commit.
        """
        if self.first_error is None:
            return self.must_roll_back()

        error = reclassify(copy(self.first_error), exceptions.OperationalError)
        if isinstance(error, exceptions.AmbiguousCommitError):
            return error  # an earlier COMMIT was sent, and its outcome stays unknown

        error.message += " (this earlier error has rolled back the transaction)"
        vars(error)[_REPEATED] = True
        error.args = (error.message,)
        error.outcome, error.retry = self._advice_when_broken()
        return error

    def must_roll_back(self) -> exceptions.OperationalError:
        """Return the error of a statement in the broken transaction."""
        if (killed := self._kill_error()) is not None:
            return killed

        if self._is_lost():
            reason = "its session was lost"
        else:
            reason = "a statement in it failed or was cancelled"
        if self.session is not None and (said := self.session.close_reason):
            reason += f" ({said})"
        elif self.first_error is not None:
            # Libraries clean up after an error, and then raise this one instead of the first.
            reason += f" ({self.first_error.message})"

        text = f"the transaction must be rolled back: {reason}"
        outcome, retry = self._advice_when_broken()
        return exceptions.OperationalError(text, outcome=outcome, retry=retry)

    def _advice_when_broken(self) -> tuple[exceptions.Outcome, exceptions.Retry]:
        """Return the outcome and the advice of each later call in the broken transaction.

        If the first error allows no retry, then neither do the later ones. Otherwise a function
        that catches a violated constraint would run again, with its effects outside the database.
        """
        first = self.first_error
        is_final = first is not None and first.retry == "no" and not self._is_lost()
        if is_final or self._kill_error() is not None:
            return exceptions.Outcome.REFUSED, "no"
        return exceptions.Outcome.NOT_SENT, "transaction"

    def _kill_error(self) -> exceptions.SessionKilledError | None:
        """Return the error of a broken transaction, if an administrator has ended it."""
        return self.session.kill_error() if self.session is not None and self.broken else None

    def _is_lost(self) -> bool:
        return self.session is not None and self.session.closed

    def check_end(self, sql: str) -> None:
        """Raise if a failed COMMIT is repeated: a loop that retries it must not see a success."""
        if self.has_failed_commit and sql == "COMMIT":
            text = "the failed commit has ended the transaction, and cannot be repeated"
            raise exceptions.OperationalError(text, outcome="not_sent", retry="no")
        if self.has_failed_commit:
            self.has_failed_commit = False
            self.mark(broken=False)

    def forget_lost_session(self) -> None:
        """Let the next session inherit nothing, as that of a new connection."""
        self.decider.take_lost_objects()
        if self._is_lost():
            self.park_near()
        if self.session is not None and self.session.closed:
            self.session.terminate()
            self.session = None
        self.settings_changed()

    def usable(self) -> bool:
        """Return whether the session can run a statement immediately."""
        session = self.session
        return session is not None and not (
            session.closed
            or self._is_broken
            or self.has_new_busy_timeout
            or self.has_failed_commit
            or self.decider.has_lost_objects
        )

    def abandoned(self, sql: str) -> None:
        """Handle a statement that was sent and whose answer is no longer awaited."""
        if self.session is None:
            return
        if _native.statement_kind(sql) in {"begin", "commit", "rollback"}:
            self.has_failed_commit = _native.statement_verb(sql) == "commit"
            self.terminate()  # the server may hold the write lock for it
        elif self.in_transaction:
            self.mark(broken=True)

    def terminate(self) -> None:
        """Close the sessions; an open transaction is rolled back by that."""
        for session in self.sessions():
            session.terminate()
        if self.session is not None:
            self.decider.end_transaction()

    def abort_transaction(self) -> None:
        """End the transaction without a wait, also in the middle of another task's call."""
        self.near.is_moving = False
        self.terminate()

    def close(self) -> None:
        """Close the session and refuse further use; idempotent."""
        self.closed = True

        # Unlike `terminate`, this leaves an open transaction broken. A pool may close a borrowed
        # connection, and the borrower's commit must then fail instead of finding nothing to do.
        for session in self.sessions():
            session.terminate()

    def mark(self, *, broken: bool) -> None:
        """Set whether the open transaction can only be rolled back."""
        self._is_broken = broken
        if not broken:
            self.first_error = None
        session = self.session
        if not broken and session is not None and session.closed:
            self.decider.end_transaction()

    def note(self, error: exceptions.Error, sql: str) -> None:
        """Update the state after an error of a statement."""
        self.callee.add_cause(error)
        if isinstance(error, exceptions.StatementTimeoutError):
            self.abandoned(sql)
            self.keep_if_first(error)
        elif self.session is not None:
            self.judge(self.session, error)

    def replace_pragma(self, error: exceptions.Error, sql: str) -> str | None:
        """Return the statement to run instead of a refused PRAGMA, or None; see `pragmas`."""
        if error.sqlite_errorname != "SQLITE_AUTH" or _native.statement_verb(sql) != "pragma":
            return None
        from dqlite._sql import pragmas  # noqa: PLC0415 - rarely needed

        replacement = pragmas.replace(sql, self.options.busy_timeout)
        if replacement is None:
            error.message = pragmas.explain(sql, error.raw_message)
            return None
        if replacement.busy_timeout is not None:
            self.set_busy_timeout(replacement.busy_timeout)
        return replacement.sql

    def judge(self, session: _native.Connection, error: exceptions.Error) -> None:
        """Update the state after an error of a session."""
        self.report_lost_leader()
        if session.in_transaction and session.doubtful and not session.closed:
            self.mark(broken=True)
        # The statements of other tasks only see that the session was closed.
        if self._kill_error() is not None:
            error.retry = "no"
        self.keep_if_first(error)

    def report_lost_leader(self) -> None:
        """Tell the pool if the current session was with the leader, and has ended."""
        session = self.session
        if session is None or self.failover.on_leader_lost is None or self.near.is_current:
            return
        if session.closed:
            self.failover.on_leader_lost(session.address)

    def keep_if_first(self, error: exceptions.Error) -> None:
        """Keep the error that has broken the transaction, for `commit_error`."""
        was_sent = error.outcome is not exceptions.Outcome.NOT_SENT
        is_cause = was_sent or isinstance(error, exceptions.StatementTimeoutError)
        if is_cause and self.broken and self.first_error is None:
            # A copy has no traceback, whose frames would keep the connection from being collected.
            self.first_error = copy(error)

    # What the subclasses for threads and for tasks supply or extend.

    @abstractmethod
    async def sleep(self, seconds: float) -> None:
        """Wait before a retry."""

    @abstractmethod
    async def dial(self, config: _native.Config, seconds: float) -> _native.Connection:
        """Find the node for this configuration, and open the database."""

    @abstractmethod
    async def send(
        self,
        session: _native.Connection,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
        *,
        barrier: bool = False,
    ) -> Any:
        """Send a statement once; return its result or `UNSENT`."""

    @abstractmethod
    def is_inside_transaction_block(self) -> bool:
        """Return whether the caller is inside a transaction block."""

    async def drain(  # noqa: B027
        self, session: _native.Connection, deadline: float | None
    ) -> None:
        """Wait until the responses to abandoned statements have arrived, unless `send` does."""

    def check_interrupt(self, error: exceptions.Error) -> None:  # noqa: B027
        """Raise if an interrupt forbids a retry after `error`."""

    def guest(self) -> SessionState:
        """Return an executor for `on_connect`."""
        return type(self)(self.options.for_guest(), self.callee)

    def run_statement_checks(self, sql: str) -> None:
        """Let each of `statement_checks` refuse a statement."""
        # Another caller of a shared connection may add or remove its check meanwhile.
        for check in tuple(self.statement_checks):
            check(sql)


def is_repeated_by_commit(error: exceptions.Error) -> bool:
    """Return whether `SessionState.commit_error` has made this error from an earlier one."""
    return _REPEATED in vars(error)


def confirming(
    state: SessionState, level: ReadLevel | None
) -> contextlib.AbstractContextManager[None]:
    """Return the block in which an ORM runs a statement of this level on its own connection."""
    if level is None or not can_switch(state.options.consistency, level.consistency):
        return _SAME_LEVEL
    return state.at_level(level.consistency)
