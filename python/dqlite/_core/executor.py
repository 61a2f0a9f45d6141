"""Runs the statements of a connection in order, and begins and ends its transactions.

The `decider` of an executor says where a statement runs, and what follows its failure. The executor
takes those steps. It is built in layers, and each class derives from the one before it:

| class | job |
|---|---|
| `SessionState` | the state of the session and its transaction |
| `Waiting` | what the subclasses for threads and for tasks must supply |
| `SessionSetup` | the settings and callbacks of a new session |
| `Failover` | the steps that lead to a new session |
| `Recovery` | broken transactions |
| `NearReads` | the second session of the level ``fresh`` |
| `Attempts` | retries of one statement |
| `ShortLock` | statements that travel with the next one |
| `Executor` | the order of statements, implicit transactions, commits |
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator, Iterable
from contextlib import contextmanager
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Literal, Protocol

from dqlite import _native, exceptions
from dqlite._core import foreign_keys
from dqlite._core.options import Options, Timeout, deadline_after
from dqlite._core.query_log import Logger, QueryTimer, shown_text
from dqlite._core.session.short_lock import ShortLock
from dqlite._core.session.waiting import RUN, UNSENT
from dqlite._core.transaction_control import TransactionControl, check_readonly

if TYPE_CHECKING:
    from dqlite._core.functions import Callee

__all__ = ["DELAYED_COMMITS", "PING", "RUN", "UNSENT", "Executor", "Fate"]

PING: Final = "SELECT 1 AS ping"
"""This statement leaves the report of lost temporary objects to the next one."""

_WAITED: Final = _native.Projection("value")
_SESSION_LOST: Final = (True, "")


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


class Executor(ShortLock):
    """Runs one statement at a time on one session at a time; pools keep it between borrowers."""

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
                self._is_pinging = sql == PING
                return await self._run_steps(projection, sql, args, deadline, control, begun=begun)
            finally:
                self._is_pinging = False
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
        has_route = level == "fresh" and self.is_near if self.is_routed else level != "linearizable"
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
                sending = self._attempt_behind(unsent, projection, sql, args, deadline)
            elif control is not None and control.is_read_committed:
                sending = self._attempt_or_delay(projection, sql, args, deadline)
            else:
                sending = self._attempt(projection, sql, args, deadline)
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
                session = await self.ready(deadline)
                if not self.in_transaction:
                    text = (
                        "another caller of this connection has ended the transaction of this call"
                    )
                    raise exceptions.OperationalError(text, outcome="not_sent", retry="no")
                self._run_statement_checks(sql)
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
                    return await self._attempt(_WAITED, "", (wait,), deadline_after(limit))
                return await self._wait_on_session(wait)
            finally:
                self.give_turn(turn)

    def another(self, options: Options) -> Executor:
        """Return an executor without a session that has the same functions and `on_connect`."""
        other = type(self)(options._replace(reconnect=True))
        other.on_connect, other.callee.table = self.on_connect, self.callee.table
        if self.shares_settings and self.leader_session is not None:
            other.first_settings = self.leader_session.settings()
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
        return control.withdraws_begin(error) or (self.address is None and self._may_recover())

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
            if control.is_read_committed and self.trace is None and self._begin_with_next(begin):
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
        return bool(await self._attempt(cell, foreign_keys.ARE_ENFORCED, (), deadline))

    async def _run_implied(self, sql: str, deadline: float | None) -> None:
        if self.trace is not None:
            with self.observing():
                self.trace(sql)
        await self._attempt(RUN, sql, (), deadline)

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
        """Take note that the transaction of this thread has taken the write lock."""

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
            if self.belongs_to_thread and not fate.encloses_thread and self.holds_write_lock:
                fate.encloses_thread = True
                self._note_thread_has_lock()
        elif fate.state == "open":
            verb = None if succeeded is None else _native.statement_verb(succeeded)
            self.fate = Fate()
            fate.state = "committed" if verb in {"commit", "release"} else "lost"
