"""Runs the statements of a synchronous connection: locking, retries, transactions, interrupts."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager
from functools import partial
from threading import get_ident
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from dqlite import _native, exceptions
from dqlite._backup.database_files import fetch, fetch_to
from dqlite._blocking.connection_lock import ConnectionLock
from dqlite._connect_options import Options, Timeout, seconds_left
from dqlite._core import consistency
from dqlite._core.session_state import (
    NO_FOREIGN_KEYS,
    SET_UP_TRIES,
    TRANSACTION_TEST,
    SessionState,
    applying_settings,
    may_have_rolled_back,
)
from dqlite._core.transaction_control import TransactionControl, check_readonly
from dqlite._query_log import Logger, QueryTimer, shown_text
from dqlite._sql.text import classify

if TYPE_CHECKING:
    from pathlib import Path

RUN: Final = _native.Projection("result")
"""The result shape for statements whose rows are not used."""


_SLICE_S: Final = 0.02
"""The longest sleep between two checks for an interrupt."""


class Call:
    """A call that consists of several statements; an interrupt ends it as a whole."""

    def __init__(self, before: int) -> None:
        """Start after `before` interrupts."""
        self.before = before
        self.is_over = False
        self.deadline: float | None = None
        """The latest end of all statements of the call."""


class Executor:
    """Runs one statement at a time on one session at a time."""

    def __init__(self, checked: Options, control: TransactionControl | None = None) -> None:
        """Start without a session; nothing is sent."""
        self._state = SessionState(checked)
        self._connection_lock = ConnectionLock(checked.name)
        self._control = TransactionControl() if control is None else control
        self._trace: Callable[[str], object] | None = None
        self._loggers: list[Logger] = []
        self._interrupts = self._interrupts_sent = self._interrupts_before = 0
        self._cleared_interrupts = -1
        self._calls: dict[int, Call] = {}
        self.statements = 0
        """The number of statements so far. For cursors."""
        self.readonly = 0
        """The number of read-only blocks around the running code. For transactions."""
        self.on_connect: Callable[[Any], object] | None = None

    def perform(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        timeout: Timeout = ...,
        *,
        begins: bool = True,
    ) -> Any:
        """Run one statement and return its result in the shape of `projection`."""
        seconds = self._seconds(timeout)
        deadline = None if seconds is None else monotonic() + seconds
        begun = monotonic() if self._loggers else 0.0
        taken = self._connection_lock.take(seconds)
        begin = None
        try:
            self._start_statement()
            self.statements += 1
            if self.readonly:
                check_readonly(*classify(sql))
            manual = begins and self._control.manual
            if manual and (begin := self._implicit_begin(sql)) is not None:
                self._trace_statement(begin)
                self._attempt(RUN, begin, (), deadline)
            if self._trace is not None:
                self._trace(shown_text(sql, args))
            if begun:
                watch = QueryTimer(sql, args, begun)
                return self._perform_logged(watch, projection, sql, args, deadline)
            return self._attempt(projection, sql, args, deadline)
        except exceptions.StatementTimeoutError:
            self._mark_interrupted()
            raise
        except exceptions.OperationalError as error:
            if begin is not None and self._control.withdraws_begin(error):
                self._withdraw_begin(deadline)
            raise
        finally:
            if taken:
                self._connection_lock.give()

    def _withdraw_begin(self, deadline: float | None) -> None:
        if self._state.in_transaction:
            self._trace_statement("ROLLBACK")
            self._attempt(RUN, "ROLLBACK", (), deadline)

    def perform_many(
        self, projection: _native.Projection, sql: str, sets: Iterable[Any], timeout: Timeout
    ) -> Any:
        """Run one statement with each set of parameters, without waiting in between.

        The caller must have begun a transaction.
        """
        seconds = self._seconds(timeout)
        deadline = None if seconds is None else monotonic() + seconds
        with self._connection_lock.turn(seconds):
            self._start_statement()
            self.statements += 1
            if self.readonly:
                check_readonly(*classify(sql))
            self._trace_statement(sql)
            state, session = self._state, self._ready(deadline)
            left = seconds_left(deadline, monotonic())
            if self._is_interrupted():
                raise self._interrupted_error()
            try:
                return session.run_many(projection, sql, sets, left)
            except exceptions.StatementTimeoutError:
                self._mark_interrupted()
                state.abandoned(sql)
                raise
            except exceptions.Error:
                state.judge(session)
                raise
            except BaseException:
                if session.draining:
                    state.abandoned(sql)
                raise

    def read_on(self, session: _native.Connection, stream: _native.Stream) -> None:
        """Wait until a stream has more rows or ends. For cursors."""
        with self._connection_lock.turn(self._seconds(...)):
            self._read_on(session, stream)

    def reader(self, session: _native.Connection, stream: _native.Stream) -> Callable[[], None]:
        """Return `read_on` for use by other threads, also while this thread is inside a block."""
        read = self._read_on if self._connection_lock.is_inside() else self.read_on
        return partial(read, session, stream)

    def _read_on(self, session: _native.Connection, stream: _native.Stream) -> None:
        self._start_statement()
        if self._is_interrupted():
            raise self._interrupted_error()
        try:
            session.wait_more(stream, self._seconds(...))
        except exceptions.Error:
            self._mark_interrupted()
            self._state.judge(session)
            raise

    def open(self) -> None:
        """Find the leader and open the database, unless there is a session."""
        with self._connection_lock.turn(None):
            self._start_statement()
            self._ready(None)

    def interrupt(self) -> None:
        """End the call that is running in another thread; nothing happens if there is none.

        This also ends calls of several statements, such as `executemany`, `executescript`,
        `bulk_load` and `run_transaction`, but not a `transaction` block. The call raises
        StatementTimeoutError with the text "interrupted", the code of SQLITE_INTERRUPT, and the
        same outcome as after a timeout. Our nodes also stop the statement; other servers finish it
        first. The connection stays usable; an open transaction can only be rolled back.
        """
        self._interrupts += 1
        if self._state.session is not None:
            self._state.session.interrupt()
        self._interrupts_sent += 1

    @contextmanager
    def one_call(self, deadline: float | None = None) -> Generator[Call]:
        """Treat the statements of this thread as one call, which an interrupt ends as a whole.

        All of them end at `deadline`, if that is given.
        """
        me = get_ident()
        inside = self._calls.get(me)
        call = self._calls[me] = inside or Call(self._interrupts)
        outer = call.deadline
        if deadline is not None:
            call.deadline = deadline if outer is None else min(deadline, outer)
        try:
            yield call
        finally:
            call.deadline = outer
            if inside is None:
                del self._calls[me]

    def pause(self, seconds: float, call: Call | None = None) -> None:
        """Sleep, but return early if the call is interrupted."""
        until = monotonic() + seconds
        while (left := until - monotonic()) > 0:
            if self._interrupts != (self._interrupts_before if call is None else call.before):
                return
            time.sleep(min(left, _SLICE_S))

    def _start_statement(self) -> None:
        """Start a statement, and discard interrupts that came before its call.

        `interrupt` counts, then notifies the session, then counts again. If the counts have changed
        since the last statement, the session may still hold an old interrupt, which is cleared
        here.
        """
        call = self._calls.get(get_ident()) if self._calls else None
        asked = self._interrupts + self._interrupts_sent
        self._interrupts_before = self._interrupts if call is None else call.before
        if asked != self._cleared_interrupts and not self._is_interrupted():
            self._cleared_interrupts = asked
            if self._state.session is not None:
                self._state.session.forgive()

    def _is_interrupted(self) -> bool:
        """Return whether the running call was interrupted. For checks between its statements."""
        return self._interrupts != self._interrupts_before

    def _check_interrupt(self, session: _native.Connection, sql: str) -> None:
        """Raise if `sql` must not be sent after an interrupt; a ROLLBACK still may."""
        if _native.statement_kind(sql) != "rollback":
            raise self._interrupted_error()
        session.forgive()

    def _mark_interrupted(self) -> None:
        """Mark interrupted calls as ended, so that their clean-up statements can run."""
        for call in list(self._calls.values()):
            if call.before != self._interrupts:
                call.before, call.is_over = self._interrupts, True

    def _interrupted_error(self) -> exceptions.StatementTimeoutError:
        """Return the error of a call that ends before its next statement is sent."""
        self._mark_interrupted()
        if self._state.in_transaction:
            self._state.mark(broken=True)
        here = exceptions.StatementTimeoutError(
            address=self._state.address, outcome="not_sent", retry="no"
        )
        return interrupted(here)

    def dump_files(self) -> dict[str, bytes]:
        """Fetch the database file and its WAL from the leader, into memory."""
        return fetch(*self._source())

    def dump_to(self, directory: Path) -> None:
        """Write the database file and its WAL to a directory. For copies."""
        fetch_to(*self._source(), directory)

    def _source(self) -> tuple[_native.Config, float, str]:
        config = self._state.options.config
        seconds = self._seconds(...)
        return config, config.connect_timeout if seconds is None else seconds, config.database

    def enter_block(self, timeout: Timeout) -> object | None:
        """Lock out other threads; returns None inside a block of this thread. For transactions."""
        return self._connection_lock.enter_block(self._seconds(timeout))

    def leave_block(self) -> None:
        """Let other threads in again. For transactions."""
        self._connection_lock.leave_block()

    def _trace_statement(self, sql: str) -> None:
        if self._trace is not None:
            self._trace(sql)

    def _implicit_begin(self, sql: str) -> str | None:
        """Return the implicit BEGIN that must precede `sql`, or None."""
        return self._control.implicit_begin(sql, in_transaction=self._state.in_transaction)

    def _end(self, sql: str) -> None:
        """Run a statement that begins or ends a transaction."""
        self.perform(RUN, sql, ())

    def _seconds(self, timeout: Timeout) -> float | None:
        """Return the timeout of a statement, which ends at the latest with its call."""
        seconds = self._state.options.timeout if timeout is ... else timeout
        call = self._calls.get(get_ident()) if self._calls else None
        if call is None or call.deadline is None:
            return seconds
        left = max(call.deadline - monotonic(), 0.0)
        return left if seconds is None else min(seconds, left)

    def _attempt(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
    ) -> Any:
        state, attempts = self._state, None
        while True:
            try:
                return self._once(projection, sql, args, deadline)
            except exceptions.Error as error:
                replaced = state.replace_pragma(error, sql)
                if replaced is not None:
                    sql, args = replaced, ()
                    continue
                session = state.session
                if session is not None and may_have_rolled_back(session, error):
                    self._settle(session, deadline)
                attempts, pause = state.failed(error, sql, attempts)
                if deadline is not None and monotonic() + pause >= deadline:
                    raise
                self.pause(pause)
                if self._is_interrupted():
                    raise interrupted(error) from error
            except BaseException:  # Ctrl-C: the statement may have been sent
                if state.session is not None and state.session.draining:
                    state.abandoned(sql)
                raise

    def _once(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
    ) -> Any:
        state = self._state
        session = state.session
        if session is None or session.closed or state.broken:
            if state.broken and _native.statement_kind(sql) == "rollback":
                return self._roll_back(deadline)
            session = self._ready(deadline)
        if self._is_interrupted():
            self._check_interrupt(session, sql)
        confirmation = consistency.confirmation(state.options.consistency, session, sql)
        if confirmation == "fence":
            consistency.write_fence(session, seconds_left(deadline, monotonic()))
        left = seconds_left(deadline, monotonic())
        return session.run(projection, sql, args, left, barrier=confirmation == "barrier")

    def _perform_logged(
        self,
        watch: QueryTimer,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
    ) -> Any:
        try:
            answer = self._attempt(projection, sql, args, deadline)
        except exceptions.Error as error:
            watch.over(self._loggers, self._state.address, error=error)
            raise
        watch.over(self._loggers, self._state.address, answer)
        return answer

    def _settle(self, session: _native.Connection, deadline: float | None) -> None:
        """Check whether a constraint error has ended the transaction.

        A block around the statement can then only roll back.
        """
        try:
            for question in TRANSACTION_TEST:
                session.run(RUN, question, (), seconds_left(deadline, monotonic()))
        except exceptions.StatementTimeoutError:
            self._state.abandoned(TRANSACTION_TEST[0])
        except exceptions.Error:
            return  # the transaction is open, or the session is lost
        except BaseException:
            self._state.abandoned(TRANSACTION_TEST[0])
            raise
        if self._connection_lock.is_inside():
            self._state.mark(broken=True)

    def break_transaction(self) -> None:
        """Allow only a rollback in the open block, as the server has ended its transaction."""
        self._state.mark(broken=True)

    def _ready(self, deadline: float | None) -> _native.Connection:
        """Return a session that can run a statement, or raise."""
        state = self._state
        state.check()
        session = state.session
        if session is None or session.closed:
            session = self._new_session(deadline)
            state.adopt(session)
        return session

    def _new_session(self, deadline: float | None, tries: int = SET_UP_TRIES) -> _native.Connection:
        """Open a session with the leader, and set it up."""
        options = self._state.options
        seconds = options.config.connect_timeout
        if deadline is not None:
            seconds = min(seconds, max(deadline - monotonic(), 0.0))
        session = _native.dial(options.config, seconds, self._is_interrupted)
        try:
            set_up(session, options, seconds)
            if self.on_connect is not None:
                self._call_on_connect(session, self.on_connect)
        except exceptions.ConnectionFailedError as error:
            if tries == 1 or not error.retryable:
                raise
            return self._new_session(deadline, tries - 1)
        return session

    def _call_on_connect(self, session: _native.Connection, greet: Callable[[Any], object]) -> None:
        """Call `on_connect` with a temporary connection that uses the new session."""
        guest = type(self)(self._state.options._replace(reconnect=False))
        state = guest._state  # noqa: SLF001 - its own class
        state.adopt(session)
        try:
            greet(guest)
        except BaseException:
            session.terminate()
            raise
        finally:
            state.session, state.closed = None, True

    def _roll_back(self, deadline: float | None) -> None:
        """End a broken transaction."""
        state = self._state
        state.mark(broken=False)
        session = state.session
        if session is None or session.closed:
            return
        session.forgive()
        try:
            session.run(RUN, "ROLLBACK", (), seconds_left(deadline, monotonic()))
        except exceptions.OperationalError:
            if session.in_transaction:
                state.terminate()  # this rolls back, too


def set_up(session: _native.Connection, options: Options, seconds: float) -> None:
    """Apply the options that concern a new session."""
    if options.disables_foreign_keys:
        with applying_settings():
            session.run(RUN, NO_FOREIGN_KEYS, (), seconds)


def interrupted(error: exceptions.Error) -> exceptions.StatementTimeoutError:
    """Return the error of a call that was interrupted before it could retry after `error`."""
    from dqlite import codes  # noqa: PLC0415 - rarely needed, and slow to import

    code, text = codes.SQLITE_INTERRUPT, "interrupted"
    return exceptions.StatementTimeoutError(
        text,
        code,
        sqlite_errorname=codes.name_of(code),
        address=error.address,
        outcome=error.outcome,
        retry=error.retry,
    )
