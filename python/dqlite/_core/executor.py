"""Runs the statements of a connection in order, and begins and ends its transactions.

The `decider` of an executor says where a statement runs, and what follows its failure. The executor
takes those steps. Its base `SessionState` has the session and the transaction, and three parts with
their own state: `near`, `failover` and `setup`. The steps are functions in the folder `session`.
Each of these modules uses only those above it:

| module | steps |
|---|---|
| `session_setup` | the settings and callbacks of a new session |
| `failover` | the way to a new session |
| `recovery` | broken transactions |
| `near_reads` | the second session of the level ``fresh`` |
| `attempts` | retries of one statement |
| `short_lock` | statements that travel with the next one |
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Awaitable, Callable, Generator, Iterable
from contextlib import AbstractContextManager, contextmanager, nullcontext
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Literal, Protocol, TypeAlias, TypeVar

from dqlite import _native, exceptions
from dqlite._core import foreign_keys
from dqlite._core.options import Options, Timeout, deadline_after
from dqlite._core.query_log import Logger, QueryTimer, shown_text
from dqlite._core.session import attempts, near_reads, recovery, short_lock
from dqlite._core.session.parts import Hook
from dqlite._core.session.session_state import RUN, UNSENT, SessionState
from dqlite._core.transaction_control import TransactionControl, check_readonly

if TYPE_CHECKING:
    from dqlite._core.functions import Callee

__all__ = ["DELAYED_COMMITS", "PING", "RUN", "UNSENT", "Allowed", "Executor", "Fate"]

T = TypeVar("T")

Allowed: TypeAlias = Literal["nothing", "statements", "everything"]
"""What other code of the thread may do with the connection during a call of several steps.

``"statements"`` excludes the end of the transaction, and of savepoints from before that part.
"""

PING: Final = "SELECT 1 AS ping"
"""This statement leaves the report of lost temporary objects to the next one."""

_WAITED: Final = _native.Projection("value")
_SESSION_LOST: Final = (True, "")
_NO_GUARD: Final = nullcontext()
_RESET_TIMEOUT_S: Final = 1.0

_DEFINING: Final = frozenset({"attach", "create", "detach", "drop"})
_ENDING: Final = frozenset({"commit", "release", "rollback"})
_TEMPORARY_OBJECTS: Final = """SELECT name FROM sqlite_temp_master WHERE name NOT GLOB 'sqlite_*'
    UNION ALL SELECT name FROM pragma_database_list WHERE seq > 1"""


class Delay(Protocol):
    """What an executor needs of a `DelayedCommit`."""

    async def end_before(self, asker: Executor, sql: str) -> None:
        """Commit if this statement could notice the delay."""


DELAYED_COMMITS: Final[list[Delay]] = []
"""Those of all connections. The list is empty unless this process runs Alembic's migrations.

`Executor.end_delayed_commits` is the one hook that ends them. The two fast paths skip that hook, so
`BlockingExecutor.run` and `Lane.submit` send nothing at once while the list has an item.
"""


class Fate:
    """What has become of one transaction, for the commits that wait for the connection."""

    def __init__(self) -> None:
        """Start before the transaction."""
        self.state: Literal["ahead", "open", "committed", "lost"] = "ahead"
        self.is_of_block = False
        """Whether a block has begun the transaction, which then has no rows of other callers."""
        self.encloses_thread = False
        """Whether `enclosing` knows that the thread holds the write lock in this transaction."""
        self.is_implied = False
        """Whether the driver has begun the transaction, and the program may not know that."""
        self.stage: foreign_keys.Stage = "unchanged"
        """Decides when a ``PRAGMA foreign_keys = ON`` applies in an implied transaction."""

    def note_implicit_begin(self, control: TransactionControl, sql: str) -> None:
        """Take note that the driver has begun the transaction for `sql`."""
        self.is_implied = not control.expects_begin(sql)


class Executor(SessionState):
    """Runs one statement at a time on one session at a time; pools keep it between borrowers.

    The subclasses for threads and for tasks say how to wait.
    """

    def __init__(self, options: Options, callee: Callee | None = None) -> None:
        """Start without a session; nothing is sent."""
        super().__init__(options, callee)
        self.readonly = 0
        """The number of read-only blocks around the running code."""
        self.borrower = 0
        """Identifies the current borrower; each return to a pool increments the number."""
        self.loggers: list[Logger] = []
        self.trace: Callable[[str], object] | None = None
        self.shares_settings = False
        """Whether `another` passes the PRAGMAs on. For libraries that do not use `on_connect`."""
        self.on_success: Callable[[str, Executor], None] | None = None
        """Called with each statement that `perform` has run, under the lock."""
        self.fate = Fate()
        """That of the open transaction, or of the next one."""
        self.switched_keys: bool | None = None
        """The value of a ``PRAGMA foreign_keys`` that is sent again after its transaction."""
        self.belongs_to_thread = False
        """Whether the thread that takes the write lock also ends the transaction."""
        self.unsent_begin: Callable[[], TransactionControl | None] = lambda: None
        """Returns the rules of a framework's transaction while that waits for its first write."""
        self._announce: Callable[[str], Awaitable[None]] | None = None
        self._may_lack_objects = False
        """Whether a temporary object may be gone that the session still counts."""

    @contextmanager
    def announcing_to(self, listener: Callable[[str], Awaitable[None]]) -> Generator[None]:
        """Await `listener` before each statement of a block. It may run statements of its own."""
        outer, self._announce = self._announce, listener
        self.settings_changed()
        try:
            yield
        finally:
            self._announce = outer
            self.settings_changed()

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
        if DELAYED_COMMITS:
            await self.end_delayed_commits(sql)
        if self._announce is not None:
            await self._announce(sql)

        seconds = self.seconds(timeout)
        deadline = None if seconds is None else monotonic() + seconds
        begun = monotonic() if self.loggers else 0.0
        with self.guard():
            turn = await self.take_turn(seconds)
            try:
                self._follow_transaction()
                if only_if is not None and not only_if():
                    return None
                self.check_keeps_transaction(sql)
                self.start_statement()
                self.failover.is_pinging = sql == PING
                return await self._run_steps(projection, sql, args, deadline, control, begun=begun)
            finally:
                self.failover.is_pinging = False
                self.give_turn(turn)

    def can_send_at_once(self, *, calls_loggers: bool = False) -> bool:
        """Return whether a statement needs none of the steps of `perform`, but its route.

        This is the condition of the fast path, for threads and for tasks. Only that of threads
        `calls_loggers`.
        """
        if self.loggers and not calls_loggers:
            return False

        is_watched = self.readonly or self.trace is not None or self.on_success or self._announce
        follows_keys = self.switched_keys is not None or self.fate.is_implied
        if is_watched or self.statement_checks or follows_keys or self.must_list_objects:
            return False

        level = self.options.consistency
        if self.near.is_routed:
            has_route = level == "fresh" and self.near.is_current
        else:
            has_route = level != "linearizable"
        return has_route and not self.closed and self.usable()

    async def _run_steps(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
        control: TransactionControl | None,
        *,
        begun: float,
    ) -> Any:
        """Run a statement with all that may precede and follow it. The caller has the lock."""
        begin, unsent = None, None
        try:
            if self.readonly:
                check_readonly(sql)
            if self.switched_keys is not None or self.fate.is_implied:
                await self._follow_foreign_keys(sql, deadline)
            if control is not None and control.manual:
                begin, unsent = await self._begin_for(sql, control, deadline)
            if self.trace is not None:
                with self.observing():
                    self.trace(shown_text(sql, args))

            timer = QueryTimer(sql, args, begun) if begun and self.loggers else None
            if unsent is not None:
                sending = short_lock.attempt_behind(self, unsent, projection, sql, args, deadline)
            elif control is not None and control.is_read_committed:
                sending = short_lock.attempt_or_delay(self, projection, sql, args, deadline)
            else:
                sending = attempts.attempt(self, projection, sql, args, deadline)
            answer = await (sending if timer is None else self._logged(timer, sending))

            self._follow_success(sql)
            if self.must_list_objects:
                await self._follow_temporary_objects(sql, deadline)
        except exceptions.OperationalError as error:
            if begin and self.withdraws_begin(control, error) and self.in_transaction:
                await self._run_implied("ROLLBACK", deadline)
            raise
        return answer

    async def perform_for_block(self, sql: str, timeout: Timeout) -> None:
        """Run a statement that begins or ends a transaction block."""
        await self.perform(RUN, sql, (), timeout)

    async def begin_block(self, sql: str, timeout: Timeout) -> bool:
        """Run the BEGIN or SAVEPOINT of a block. Return False if the block must choose again."""
        await self.perform_for_block(sql, timeout)
        return True

    async def end_delayed_commits(self, sql: str = "") -> None:
        """Commit what a migration has delayed, before a statement or a look at `in_transaction`."""
        for delayed in tuple(DELAYED_COMMITS):
            await delayed.end_before(self, sql)

    async def perform_sets(
        self, projection: _native.Projection, sql: str, sets: Iterable[Any], seconds: float | None
    ) -> Any:
        """Run one statement with each set of parameters, without waiting in between.

        The caller must have begun a transaction. Nothing is retried.
        """
        if self._announce is not None:
            await self._announce(sql)

        deadline = deadline_after(seconds)
        with self.guard():
            turn = await self.take_turn(seconds)
            try:
                self.start_statement()
                if self.trace is not None:
                    with self.observing():
                        self.trace(sql)
                session = await near_reads.ready(self, deadline)
                if not self.in_transaction:
                    text = (
                        "another caller of this connection has ended the transaction of this call"
                    )
                    raise exceptions.OperationalError(text, outcome="not_sent", retry="no")
                self.run_statement_checks(sql)
                answer = await self._send_sets(session, projection, sql, sets, deadline)
                self._follow_transaction(sql)
            except exceptions.Error as error:
                self.note(error, sql)
                raise
            finally:
                self.give_turn(turn)
        return answer

    async def wait(self, wait: _native.Wait, *, may_reconnect: bool) -> tuple[bool, str] | None:
        """Send a WAIT. Return whether its event occurred, and a position; None if unsupported.

        Without `may_reconnect`, the loss of the session counts as the event.
        """
        await self.end_delayed_commits()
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
                    return await attempts.attempt(self, _WAITED, "", (wait,), deadline_after(limit))
                return await self._wait_on_session(wait)
            finally:
                self.give_turn(turn)

    def another(self, options: Options) -> Executor:
        """Return an executor without a session that has the same functions and `on_connect`."""
        other = type(self)(options._replace(reconnect=True))
        other.setup.on_connect, other.callee.table = self.setup.on_connect, self.callee.table
        if self.shares_settings and self.leader_session is not None:
            other.setup.first_settings = self.leader_session.settings()
        return other

    def discard(self) -> None:
        """Close from any thread, as the garbage collector does."""
        self.close()

    async def imply_begin(self, sql: str, control: TransactionControl | None) -> bool:
        """Send the BEGIN that must precede `sql`; return whether a BEGIN was needed.

        The caller must be inside `exclusively`, or two threads could both send one.
        """
        if control is None or not control.manual:
            return False
        if DELAYED_COMMITS:
            await self.end_delayed_commits()
        begin = control.implicit_begin(sql, in_transaction=self.in_transaction)
        if begin is not None:
            await self.perform(RUN, begin, ())
            self.fate.note_implicit_begin(control, sql)
        self._note_change_of_rows(sql)
        return begin is not None

    def withdraws_begin(self, control: TransactionControl | None, error: BaseException) -> bool:
        """Return whether an implicit transaction ends with this error of its first statement.

        A session that is lost at this point takes no other statement with it.
        """
        if control is None:
            return False
        if control.withdraws_begin(error):
            return True
        return self.address is None and recovery.may_recover(self)

    async def commit(self) -> None:
        """Commit the open transaction; nothing happens without one."""
        if self.in_transaction:
            self.check_outside_call("COMMIT")
            await self.perform(RUN, "COMMIT", (), only_if=self.still_open("COMMIT"))

    async def rollback(self, *, is_part_of_call: bool = False) -> None:
        """Roll back the open transaction; nothing happens without one."""
        if not self.in_transaction:
            return
        if not is_part_of_call:
            self.check_outside_call("ROLLBACK")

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

    def forget_borrower(self) -> None:
        """Forget the borrower: its loggers, and its transaction blocks. For pools."""
        self.borrower += 1
        self.check_end("ROLLBACK")
        if self.trace is not None or self.loggers:
            self.trace, self.loggers = None, []
            self.settings_changed()

    async def end_if_aborted(self, error: BaseException, timeout: Timeout) -> None:
        """Handle a transaction that the server has rolled back in `perform_sets`, if it has."""
        # A callback can break the transaction. The next set is then refused for its error.
        is_consequence = self.first_error is not None and error.__cause__ is self.first_error
        if (
            isinstance(error, exceptions.Error)
            and error.outcome is not exceptions.Outcome.NOT_SENT
            and not is_consequence
        ):
            # A server that reports no status reveals the rollback only by a later error.
            self.first_error = None
            self.keep_if_first(error)

        if self.broken and self.session is not None and self.session.aborted:
            seconds = self.seconds(timeout)
            with self.guard():
                turn = await self.take_turn(seconds)
                try:
                    if self.broken:  # another caller may have rolled back meanwhile
                        await recovery.end_aborted(self, error, deadline_after(seconds))
                finally:
                    self.give_turn(turn)

    async def reset(self) -> None:
        """Roll back within a second, or close the session. For pools."""
        try:
            await recovery.end_broken(self, monotonic() + _RESET_TIMEOUT_S)
        except exceptions.Error:
            self.terminate()

    def limit_replies(self, size: int) -> None:
        """Let this session and all later ones reject a message above `size` bytes."""
        self.setup.max_reply_bytes = size
        for session in self.sessions():
            session.limit_replies(size)

    @contextmanager
    def running_init(self, again: Hook) -> Generator[None]:
        """Return the block in which a pool calls its `init`. Later sessions get `again`."""
        with self.setup.running_init(again, self.callee):
            yield

        if self.leader_session is not None:
            self.leader_session.forget_temporary_objects()

    async def _follow_temporary_objects(self, sql: str, deadline: float | None) -> None:
        """Ask a server that does not report it whether `sql` has left any temporary objects.

        The question waits for the end of the transaction, as a rollback undoes CREATE and DROP.
        """
        verb = _native.statement_verb(sql)
        self._may_lack_objects |= verb in _DEFINING
        if not self._may_lack_objects or verb not in _DEFINING | _ENDING or self.in_transaction:
            return

        rows = await self._inspect(_TEMPORARY_OBJECTS, deadline)
        self._may_lack_objects = rows is None
        if rows == [] and self.session is not None:
            self.session.forget_temporary_objects()

    async def _inspect(self, sql: str, deadline: float | None) -> list[_native.Record] | None:
        """Query the current session once; return None after an error. The caller has the lock."""
        if self.session is None:
            return None
        try:
            rows = await self.send(self.session, self.projections.all, sql, (), deadline)
        except exceptions.Error as error:
            self.note(error, sql)
            return None
        return None if rows is UNSENT else rows

    async def _wait_on_session(self, wait: _native.Wait) -> tuple[bool, str] | None:
        session, deadline = self.session, monotonic() + wait.reply_timeout
        if session is None or session.closed:
            return _SESSION_LOST
        try:
            await self.drain(session, deadline)
            answer = await self.send(session, _WAITED, "", (wait,), deadline)
        except exceptions.Error as error:
            if monotonic() >= deadline:
                self.terminate()  # the node is frozen, or cut off
            self.note(error, "")
            if not session.closed:
                raise
            return _SESSION_LOST
        return _SESSION_LOST if answer is UNSENT else answer

    async def _begin_for(
        self, sql: str, control: TransactionControl, deadline: float | None
    ) -> tuple[str | None, str | None]:
        """Begin the transaction that `sql` needs. The caller has the lock.

        Returns the BEGIN or None, and the BEGIN again if it travels with `sql`.
        """
        begin = control.implicit_begin(sql, in_transaction=self.in_transaction)
        unsent = None
        if begin is not None:
            # A trace callback runs between the two statements, and may use the connection.
            may_travel = control.is_read_committed and self.trace is None
            if may_travel and short_lock.begin_with_next(self, begin):
                unsent = begin
            else:
                await self._run_implied(begin, deadline)
            self._follow_transaction(begin)
            self.fate.note_implicit_begin(control, sql)
        self._note_change_of_rows(sql)
        return begin, unsent

    def _note_change_of_rows(self, sql: str) -> None:
        fate = self.fate
        if fate.is_implied and fate.stage == "unchanged" and _native.begins_transaction(sql):
            fate.stage = "changed_rows"

    async def _follow_foreign_keys(self, sql: str, deadline: float | None) -> None:
        """Apply the rules of `foreign_keys` before a statement."""
        if self.switched_keys is not None and not self.in_transaction:
            await self._run_implied(foreign_keys.switch(on=self.switched_keys), deadline)
            self.switched_keys = None

        fate = self.fate
        wanted = foreign_keys.requested_enforcement(sql) if fate.is_implied else None
        if wanted is None:
            return

        is_closing = wanted and fate.stage == "changed_rows"
        if is_closing and self._is_migrating:
            return

        if not is_closing and wanted != await self._enforces_keys(deadline):
            await self._run_implied(foreign_keys.switch_at_once(on=wanted), deadline)
            if not wanted and await self._enforces_keys(deadline):
                raise foreign_keys.refusal()
            if fate.stage == "changed_rows":
                fate.stage = "switched_off"

        self.switched_keys = wanted

    async def _enforces_keys(self, deadline: float | None) -> bool:
        cell = self.projections.cell(0)
        return bool(await attempts.attempt(self, cell, foreign_keys.ARE_ENFORCED, (), deadline))

    async def _run_implied(self, sql: str, deadline: float | None) -> None:
        if self.trace is not None:
            with self.observing():
                self.trace(sql)
        await attempts.attempt(self, RUN, sql, (), deadline)

    async def _logged(self, timer: QueryTimer, running: Awaitable[Any]) -> Any:
        try:
            answer = await running
        except exceptions.Error as error:
            self._log(timer, None, error)
            raise
        self._log(timer, answer, None)
        return answer

    def _log(self, timer: QueryTimer, answer: object, error: exceptions.Error | None) -> None:
        with self.observing():
            timer.over(self.loggers, self.address, answer, error)

    def _note_thread_has_lock(self) -> None:
        """Take note that the transaction of this thread has taken a lock."""

    def _follow_success(self, sql: str) -> None:
        self._follow_transaction(sql)
        self.follow_savepoints(sql)
        if self.on_success is not None:
            self.on_success(sql, self)

    def _follow_transaction(self, succeeded: str | None = None) -> None:
        """Update `fate` under the lock: before a statement, and after one that has `succeeded`.

        A transaction counts as lost unless its commit was seen, so no failure needs to report it.
        """
        fate = self.fate
        if self.in_transaction:
            fate.state = "open"
            if self.belongs_to_thread and not fate.encloses_thread and self.holds_locks:
                fate.encloses_thread = True
                self._note_thread_has_lock()
        elif fate.state == "open":
            verb = None if succeeded is None else _native.statement_verb(succeeded)
            self.fate = Fate()
            fate.state = "committed" if verb in {"commit", "release"} else "lost"

    # How to wait for the lock and for a session.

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
    async def exclusively(self, work: Callable[[], Awaitable[T]], timeout: Timeout) -> T:
        """Run a call of several statements, between which no other caller uses the connection."""

    @abstractmethod
    async def enter_block(self, timeout: Timeout) -> object | None:
        """Lock out other callers; returns None inside a block of this caller."""

    @abstractmethod
    def leave_block(self, block: object) -> None:
        """Let other callers in again."""

    @abstractmethod
    async def open_by(self, deadline: float | None) -> None:
        """Find the leader and open the database, unless there is a session."""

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

    # For tasks: cancellation.

    def shielded(self) -> AbstractContextManager[object]:
        """Return a block in which a cancelled caller can still roll back."""
        return nullcontext()

    def waits_for_abandoned_replies(self) -> bool:
        """Return whether the next statement would have to wait in `drain`."""
        return False

    # For threads: signal handlers and interrupts.

    def guard(self) -> AbstractContextManager[object]:
        """Return a block that unlocks what a signal handler's exception has left locked in it."""
        return _NO_GUARD

    def check_outside_call(self, sql: str | None = None) -> None:
        """Raise if the caller has interrupted a call, of which it would commit or undo a part.

        `sql` is the statement that the caller wants to run, if it may end a transaction.
        """

    def check_keeps_transaction(self, sql: str) -> None:
        """Raise if a callback's statement would commit or undo a part of the interrupted call."""

    def follow_savepoints(self, sql: str) -> None:
        """Take note of a statement that has succeeded, for `check_keeps_transaction`."""

    def observing(self) -> AbstractContextManager[object]:
        """Return the block in which query loggers and the trace callback run."""
        return _NO_GUARD

    def allowing(self, allowed: Allowed) -> AbstractContextManager[Allowed]:
        """Return a part of a call that limits handlers and callbacks; it gives the outer limit."""
        del allowed
        return nullcontext("everything")

    def one_call(self, deadline: float | None = None) -> AbstractContextManager[object]:
        """Return a block whose statements end together, at `deadline` or an interrupt."""
        del deadline
        return nullcontext()

    def start_statement(self) -> None:
        """Take note of a statement that has got the lock."""

    def was_interrupted(self) -> bool:
        """Return whether an interrupt has ended the `limited` block of the caller."""
        return False
