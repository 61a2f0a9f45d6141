"""Runs the statements of a connection: order, implicit transactions, retries, new sessions."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Literal

from dqlite import _native, exceptions
from dqlite._connect_options import Options, Timeout, deadline_after, seconds_left
from dqlite._core import consistency
from dqlite._core.session_state import SessionState, applying_settings
from dqlite._core.transaction_control import TransactionControl, check_readonly
from dqlite._query_log import Logger, QueryTimer, shown_text

if TYPE_CHECKING:
    from dqlite._core.functions import Callee
    from dqlite._core.statement_retry import StatementAttempts

RUN: Final = _native.Projection("result")
"""The result shape for statements whose rows are not used."""

UNSENT: Final = object()
"""The result of `Executor._send` if the session could not take the statement."""

_WAITED: Final = _native.Projection("value")
_SESSION_LOST: Final = (True, "")

_SET_UP_TRIES: Final = 3
"""A session that is lost while it is set up is replaced, because the next leader can serve."""

_RESET_TIMEOUT_S: Final = 1.0

_NO_GUARD: Final = nullcontext()


def _has_ended_transaction(error: exceptions.Error) -> bool:
    """Return whether a COMMIT that has failed and left no transaction had one to commit."""
    was_sent = error.outcome is not exceptions.Outcome.NOT_SENT
    return was_sent and "no transaction is active" not in error.raw_message


class Fate:
    """What has become of one transaction, for the commits that wait for the connection."""

    def __init__(self) -> None:
        """Start before the transaction."""
        self.state: Literal["ahead", "open", "committed", "lost"] = "ahead"
        self.is_of_block = False
        """Whether a block has begun the transaction, which then has no rows of other callers."""


class Executor(SessionState, ABC):
    """Runs one statement at a time on one session at a time; pools keep it between borrowers.

    Subclasses say how to wait: for the lock, for a response, for a new session, and for a retry.
    """

    def __init__(self, options: Options, callee: Callee | None = None) -> None:
        """Start without a session; nothing is sent."""
        super().__init__(options, callee)
        self.readonly = 0
        """The number of read-only blocks around the running code."""
        self.is_managed = False
        """Whether a framework has blocks of its own around the transactions."""
        self.borrower = 0
        """Identifies the current borrower; each return to a pool increments the number."""
        self.loggers: list[Logger] = []
        self.trace: Callable[[str], object] | None = None
        self.on_connect: Callable[[Any], Awaitable[None]] | None = None
        """Called with a temporary executor for each new session."""
        self.on_success: Callable[[str, Executor, float | None], Awaitable[None]] | None = None
        """Called with each statement that `perform` has run and its deadline, under the lock."""
        self.fate = Fate()
        """That of the open transaction, or of the next one."""

    async def perform(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        timeout: Timeout = ...,
        control: TransactionControl | None = None,
        *,
        only_if: Callable[[], bool] | None = None,
    ) -> Any:
        """Run one statement and return its result in the shape of `projection`.

        Waits for earlier statements, sends the BEGIN that `control` implies, connects and retries
        where necessary; `timeout` limits all of it. `only_if` is asked after the wait; if it says
        no, the result is None.
        """
        seconds = self.seconds(timeout)
        deadline = None if seconds is None else monotonic() + seconds
        begun = monotonic() if self.loggers else 0.0
        begin = None
        with self.guard():
            turn = await self.take_turn(seconds)
            try:
                self._follow_transaction()
                if only_if is not None and not only_if():
                    return None

                self.start_statement()
                if self.readonly:
                    check_readonly(sql)
                if control is not None and control.manual:
                    begin = control.implicit_begin(sql, in_transaction=self.in_transaction)
                    if begin is not None:
                        await self._run_implied(begin, deadline)
                if self.trace is not None:
                    self.trace(shown_text(sql, args))
                timer = QueryTimer(sql, args, begun) if begun else None
                running = self._attempt(projection, sql, args, deadline)
                answer = await (running if timer is None else self._logged(timer, running))
                self._follow_transaction(sql)
                if self.on_success is not None:
                    await self.on_success(sql, self, deadline)
            except exceptions.OperationalError as error:
                if begin and self.withdraws_begin(control, error) and self.in_transaction:
                    await self._run_implied("ROLLBACK", deadline)
                raise
            finally:
                self.give_turn(turn)
        return answer

    async def perform_sets(
        self, projection: _native.Projection, sql: str, sets: Iterable[Any], seconds: float | None
    ) -> Any:
        """Run one statement with each set of parameters, without waiting in between.

        The caller must have begun a transaction. Nothing is retried.
        """
        deadline = deadline_after(seconds)
        with self.guard():
            turn = await self.take_turn(seconds)
            try:
                self.start_statement()
                if self.trace is not None:
                    self.trace(sql)
                session = await self.ready(deadline)
                return await self._send_sets(session, projection, sql, sets, deadline)
            except exceptions.Error as error:
                self.note(error, sql)
                raise
            finally:
                self.give_turn(turn)

    async def wait(self, wait: _native.Wait, *, may_reconnect: bool) -> tuple[bool, str] | None:
        """Send a WAIT. Return whether its event occurred, and a position; None if unsupported.

        Without `may_reconnect`, the loss of the session counts as the event.
        """
        seconds = self.seconds(...)
        with self.guard():
            turn = await self.take_turn(seconds)
            try:
                self.start_statement()
                self.check()
                if self.in_transaction:
                    raise exceptions.InterfaceError(wait.IN_TRANSACTION)
                if may_reconnect:
                    limit = None if seconds is None else max(seconds, wait.reply_timeout)
                    return await self._attempt(_WAITED, "", (wait,), deadline_after(limit))
                return await self._wait_on_session(wait)
            finally:
                self.give_turn(turn)

    def another(self, options: Options) -> Executor:
        """Return an executor without a session that has the same functions and `on_connect`."""
        other = type(self)(options._replace(reconnect=True))
        other.on_connect, other.callee.table = self.on_connect, self.callee.table
        return other

    def discard(self) -> None:
        """Close from any thread, as the garbage collector does."""
        self.close()

    async def imply_begin(self, sql: str, control: TransactionControl | None) -> bool:
        """Send the BEGIN that must precede `sql`; return whether a BEGIN was needed.

        The caller must be inside `exclusive`, or two threads could both send one.
        """
        if control is None or not control.manual:
            return False
        begin = control.implicit_begin(sql, in_transaction=self.in_transaction)
        if begin is not None:
            await self.perform(RUN, begin, ())
        return begin is not None

    def withdraws_begin(self, control: TransactionControl | None, error: BaseException) -> bool:
        """Return whether an implicit transaction ends with this error of its first statement.

        A session that is lost at this point takes no other statement with it.
        """
        if control is None:
            return False
        return control.withdraws_begin(error) or (self.address is None and self._may_recover())

    async def inspect(self, sql: str, deadline: float | None) -> list[_native.Record] | None:
        """Query the current session once; return None after an error. The caller has the lock."""
        if self.session is None:
            return None
        try:
            rows = await self._send(self.session, self.projections.all, sql, (), deadline)
        except exceptions.Error as error:
            self.note(error, sql)
            return None
        return None if rows is UNSENT else rows

    async def commit(self) -> None:
        """Commit the open transaction; nothing happens without one."""
        if self.in_transaction:
            self.check_outside_call()
            await self.perform(RUN, "COMMIT", (), only_if=self.still_open("COMMIT"))

    async def rollback(self, *, is_part_of_call: bool = False) -> None:
        """Roll back the open transaction; nothing happens without one."""
        if not self.in_transaction:
            return
        if not is_part_of_call:
            self.check_outside_call()

        try:
            await self.perform(RUN, "ROLLBACK", (), only_if=self.still_open("ROLLBACK"))
        except exceptions.OperationalError:
            if self.in_transaction:  # otherwise the server had ended the transaction
                raise

    def still_open(self, sql: str) -> Callable[[], bool]:
        """Return `only_if` for a COMMIT or ROLLBACK, whose transaction another caller may end.

        A COMMIT raises if the transaction has ended without a commit during its wait, because its
        caller would otherwise take lost rows for stored.
        """
        awaited = self.fate
        if self.in_transaction and awaited.state == "ahead":
            awaited.state = "open"  # the fast path of tasks has sent the BEGIN

        def is_open() -> bool:
            self.check_end(sql)
            is_lost = awaited.state == "lost" and not awaited.is_of_block
            if sql == "COMMIT" and is_lost and not self.closed:
                text = (
                    "the transaction has failed or was rolled back in another call on this "
                    "connection while this commit waited; that call's result tells whether it may "
                    "have been committed"
                )
                raise exceptions.OperationalError(text, outcome="unknown", retry="no")
            return self.in_transaction or self.closed  # the statement reports a close

        return is_open

    async def end_if_aborted(self, error: BaseException, timeout: Timeout) -> None:
        """Handle a transaction that the server has rolled back in `perform_sets`, if it has."""
        if isinstance(error, exceptions.Error) and error.outcome is not exceptions.Outcome.NOT_SENT:
            # A server that reports no status reveals the rollback only by a later error.
            self._first_error = None
            self._keep_if_first(error)

        if self.broken and self.session is not None and self.session.aborted:
            seconds = self.seconds(timeout)
            with self.guard():
                turn = await self.take_turn(seconds)
                try:
                    if self.broken:  # another caller may have rolled back meanwhile
                        await self._end_aborted(error, deadline_after(seconds))
                finally:
                    self.give_turn(turn)

    async def reset(self) -> None:
        """Roll back within a second, or close the session. For pools."""
        try:
            await self._end_broken(monotonic() + _RESET_TIMEOUT_S)
        except exceptions.Error:
            self.terminate()

    def forget_borrower(self) -> None:
        """Forget the borrower: its loggers, and its transaction blocks. For pools."""
        self.borrower += 1
        self.check_end("ROLLBACK")
        if self.trace is not None or self.loggers:
            self.trace, self.loggers = None, []
            self.settings_changed()

    async def ready(self, deadline: float | None) -> _native.Connection:
        """Return a session that can run a statement, or raise."""
        self.check()
        if self._has_failed_commit:
            self._has_failed_commit = False
            self.settings_changed()
        session = self.session
        if session is not None:
            await self._drain(session, deadline)
        if session is None or session.closed:
            self.report_temporary_objects()
            session = await self._new_session(deadline)
            self.adopt(session)
        if self._has_new_busy_timeout:
            await self._send_busy_timeout(session, deadline)
        return session

    async def _send_busy_timeout(self, session: _native.Connection, deadline: float | None) -> None:
        self._has_new_busy_timeout = False
        self.settings_changed()
        try:
            with applying_settings():
                await self._send(session, RUN, self.options.busy_timeout_setting(), (), deadline)
        except exceptions.Error as error:
            # A local session refuses all settings, and so may the client's authorizer.
            if error.sqlite_errorname not in {"SQLITE_READONLY", "SQLITE_AUTH"}:
                raise

    async def set_up(self, session: _native.Connection, deadline: float | None) -> None:
        """Apply the options to a new session, and call `on_connect`."""
        for setting in self.options.session_settings():
            end = monotonic() + self._connect_seconds(deadline)
            with applying_settings():
                await self._send(session, RUN, setting, (), end)
        session.use_functions(self.callee.table.definitions, self.callee)
        if self.on_connect is not None:
            guest = self._guest()
            guest.adopt(session)
            try:
                await self.on_connect(guest)
            except BaseException:
                session.terminate()
                raise

    async def _attempt(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
        attempts: StatementAttempts | None = None,
    ) -> Any:
        """Send a statement until it succeeds or must not be retried."""
        if self.broken and not self.closed and _native.statement_verb(sql) in {"commit", "release"}:
            refusal = self.commit_error()
            await self._end_if_commit(refusal, sql, deadline)
            raise refusal

        begun = monotonic()
        while True:
            try:
                session = self.session
                if session is None or not self.usable():
                    if self.broken and _native.statement_kind(sql) == "rollback":
                        return await self._end_broken(deadline)
                    if self._has_failed_commit and _native.statement_verb(sql) == "rollback":
                        return self.check_end("ROLLBACK")  # the usual reaction to that failure
                    session = await self.ready(deadline)
                # A transaction is confirmed once, before its BEGIN.
                if self.options.consistency == "linearizable" and not session.in_transaction:
                    answer = await self._send_confirmed(session, projection, sql, args, deadline)
                else:
                    answer = await self._send(session, projection, sql, args, deadline)
                if answer is not UNSENT:
                    return answer
                await self.ready(deadline)
            except exceptions.Error as error:
                replaced = self.replace_pragma(error, sql)
                if replaced is None:
                    attempts = await self._wait_for_retry(error, sql, attempts, begun, deadline)
                else:
                    sql, args = replaced, ()

    async def _resume(
        self,
        error: exceptions.Error,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
        *,
        begun: float,
    ) -> Any:
        """Continue after the first attempt, which a fast path has made: retry, or raise."""
        replaced = self.replace_pragma(error, sql)
        if replaced is not None:
            return await self._attempt(projection, replaced, (), deadline)
        attempts = await self._wait_for_retry(error, sql, None, begun, deadline)
        return await self._attempt(projection, sql, args, deadline, attempts)

    async def _wait_for_retry(
        self,
        error: exceptions.Error,
        sql: str,
        attempts: StatementAttempts | None,
        begun: float,
        deadline: float | None,
    ) -> StatementAttempts:
        """Wait before the next attempt of `sql`; raise `error` if there is none."""
        if await self._is_aborted_by(error, deadline):
            self.note(error, sql)
            await self._end_aborted(error, deadline)
            await self._end_if_commit(error, sql, deadline)
            raise error
        try:
            attempts, pause = self.failed(error, sql, attempts, begun)
        except exceptions.Error:
            await self._end_if_commit(error, sql, deadline)
            raise
        if deadline is not None and monotonic() + pause >= deadline:
            raise error
        await self.sleep(pause)
        self._check_interrupt(error)
        return attempts

    async def _send_confirmed(
        self,
        session: _native.Connection,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
    ) -> Any:
        """Send a statement after a majority has confirmed the leader."""
        if session.has_barriers:
            return await self._send(session, projection, sql, args, deadline, barrier=True)
        if _native.needs_fence(sql):
            fence = consistency.write_fence(lambda one: self._send(session, RUN, one, (), deadline))
            if await fence is UNSENT:
                return UNSENT
        return await self._send(session, projection, sql, args, deadline)

    async def _wait_on_session(self, wait: _native.Wait) -> tuple[bool, str] | None:
        session, deadline = self.session, monotonic() + wait.reply_timeout
        if session is None or session.closed:
            return _SESSION_LOST
        try:
            await self._drain(session, deadline)
            answer = await self._send(session, _WAITED, "", (wait,), deadline)
        except exceptions.Error as error:
            if monotonic() >= deadline:
                self.terminate()  # the node is frozen, or cut off
            self.note(error, "")
            if not session.closed:
                raise
            return _SESSION_LOST
        return _SESSION_LOST if answer is UNSENT else answer

    async def _run_implied(self, sql: str, deadline: float | None) -> None:
        if self.trace is not None:
            self.trace(sql)
        await self._attempt(RUN, sql, (), deadline)

    async def _logged(self, timer: QueryTimer, running: Awaitable[Any]) -> Any:
        try:
            answer = await running
        except exceptions.Error as error:
            timer.over(self.loggers, self.address, error=error)
            raise
        timer.over(self.loggers, self.address, answer)
        return answer

    async def _is_aborted_by(self, error: exceptions.Error, deadline: float | None) -> bool:
        """Return whether the server has rolled the transaction back with this failure."""
        session = self.session
        if error.code is None or isinstance(error, exceptions.StatementTimeoutError):
            return False  # the error is not a reply
        if session is None or session.closed or not session.in_transaction:
            return False
        if session.aborted is not None:
            return session.aborted
        return not session.doubtful and await self._probe(session, deadline)

    async def _probe(self, session: _native.Connection, deadline: float | None) -> bool:
        """Ask a server that reports no status whether it has rolled back: then BEGIN succeeds.

        The transaction is broken, unless the reply proves that it is open.
        """
        self.mark(broken=True)
        try:
            await self._drain(session, deadline)
            return await self._send(session, RUN, "BEGIN", (), deadline) is not UNSENT
        except exceptions.Error as error:
            if _native.proves_open(error.raw_message) and not session.closed:
                self.mark(broken=False)
            return False

    async def _end_aborted(self, error: BaseException, deadline: float | None) -> None:
        """Handle a transaction that the server has rolled back because of `error`.

        A conflict ends it as in ``sqlite3``, because the SQL has asked for the rollback. After any
        other error, and in a block, later statements fail until the caller rolls back.
        """
        if isinstance(error, exceptions.IntegrityError) and not self._is_in_block():
            await self._end_broken(deadline)
        else:
            self.mark(broken=True)

    async def _end_if_commit(
        self, error: exceptions.Error, sql: str, deadline: float | None
    ) -> None:
        """End a broken transaction with its failed COMMIT, because many callers never roll back."""
        if _native.statement_verb(sql) != "commit":
            return

        if self.broken and self._may_recover():
            self._has_failed_commit = True
            await self._end_broken(deadline)
            error.message += "; the transaction has now ended"
        elif not self.in_transaction and _has_ended_transaction(error):
            self._has_failed_commit = True
            self.settings_changed()

    def _follow_transaction(self, succeeded: str | None = None) -> None:
        """Update `fate` under the lock: before a statement, and after one that has `succeeded`.

        A transaction counts as lost unless its commit was seen, so no failure needs to report it.
        """
        fate = self.fate
        if self.in_transaction:
            fate.state = "open"
        elif fate.state == "open":
            verb = None if succeeded is None else _native.statement_verb(succeeded)
            self.fate = Fate()
            fate.state = "committed" if verb in {"commit", "release"} else "lost"

    def _may_recover(self) -> bool:
        """Return whether a broken transaction may end without the caller's rollback."""
        return self.options.reconnect and not self.closed and not self._is_in_block()

    def _is_in_block(self) -> bool:
        """Return whether a block ends the transaction. Its later statements must not run alone."""
        return self.is_managed or self._is_inside_transaction_block()

    async def _end_broken(self, deadline: float | None) -> None:
        """Roll back a transaction that is broken, or that a borrower has left."""
        self.mark(broken=False)
        session = self.session
        if session is None or session.closed:
            return
        try:
            await self._drain(session, deadline)
            await self._send(session, RUN, "ROLLBACK", (), deadline)
        except exceptions.OperationalError:
            if session.in_transaction:
                self.terminate()  # this rolls back, too
        except BaseException:
            self.terminate()
            raise

    async def _new_session(
        self, deadline: float | None, tries: int = _SET_UP_TRIES
    ) -> _native.Connection:
        """Open a session with the leader, and set it up."""
        session = await self._dial(self._connect_seconds(deadline))
        try:
            await self.set_up(session, deadline)
        except exceptions.ConnectionFailedError as error:
            if tries == 1 or not error.retryable:
                raise
            return await self._new_session(deadline, tries - 1)
        return session

    def _connect_seconds(self, deadline: float | None) -> float:
        seconds, left = self.options.config.connect_timeout, seconds_left(deadline)
        return seconds if left is None else min(seconds, left)

    def _guest(self) -> Executor:
        """Return an executor for `on_connect`."""
        return type(self)(self.options._replace(reconnect=False), self.callee)

    # What depends on the way of waiting.

    @abstractmethod
    def seconds(self, timeout: Timeout) -> float | None:
        """Return the timeout of a statement; see also `limited`."""

    @abstractmethod
    def limited(self, deadline: float) -> AbstractContextManager[object]:
        """Return a block whose statements all end at `deadline`."""

    @abstractmethod
    async def take_turn(self, seconds: float | None) -> Any:
        """Lock the connection for one statement; return the argument of `give_turn`."""

    @abstractmethod
    def give_turn(self, turn: Any) -> None:
        """Unlock the connection after one statement."""

    @abstractmethod
    async def enter_block(self, timeout: Timeout) -> object | None:
        """Lock out other callers; returns None inside a block of this caller."""

    @abstractmethod
    def leave_block(self, block: object) -> None:
        """Let other callers in again."""

    @abstractmethod
    async def sleep(self, seconds: float) -> None:
        """Wait before a retry."""

    @abstractmethod
    async def _dial(self, seconds: float) -> _native.Connection:
        """Find the leader and open the database."""

    @abstractmethod
    async def _send(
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
    async def _send_sets(
        self,
        session: _native.Connection,
        projection: _native.Projection,
        sql: str,
        sets: Iterable[Any],
        deadline: float | None,
    ) -> Any:
        """Send a statement with each set of parameters, and return the sum of the results."""

    @abstractmethod
    def _is_inside_transaction_block(self) -> bool:
        """Return whether the caller is inside a transaction block."""

    # For tasks: the fast path, and cancellation.

    def settings_changed(self) -> None:
        """Take note of a change of `readonly`, `loggers` or `trace`."""

    def shielded(self) -> AbstractContextManager[object]:
        """Return a block in which a cancelled caller can still roll back."""
        return nullcontext()

    async def _drain(self, session: _native.Connection, deadline: float | None) -> None:
        """Wait until the responses to abandoned statements have arrived, unless `_send` does."""

    # For threads: calls of several statements, signal handlers, and interrupts.

    def exclusive(self, timeout: Timeout) -> AbstractContextManager[object]:
        """Return a block between whose statements no other thread uses the connection."""
        del timeout
        return nullcontext()

    def guard(self) -> AbstractContextManager[object]:
        """Return a block that unlocks what a signal handler's exception has left locked in it."""
        return _NO_GUARD

    def check_outside_call(self) -> None:
        """Raise if the caller has interrupted a call, of which it would commit or undo a part."""

    def one_call(self, deadline: float | None = None) -> AbstractContextManager[object]:
        """Return a block whose statements end together, at `deadline` or an interrupt."""
        del deadline
        return nullcontext()

    def start_statement(self) -> None:
        """Take note of a statement that has got the lock."""

    def was_interrupted(self) -> bool:
        """Return whether an interrupt has ended the `limited` block of the caller."""
        return False

    def _check_interrupt(self, error: exceptions.Error) -> None:
        """Raise if an interrupt forbids a retry after `error`."""
