"""The executor of a connection for asyncio and trio: the fast path, and cancellation."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator, Iterable
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

from dqlite import _native, exceptions
from dqlite._core import enclosing, executor
from dqlite._core.functions import Callee
from dqlite._core.options import Options, Timeout, deadline_after, seconds_left
from dqlite._core.session import attempts, near_reads
from dqlite.aio import _event_loop

T = TypeVar("T")

_BLOCKS: Final[ContextVar[tuple[object, ...]]] = ContextVar("dqlite_blocks", default=())
"""The transaction blocks around the running task, including those of the task that started it."""

if TYPE_CHECKING:
    Pending: TypeAlias = _native.Answer | _event_loop.Pending

ROLLBACK_MAX: Final = 5.0
"""The timeout of a rollback in a cancelled scope, in seconds."""


class _Block:
    """Code that has the connection to itself: a transaction, or the statements of one call."""

    __slots__ = ("is_transaction",)

    def __init__(self, is_transaction: bool) -> None:
        self.is_transaction = is_transaction


class _Mark:
    """A place in the queue of a block, at which an action runs instead of a statement."""

    def __init__(self, action: Callable[[], None]) -> None:
        self._action = action

    def done(self) -> bool:
        return False

    def set_result(self, _result: None, /) -> None:
        self._action()


class Executor(executor.Executor):
    """Waits in the event loop.

    There are two ways to run a statement. `lane.submit` sends it at once, if the connection is idle
    and has no loggers; `recover` handles errors of this fast path. `perform` does everything else.

    The tasks that a block has started can be in the middle of a call when the block ends. Other
    tasks get the connection only after those calls, which fail if the block was aborted.
    """

    def __init__(self, options: Options, callee: Callee | None = None) -> None:
        """Start without a session; nothing is sent."""
        super().__init__(options, callee)
        self.lane = _native.Lane(_BLOCKS, executor.DELAYED_COMMITS, self.decider, options.timeout)
        self._block: _Block | None = None
        self.is_locked_by_block = False
        """Whether a block has the connection, or the calls that have outlived their block."""
        self._exclusive_caller: object = None
        """The task that has the turn inside a block for all statements of its call."""
        self._has_aborted_calls = False
        """Whether the calls that have the turn belong to a transaction that was aborted."""
        self._loop: _event_loop.Loop | None = None
        self._deadline: float | None = None
        """The latest end of statements inside a block; see `limited`."""
        self.settings_changed()

    def mark(self, *, broken: bool) -> None:
        """Set whether the open transaction can only be rolled back."""
        super().mark(broken=broken)
        self.settings_changed()

    def set_busy_timeout(self, seconds: float) -> None:
        """Change the wait for the write lock."""
        super().set_busy_timeout(seconds)
        self.settings_changed()

    def set_migrating(self, *, migrating: bool) -> None:
        """Suspend the default timeout for a migration."""
        super().set_migrating(migrating=migrating)
        self.settings_changed()

    def settings_changed(self) -> None:
        """Open or close the fast path. The end of each turn does that, too."""
        # The fast path has the timeout of the options.
        has_usual_timeout = self._deadline is None and not self._is_migrating
        self.lane.use(self.session, self.near.parked, has_usual_timeout and self.can_send_at_once())

    @contextmanager
    def limited(self, deadline: float) -> Generator[None]:
        """End all statements inside a transaction block at `deadline`."""
        outer = self._deadline
        self._deadline = deadline if outer is None else min(deadline, outer)
        self.settings_changed()
        try:
            yield
        finally:
            self._deadline = outer
            self.settings_changed()

    def seconds(self, timeout: Timeout) -> float | None:
        """Return the timeout of a statement."""
        seconds = self.timeout if timeout is ... else timeout
        if self._deadline is None or not self.lane.is_inside():
            return seconds
        left = max(self._deadline - monotonic(), 0.0)
        return left if seconds is None else min(seconds, left)

    def shielded(self) -> AbstractContextManager[object]:
        """Return a block in which a cancelled task can still roll back."""
        return _event_loop.shield(ROLLBACK_MAX)

    async def sleep(self, seconds: float) -> None:
        """Wait before a retry."""
        await _event_loop.sleep(seconds)

    async def recover(  # noqa: PLR0917 - the arguments of `perform`
        self,
        error: BaseException,
        future: Pending,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        timeout: Timeout = ...,
    ) -> Any:
        """Handle an error of the fast path: retry the statement if that is safe, or raise.

        The lock of the connection is still held, unless the statement has succeeded.
        """
        inside = self.is_locked_by_block  # the block itself may have ended since the call
        if not isinstance(error, exceptions.Error):
            if self._abandon(future, sql):
                self.give_turn(inside)
            raise error
        seconds = self.timeout if timeout is ... else timeout
        begun = monotonic() - self.lane.age()
        deadline = None if seconds is None else begun + seconds
        try:
            return await attempts.attempt(self, projection, sql, args, deadline, (error, begun))
        finally:
            self.give_turn(inside)

    def _abandon(self, future: Pending, sql: str) -> bool:
        """Abandon a statement; return whether the lock is still held."""
        if self.session is not None and self.session.forget(future):
            self.abandoned(sql)
            return True
        return future.done() and not future.cancelled() and future.exception() is not None

    async def take_turn(self, seconds: float | None) -> bool | None:
        """Lock the connection for one statement; return whether this is inside a block.

        The result is None if the caller has the turn already.
        """
        await _event_loop.checkpoint()
        if self._is_exclusive_caller():
            return None

        inside = self.lane.is_inside()
        if not self.lane.take(inside):
            await self._queue(seconds, inside=inside)
        return inside

    def give_turn(self, turn: bool | None) -> None:
        """Unlock the connection after one statement."""
        self.settings_changed()
        if turn is not None:
            self.lane.give(turn)

    async def exclusively(self, work: Callable[[], Awaitable[T]], timeout: Timeout) -> T:
        """Keep the other tasks of a block from running statements between those of `work`.

        Outside a block, `work` needs a block of its own.
        """
        if not self.lane.is_inside():
            return await work()

        turn = await self.take_turn(self.seconds(timeout))
        try:
            self._exclusive_caller = enclosing.current_caller()
            return await work()
        finally:
            self._exclusive_caller = None
            self.give_turn(turn)

    def _is_exclusive_caller(self) -> bool:
        caller = self._exclusive_caller
        return caller is not None and caller == enclosing.current_caller()

    def abort_transaction(self) -> None:
        """End the transaction without a wait. The calls that would have run in it fail."""
        super().abort_transaction()

        def admit_calls() -> None:
            self._has_aborted_calls = False

        self._has_aborted_calls = True
        self._after_calls_of_block(admit_calls)

    def _refuse_aborted_call(self) -> None:
        """Raise instead of sending a statement that would commit without its transaction."""
        if self._has_aborted_calls:
            text = (
                "the transaction block of this call was rolled back while the call waited; "
                "await the tasks of a block before you leave the block"
            )
            raise exceptions.OperationalError(text, outcome="not_sent", retry="no")

    def _after_calls_of_block(self, action: Callable[[], None]) -> None:
        """Call `action` once the calls that have or await the turn inside a block have ended."""
        lane = self.lane

        def act() -> None:
            action()
            lane.give(True)

        if lane.take(True):
            act()
        else:
            lane.queue(True, _Mark(act))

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
        self._refuse_aborted_call()
        future = session.submit(projection, sql, args, seconds_left(deadline), barrier=barrier)
        if future is None:
            # Nothing is sent in a cancelled scope of trio, and the caller would try for ever.
            await _event_loop.checkpoint()
            return executor.UNSENT
        return await self._answer(session, future, sql)

    async def _send_sets(
        self,
        session: _native.Connection,
        projection: _native.Projection,
        sql: str,
        sets: Iterable[Any],
        deadline: float | None,
    ) -> Any:
        self._refuse_aborted_call()
        future = session.submit_many(projection, sql, sets, seconds_left(deadline))
        if future is None:
            text = f"connection {self.options.name!r} lost its session"
            raise exceptions.ConnectionFailedError(text, outcome="refused", retry="transaction")
        return await self._answer(session, future, sql)

    async def _answer(self, session: _native.Connection, future: Pending, sql: str) -> Any:
        """Wait for the answer; abandon the statement if the caller is cancelled."""
        try:
            return await future
        except exceptions.Error:
            raise
        except BaseException:
            session.forget(future)
            self.abandoned(sql)
            raise

    @property
    def loop(self) -> _event_loop.Loop | None:
        """The event loop of this connection, once it has connected."""
        return self._loop

    async def open(self, timeout: float | None = None) -> None:
        """Find the leader and open the database within `timeout` seconds."""
        await self.open_by(deadline_after(timeout))

    async def open_by(self, deadline: float | None) -> None:
        """Find the leader and open the database, unless there is a session."""
        if not (self.near.is_current and self.in_transaction):
            await near_reads.ready(self, deadline)
            self.settings_changed()

    def close(self) -> None:
        """Close the session and refuse further use; idempotent."""
        self.closed = True
        self.settings_changed()
        self.terminate()

    def break_transaction(self) -> None:
        """Let the commit of an open transaction fail, before somebody else ends its session.

        That commit would otherwise find no transaction, and return as if it had succeeded.
        """
        if self.in_transaction:
            self.mark(broken=True)

    def waits_for_abandoned_replies(self) -> bool:
        """Return whether the reply to a cancelled statement is outstanding."""
        return self.session is not None and self.session.draining

    def discard(self, on_lost: Callable[[Executor], None] | None = None) -> None:
        """Close from any thread, as the garbage collector does; the event loop does the work."""
        self.closed = True
        loop = self._loop
        if loop is None or loop.is_closed() or (self.session is not None and self.session.foreign):
            self.break_transaction()
            self.terminate()
            return

        calls: list[Callable[[], None]] = [self.break_transaction, self.terminate]
        if on_lost is not None:
            calls.append(partial(on_lost, self))

        inside = _event_loop.is_inside(loop)
        for call in calls:
            if inside:
                call()
            else:
                loop.call_soon_threadsafe(call)

    async def enter_block(self, timeout: Timeout, *, is_transaction: bool = True) -> object | None:
        """Lock out tasks outside this block; returns None inside a block of this connection."""
        if self.lane.is_inside() or self._is_exclusive_caller():
            return None
        if not self.lane.take(False):
            await self._queue(self.timeout if timeout is ... else timeout, inside=False)
        self._block = block = _Block(is_transaction)
        self.is_locked_by_block = True
        self.lane.set_block(block)
        _BLOCKS.set((*_BLOCKS.get(), block))
        return block

    async def begin_block(self, sql: str, timeout: Timeout) -> bool:
        """Run the first statement of a block, unless its reasons have ended before its turn.

        The block of the task that has started this one may end meanwhile. The statement would then
        begin a transaction that no block keeps to itself, and other tasks would join it.
        """
        was_in_transaction = self.in_transaction

        def is_still_right() -> bool:
            if self.closed:
                return True  # the statement reports that
            has_connection = self.lane.is_inside() or self._is_exclusive_caller()
            return has_connection and self.in_transaction == was_in_transaction

        return (
            await self.perform(executor.RUN, sql, (), timeout, only_if=is_still_right) is not None
        )

    def leave_block(self, block: object) -> None:
        """Let other tasks in again."""
        _BLOCKS.set(tuple(outer for outer in _BLOCKS.get() if outer is not block))
        if self._block is block:
            self._unlock()

    async def wait_for_calls_of_block(self) -> None:
        """Wait until the calls that have outlived their block have ended. For pools."""
        if self.is_locked_by_block:
            self.give_turn(await self.take_turn(self.timeout))

    def close_block(self) -> None:
        """Close the connection if a block is still open. For pools.

        The task of the block could otherwise use the connection later.
        """
        if self._block is not None:
            self.close()
            self._unlock()

    def is_inside_transaction_block(self) -> bool:
        return self._has_transaction_block() and self.lane.is_inside()

    def _has_transaction_block(self) -> bool:
        return self._block is not None and self._block.is_transaction

    def _unlock(self) -> None:
        def admit_others() -> None:
            self.is_locked_by_block = False
            self.lane.give(False)

        self._block = None
        self.lane.set_block(None)
        self._after_calls_of_block(admit_others)

    async def _queue(self, seconds: float | None, *, inside: bool) -> None:
        """Wait for the lock, after earlier callers."""
        loop = _event_loop.running()
        place: _event_loop.Pending = loop.create_future()
        self.lane.queue(inside, place)
        timer = None if seconds is None else loop.call_later(seconds, _expire, place)
        try:
            await place
        except TimeoutError as error:
            holder = "a transaction" if self._has_transaction_block() else "another call"
            text = f"waited {seconds} s for {holder} on connection {self.options.name!r}"
            raise exceptions.StatementTimeoutError(
                text, outcome="not_sent", retry="here"
            ) from error
        except BaseException:
            if place.done() and not place.cancelled() and place.exception() is None:
                self.lane.give(inside)
            raise
        finally:
            if timer is not None:
                timer.cancel()

    def guest(self) -> Executor:
        guest = Executor(self.options.for_guest(), self.callee)
        guest._loop = self._loop
        return guest

    async def drain(self, session: _native.Connection, deadline: float | None) -> None:
        """Wait until the replies of cancelled statements have arrived."""
        left = seconds_left(deadline)
        if session.draining and not await _event_loop.is_over(session.drained(), left):
            text = "the reply of a cancelled statement did not end in time"
            raise exceptions.StatementTimeoutError(text, outcome="not_sent", retry="here")

    async def dial(self, config: _native.Config, seconds: float) -> _native.Connection:
        """Connect in a native thread, which reports the end through a descriptor."""
        loop = _event_loop.running()
        if self._loop not in {None, loop}:
            text = (
                f"connection {self.options.name!r} is bound to a different event loop: "
                "open a connection in each event loop, or use a pool"
            )
            raise exceptions.InterfaceError(text)
        self._loop = loop
        dial = _native.Dial(config, seconds)
        done: _event_loop.Pending = loop.create_future()
        selector = _event_loop.selector(loop)
        selector.add_reader(dial.fileno(), _resolve, done)
        try:
            await done
        except BaseException:
            dial.cancel()
            raise
        finally:
            selector.remove_reader(dial.fileno())
        session = dial.result()
        session.attach(loop, selector)
        return session


def _resolve(done: _event_loop.Pending) -> None:
    if not done.done():
        done.set_result(None)


def _expire(place: _event_loop.Pending) -> None:
    if not place.done():
        place.set_exception(TimeoutError())
