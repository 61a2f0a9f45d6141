"""The executor of a synchronous connection: it blocks the thread, and knows interrupts."""

from __future__ import annotations

import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterable
from contextlib import AbstractContextManager, contextmanager
from time import monotonic
from typing import Any, Final, TypeVar

from dqlite import _native, exceptions
from dqlite._blocking.callback_savepoints import CallbackSavepoints
from dqlite._blocking.connection_lock import ConnectionLock, refuse_nested_call
from dqlite._core import enclosing
from dqlite._core.executor import DELAYED_COMMITS, RUN, Allowed, Executor
from dqlite._core.functions import Callee
from dqlite._core.options import Options, Timeout, seconds_left
from dqlite._core.query_log import QueryTimer
from dqlite._core.session import attempts, near_reads
from dqlite._core.transaction import all_or_nothing
from dqlite._core.transaction_control import TransactionControl
from dqlite._exception_bridge import reclassify
from dqlite._sql.parameters import is_repeatable

T = TypeVar("T")

_SLICE_S: Final = 0.02
"""The longest sleep between two checks for an interrupt."""


def finish(work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine of `dqlite._core` to its end. With a `BlockingExecutor` it never suspends."""
    try:
        work.send(None)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    except RuntimeError as error:
        # Python wraps a StopIteration of the caller's function when it leaves a coroutine.
        if isinstance(error.__cause__, StopIteration) and str(error).startswith("coroutine raised"):
            raise error.__cause__ from None
        raise
    text = "a synchronous call has waited for an event loop"
    raise RuntimeError(text)


def _is_from_python(error: BaseException) -> bool:
    """Return whether Python code has raised an error that was caught around a native call."""
    return error.__traceback__ is not None and error.__traceback__.tb_next is not None


def _interrupted_by(error: exceptions.Error, sql: str) -> exceptions.Error:
    """Return the error of a statement whose wait has ended with the error of a signal handler.

    The handler's error describes the handler's call. If it says "not sent", or allows a retry, the
    interrupted write could be applied twice.
    """
    text = f"interrupted by an error in a signal handler: {error}"
    code = _native.code_names()["SQLITE_INTERRUPT"]
    own: exceptions.Error = exceptions.StatementTimeoutError(
        text, code, outcome="unknown", retry="no"
    )
    if _native.statement_verb(sql) == "commit":
        own = reclassify(own, exceptions.AmbiguousCommitError)
    own.__cause__ = error
    return own


class Call:
    """A call that consists of several statements; an interrupt ends it as a whole."""

    def __init__(self, before: int) -> None:
        """Start after `before` interrupts."""
        self.before = before
        self.is_over = False
        self.deadline: float | None = None
        """The latest end of all statements of the call."""
        self.allowed: Allowed = "everything"
        self.savepoints: CallbackSavepoints | None = None
        """Those of the running callback, if it must leave the transaction alone."""


class BlockingExecutor(Executor):
    """Waits in the calling thread, without the GIL."""

    def __init__(self, options: Options, callee: Callee | None = None) -> None:
        """Start without a session; nothing is sent."""
        super().__init__(options, callee)
        self.lock = ConnectionLock(options.name, self.callee)
        self.statements = 0
        """The number of statements so far."""
        self.writes: int | None = None
        """The number of statements other than reads. None until a blob needs the count."""
        self.on_write: Callable[[str], None] | None = None
        """Is told of each statement other than a read, before it is sent."""
        self.awaited: _native.Stream | None = None
        """The result for whose next rows a reader waits."""
        self._interrupts = self._interrupts_sent = self._interrupts_before = 0
        self._cleared_interrupts = -1
        self._calls: dict[int, Call] = {}

    def run(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        timeout: Timeout,
        control: TransactionControl | None,
    ) -> Any:
        """Do what `perform` does. If nothing watches the statement, send it without a coroutine."""
        # The steps of a call use `perform`, so this statement would come between them.
        if self.lock.has_call or self._calls:
            self.check_outside_call(sql)
            if self._savepoints() is not None:
                return finish(self.perform(projection, sql, args, timeout, control))

        if DELAYED_COMMITS or self._announce is not None:
            return finish(self.perform(projection, sql, args, timeout, control))

        seconds, lock, begun = self.seconds(timeout), self.lock, monotonic()
        deadline = None if seconds is None else begun + seconds
        before = lock.share()
        try:
            taken = lock.take(seconds)
            self.start_statement()
            self._follow_transaction()
            if self.can_send_at_once(calls_loggers=True) and (
                control is None or not control.manual or not self._concerns(control, sql)
            ):
                send = self._run_logged if self.loggers else self._run_directly
                answer = send(projection, sql, args, deadline, begun)
                self._follow_transaction(sql)
            else:
                steps = self._run_steps(projection, sql, args, deadline, control, begun=begun)
                answer = finish(steps)
            if taken:
                lock.give()
        except BaseException:
            try:
                lock.restore(threading.get_ident(), before)
            finally:  # as `guard` does, which would slow down each statement
                lock.restore(threading.get_ident(), before)
            raise
        return answer

    def _concerns(self, control: TransactionControl, sql: str) -> bool:
        """Return whether `control` adds a BEGIN to a statement, or may delay the statement."""
        in_transaction = self.in_transaction
        if control.implicit_begin(sql, in_transaction=in_transaction) is not None:
            return True
        return in_transaction and control.is_read_committed and sql.startswith("SAVEPOINT")

    async def perform_for_block(self, sql: str, timeout: Timeout) -> None:
        """Take the fast path, unless the block may be a step of a call, which `run` refuses."""
        if self.lock.has_call or self._calls:
            await self.perform(RUN, sql, (), timeout)
        else:
            self.run(RUN, sql, (), timeout, None)

    def _run_logged(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
        begun: float,
    ) -> Any:
        timer = QueryTimer(sql, args, begun)
        try:
            answer = self._run_directly(projection, sql, args, deadline, begun)
        except exceptions.Error as error:
            self._log(timer, None, error)
            raise
        self._log(timer, answer, None)
        return answer

    def _run_directly(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
        begun: float,
    ) -> Any:
        session, near = self.session, self.near
        if (
            session is None
            or self._interrupts != self._interrupts_before
            or (near.is_current and not self.decider.stays_near(sql, session, near.parked))
            or (self.belongs_to_thread and session.needs_write_lock(sql))
        ):
            return finish(attempts.attempt(self, projection, sql, args, deadline))

        if self.writes is not None or self.on_write is not None:
            self._note_write(sql)
        try:
            return session.run(projection, sql, args, seconds_left(deadline))
        except exceptions.Error as error:
            own = _interrupted_by(error, sql) if _is_from_python(error) else error
            return finish(attempts.attempt(self, projection, sql, args, deadline, (own, begun)))
        except BaseException:
            self._after_signal(session, sql)
            raise

    def run_many(
        self,
        projection: _native.Projection,
        sql: str,
        sets: Iterable[Any],
        timeout: Timeout,
        control: TransactionControl | None,
    ) -> Any:
        """Run one statement with each set of parameters; all take effect or none."""
        # This precedes the lock, because `__iter__` may query this connection.
        remaining = sets if is_repeatable(sets) else iter(sets)

        def send() -> Awaitable[Any]:
            return self.perform_sets(projection, sql, remaining, self.seconds(timeout))

        with self.one_call():
            return finish(all_or_nothing(self, sql, send, timeout, control, sets=remaining))

    def forget_borrower(self) -> None:
        """Forget the borrower, even if it is still inside a transaction block."""
        super().forget_borrower()
        self.lock = ConnectionLock(self.options.name, self.callee)
        self.readonly, self._calls = 0, {}

    def seconds(self, timeout: Timeout) -> float | None:
        """Return the timeout of a statement, which ends at the latest with its call."""
        seconds = self.timeout if timeout is ... else timeout
        call = self._calls.get(threading.get_ident()) if self._calls else None
        if call is None or call.deadline is None:
            return seconds
        left = max(call.deadline - monotonic(), 0.0)
        return left if seconds is None else min(seconds, left)

    @contextmanager
    def limited(self, deadline: float | None = None) -> Generator[Call]:
        """Treat the statements of this thread as one call, which an interrupt ends as a whole.

        All of them end at `deadline`, if that is given.
        """
        me, calls = threading.get_ident(), self._calls
        inside = calls.get(me)
        call = calls[me] = inside or Call(self._interrupts)
        outer = call.deadline
        if deadline is not None:
            call.deadline = deadline if outer is None else min(deadline, outer)
        try:
            yield call
        finally:
            call.deadline = outer
            if inside is None:
                del calls[me]

    one_call = limited

    @contextmanager
    def allowing(self, allowed: Allowed) -> Generator[Allowed]:
        """Limit signal handlers and callbacks during a part of a call; yield the outer limit.

        The lock cannot do that: a script lets other threads in between its statements.
        """
        with self.limited() as call:
            outer, outer_savepoints = call.allowed, call.savepoints
            fate = self.fate if allowed == "statements" and self.in_transaction else None
            try:
                call.allowed = allowed
                if fate is not None:
                    call.savepoints = CallbackSavepoints()
                yield outer
            finally:
                call.allowed, call.savepoints = outer, outer_savepoints

        # A permitted statement can end the transaction, too: INSERT OR ROLLBACK does.
        if fate is not None and not self.closed and not (self.in_transaction and self.fate is fate):
            text = (
                "the transaction of this call has ended while a callback or a signal handler ran, "
                "so the call was stopped; check which rows are stored before you repeat it"
            )
            raise exceptions.OperationalError(text, outcome="unknown", retry="no")

    def observing(self) -> AbstractContextManager[object]:
        """Let a logger or the trace callback run statements in a block, also during a call."""
        if self.lock.is_inside() and self.is_in_call():
            return self._pausing_call()
        return super().observing()

    @contextmanager
    def _pausing_call(self) -> Generator[None]:
        with self.allowing("statements"):
            resume = self.lock.pause_call()
            try:
                yield
            finally:
                resume()

    def check_keeps_transaction(self, sql: str) -> None:
        """Raise if a callback's statement would commit or undo a part of the interrupted call."""
        savepoints = self._savepoints()
        if savepoints is not None and not savepoints.permits(sql):
            refuse_nested_call()

    def follow_savepoints(self, sql: str) -> None:
        """Take note of a statement that has succeeded, for `check_keeps_transaction`."""
        savepoints = self._savepoints()
        if savepoints is not None:
            savepoints.follow(sql)

    async def exclusively(self, work: Callable[[], Awaitable[T]], timeout: Timeout) -> T:
        """Run a call of several statements, between which no other thread uses the connection."""
        with self.guard(), self.lock.call(self.seconds(timeout)):
            return await work()

    def guard(self) -> AbstractContextManager[object]:
        """Return a block that unlocks what an exception has left locked inside it."""
        return self.lock.guard()

    def is_in_call(self) -> bool:
        """Return whether the caller has interrupted a call of its own thread."""
        session = self.session
        is_waiting = session is not None and session.in_use and self.lock.is_inside()
        return is_waiting or self.lock.is_in_call() or self._allowed() == "nothing"

    def check_outside_call(self, sql: str | None = None) -> None:
        """Raise InterfaceError if the caller has interrupted a call of its own thread.

        `sql` is the statement that the caller wants to run, if it may end a transaction.
        """
        if not (self._calls or self.lock.is_used()):
            return

        if self.is_in_call():
            self.callee.check_outside()
            refuse_nested_call()

        if sql is None or self._allowed() != "statements":
            return
        if _native.statement_verb(sql) in {"commit", "rollback"}:
            refuse_nested_call()

    async def take_turn(self, seconds: float | None) -> ConnectionLock | None:
        """Lock the connection for one statement; return the lock, unless a block holds it."""
        lock = self.lock
        return lock if lock.take(seconds) else None

    def give_turn(self, turn: ConnectionLock | None) -> None:
        """Unlock the connection after one statement."""
        if turn is not None:
            turn.give()

    async def enter_block(self, timeout: Timeout) -> object | None:
        """Lock out other threads; returns None inside a block of this thread."""
        return self.lock.enter_block(self.seconds(timeout))

    def leave_block(self, block: object) -> None:
        """Let other threads in again."""
        if self.lock.block is block:
            self.lock.leave_block()

    async def sleep(self, seconds: float) -> None:
        """Sleep, but return early if the call is interrupted."""
        until, call = monotonic() + seconds, self._calls.get(threading.get_ident())
        while (left := until - monotonic()) > 0:
            if self._interrupts != (self._interrupts_before if call is None else call.before):
                return
            time.sleep(min(left, _SLICE_S))  # noqa: ASYNC251 - there is no event loop

    @contextmanager
    def connected(
        self, seconds: float | None, deadline: float | None
    ) -> Generator[_native.Connection]:
        """Lock the connection within `seconds`, and provide a session that is ready."""
        with self.guard(), self.lock.turn(seconds):
            self._start_request()
            yield finish(near_reads.ready(self, deadline))

    async def open_by(self, deadline: float | None) -> None:
        """Find the leader and open the database, unless there is a session."""
        if not self.usable():
            with self.connected(None, deadline):
                pass

    def read_on(self, session: _native.Connection, stream: _native.Stream) -> None:
        """Wait until a stream has more rows or ends. The caller has the lock."""
        self._discard_old_interrupts()
        self.check_interrupt(None)
        outer = self.awaited
        try:
            self.awaited = stream
            session.wait_more(stream, self.seconds(...))
        except exceptions.Error as error:
            self._end_interrupted_calls()
            if isinstance(error, exceptions.StatementTimeoutError) and session.in_transaction:
                self.mark(broken=True)
            self.judge(session, error)
            raise
        finally:
            self.awaited = outer

    def interrupt(self) -> None:
        """End the running call; any thread may call this."""
        self._interrupts += 1
        if self.session is not None:
            self.session.interrupt()
        self._interrupts_sent += 1

    def start_statement(self) -> None:
        """Count a statement that has got the lock."""
        self._start_request()
        self.statements += 1

    def was_interrupted(self) -> bool:
        """Return whether an interrupt has ended the call of this thread."""
        call = self._calls.get(threading.get_ident())
        return call is not None and call.is_over

    def abandoned(self, sql: str) -> None:
        """Handle a statement that has timed out or was interrupted."""
        self._end_interrupted_calls()
        super().abandoned(sql)

    async def dial(self, config: _native.Config, seconds: float) -> _native.Connection:
        return _native.dial(config, seconds, self._is_interrupted)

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
        if self._interrupts != self._interrupts_before:
            if _native.statement_kind(sql) != "rollback":
                self.check_interrupt(None)
            session.forgive()
        self._note_write(sql)
        try:
            return session.run(projection, sql, args, seconds_left(deadline), barrier=barrier)
        except exceptions.Error as error:
            if _is_from_python(error):
                raise _interrupted_by(error, sql) from error
            raise
        except BaseException:
            self._after_signal(session, sql)
            raise

    async def _send_sets(
        self,
        session: _native.Connection,
        projection: _native.Projection,
        sql: str,
        sets: Iterable[Any],
        deadline: float | None,
    ) -> Any:
        self.check_interrupt(None)
        self._note_write(sql)
        try:
            return session.run_many(projection, sql, sets, seconds_left(deadline))
        except exceptions.Error as error:
            # `sets` runs Python code as well, but its errors leave no request unanswered.
            if _is_from_python(error) and session.draining:
                raise _interrupted_by(error, sql) from error
            raise
        except BaseException:
            self._after_signal(session, sql)
            raise

    def _note_thread_has_lock(self) -> None:
        enclosing.enter_until_end(self)

    def run_statement_checks(self, sql: str) -> None:
        super().run_statement_checks(sql)
        if self.belongs_to_thread:
            enclosing.refuse_lock_of_thread(self, sql)

    def _allowed(self) -> Allowed:
        call = self._calls.get(threading.get_ident()) if self._calls else None
        return "everything" if call is None else call.allowed

    def _savepoints(self) -> CallbackSavepoints | None:
        call = self._calls.get(threading.get_ident()) if self._calls else None
        return None if call is None else call.savepoints

    def _note_write(self, sql: str) -> None:
        is_watched = self.writes is not None or self.on_write is not None
        if not is_watched or _native.statement_kind(sql) == "read":
            return

        if self.writes is not None:
            self.writes += 1
        if self.on_write is not None:
            self.on_write(sql)

    def _after_signal(self, session: _native.Connection, sql: str) -> None:
        """Abandon a statement that was sent before Ctrl-C or another signal ended the wait."""
        if session.draining:
            self.abandoned(sql)

    def is_inside_transaction_block(self) -> bool:
        return self.lock.is_inside()

    def _start_request(self) -> None:
        """Prepare a request that has got the lock."""
        # Inside a block, the lock also lets in a signal handler that has interrupted a statement.
        if self.session is not None and self.session.in_use:
            refuse_nested_call()
        self._discard_old_interrupts()

    def _discard_old_interrupts(self) -> None:
        """Discard interrupts that came before the running call.

        `interrupt` counts, then notifies the session, then counts again. If the counts have changed
        since the last statement, the session may still hold an old interrupt, which is cleared
        here.
        """
        call = self._calls.get(threading.get_ident()) if self._calls else None
        asked = self._interrupts + self._interrupts_sent
        self._interrupts_before = self._interrupts if call is None else call.before
        if asked != self._cleared_interrupts and not self._is_interrupted():
            self._cleared_interrupts = asked
            for session in self.sessions():
                session.forgive()

    def _is_interrupted(self) -> bool:
        return self._interrupts != self._interrupts_before

    def _end_interrupted_calls(self) -> None:
        """Mark interrupted calls as ended, so that their clean-up statements can run."""
        for call in list(self._calls.values()):
            if call.before != self._interrupts:
                call.before, call.is_over = self._interrupts, True

    def check_interrupt(self, error: exceptions.Error | None) -> None:
        """Raise if the call was interrupted: before a retry after `error`, or before a request."""
        if not self._is_interrupted():
            return
        self._end_interrupted_calls()
        if error is None and self.in_transaction:
            self.mark(broken=True)
        last = error or exceptions.Error(address=self.address, outcome="not_sent")
        text, code = "interrupted", _native.code_names()["SQLITE_INTERRUPT"]
        raise exceptions.StatementTimeoutError(
            text, code, address=last.address, outcome=last.outcome, retry=last.retry
        ) from error
