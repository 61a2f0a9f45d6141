"""Runs the statements of an asyncio connection: locking, retries, transactions."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from dqlite import _native, exceptions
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
from dqlite._core.statement_retry import StatementAttempts
from dqlite._core.transaction_control import check_readonly
from dqlite._query_log import Logger, QueryTimer, shown_text
from dqlite._sql.text import classify
from dqlite.aio import _event_loop
from dqlite.aio._executemany import Sets, perform_many

_BLOCKS: Final[ContextVar[tuple[object, ...]]] = ContextVar("dqlite_blocks", default=())
"""The transaction blocks around the running task, including those of the task that started it."""

if TYPE_CHECKING:
    Pending: TypeAlias = _native.Answer | _event_loop.Pending

_ROLLBACK: Final = _native.Projection("result")


class _Block:
    """Code that has the connection to itself: a transaction, or the statements of one call."""

    __slots__ = ("is_transaction",)

    def __init__(self, is_transaction: bool) -> None:
        self.is_transaction = is_transaction


class Executor(SessionState):
    """Runs statements on one session; `Connection` objects use it, and pools keep it.

    There are two ways to run a statement. `lane.submit` sends it at once, if the connection is idle
    and has no loggers; `recover` handles errors of this fast path. `perform` does everything else.
    """

    def __init__(self, options: Options) -> None:
        """Start without a session; nothing is sent."""
        self.lane = _native.Lane(_BLOCKS, options.timeout)
        super().__init__(options)
        self.readonly = 0
        """The number of read-only blocks around the running task."""
        self.loggers: list[Logger] = []
        self.trace: Callable[[str], object] | None = None
        self._block: _Block | None = None
        self._loop: _event_loop.Loop | None = None
        self._deadline: float | None = None
        """The latest end of statements inside a block; see `limited`."""
        self.on_connect: Callable[[Executor], Awaitable[None]] | None = None
        self.update_fast_path()

    def adopt(self, session: _native.Connection) -> None:
        """Use a new session."""
        super().adopt(session)
        self.lane.use(session)

    def mark(self, *, broken: bool) -> None:
        """Set whether the open transaction can only be rolled back."""
        super().mark(broken=broken)
        self.update_fast_path()

    def set_consistency(self, level: consistency.Consistency) -> None:
        """Change the level of later statements."""
        super().set_consistency(level)
        self.update_fast_path()

    def update_fast_path(self) -> None:
        """Allow the fast path if no state, logger or consistency level needs `perform`."""
        looks = self.trace is not None or bool(self.loggers)
        is_limited = self.readonly > 0 or self._deadline is not None
        confirms = self.options.consistency == "linearizable"
        self.lane.shut(self.broken or self.closed or is_limited or looks or confirms)

    def remove_loggers(self) -> None:
        """Remove all loggers."""
        if self.trace is not None or self.loggers:
            self.trace, self.loggers = None, []
            self.update_fast_path()

    def count_readers(self, more: int) -> None:
        """Enter (1) or leave (-1) a read-only block. For transactions."""
        self.readonly += more
        self.update_fast_path()

    @contextmanager
    def limited(self, deadline: float) -> Generator[None]:
        """End all statements inside a transaction block at `deadline`."""
        outer = self._deadline
        self._deadline = deadline if outer is None else min(deadline, outer)
        self.update_fast_path()
        try:
            yield
        finally:
            self._deadline = outer
            self.update_fast_path()

    def seconds(self, timeout: Timeout) -> float | None:
        """Return the timeout of a statement."""
        seconds = self.options.timeout if timeout is ... else timeout
        if self._deadline is None or not self.lane.is_inside():
            return seconds
        left = max(self._deadline - monotonic(), 0.0)
        return left if seconds is None else min(seconds, left)

    async def perform(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        timeout: Timeout = ...,
    ) -> Any:
        """Run one statement and return its result in the shape of `projection`.

        Waits for earlier statements, connects and retries where necessary; `timeout` limits all of
        it.
        """
        seconds = self.seconds(timeout)
        deadline = None if seconds is None else monotonic() + seconds
        begun = monotonic() if self.loggers else 0.0
        await _event_loop.checkpoint()
        inside = await self.take_turn(seconds)
        try:
            if self.readonly:
                check_readonly(*classify(sql))
            if self.trace is not None:
                self.trace(shown_text(sql, args))
            if begun:
                return await self._perform_logged(
                    QueryTimer(sql, args, begun), projection, sql, args, deadline
                )
            return await self._attempt(projection, sql, args, deadline, None)
        finally:
            self.lane.give(inside)

    async def _perform_logged(
        self,
        watch: QueryTimer,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
    ) -> Any:
        try:
            answer = await self._attempt(projection, sql, args, deadline, None)
        except exceptions.Error as error:
            watch.over(self.loggers, self.address, error=error)
            raise
        watch.over(self.loggers, self.address, answer)
        return answer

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
        inside = self.lane.is_inside()
        if not isinstance(error, exceptions.Error):
            if self._abandon(future, sql):
                self.lane.give(inside)
            raise error
        seconds = self.options.timeout if timeout is ... else timeout
        deadline = None if seconds is None else monotonic() + seconds - self.lane.age()
        try:
            replaced = self.replace_pragma(error, sql)
            if replaced is not None:
                return await self._attempt(projection, replaced, (), deadline, None)
            attempts = await self._pause(error, sql, None, deadline)
            return await self._attempt(projection, sql, args, deadline, attempts)
        finally:
            self.lane.give(inside)

    def _abandon(self, future: Pending, sql: str) -> bool:
        """Abandon a statement; return whether the lock is still held."""
        if self.session is not None and self.session.forget(future):
            self.abandoned(sql)
            return True
        return future.done() and not future.cancelled() and future.exception() is not None

    async def take_turn(self, seconds: float | None) -> bool:
        """Lock the connection for one statement; return whether this is inside a block."""
        inside = self.lane.is_inside()
        if not self.lane.take(inside):
            await self._queue(seconds, inside=inside)
        return inside

    async def _attempt(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
        attempts: StatementAttempts | None,
    ) -> Any:
        while True:
            try:
                session = self.session
                if session is None or not self.usable():
                    if self.broken and _native.statement_kind(sql) == "rollback":
                        return await self._roll_back(deadline)
                    session = await self.ready(deadline)
                confirmation = consistency.confirmation(self.options.consistency, session, sql)
                future = None
                if confirmation != "fence" or await self._write_fence(session, deadline):
                    left, barrier = seconds_left(deadline, monotonic()), confirmation == "barrier"
                    future = session.submit(projection, sql, args, left, barrier=barrier)
                if future is not None:
                    return await self.answer(session, future, sql)
                await self.ready(deadline)
            except exceptions.Error as error:
                replaced = self.replace_pragma(error, sql)
                if replaced is None:
                    attempts = await self._pause(error, sql, attempts, deadline)
                else:
                    sql, args = replaced, ()

    async def _write_fence(self, session: _native.Connection, deadline: float | None) -> bool:
        """Let a majority confirm the leader; return False if the session cannot send."""
        write, create = consistency.FENCE
        try:
            try:
                return await self._run(session, write, deadline)
            except exceptions.OperationalError as error:
                if not consistency.is_missing_table(error):
                    raise
            created = await self._run(session, create, deadline)
            return created and await self._run(session, write, deadline)
        except exceptions.Error as error:
            raise consistency.not_read(error) from error.__cause__

    async def _run(self, session: _native.Connection, sql: str, deadline: float | None) -> bool:
        future = session.submit(_ROLLBACK, sql, (), seconds_left(deadline, monotonic()))
        if future is not None:
            await self.answer(session, future, sql)
        return future is not None

    async def perform_many(
        self, projection: _native.Projection, sql: str, sets: Sets, timeout: Timeout
    ) -> Any:
        """Run one statement with each set of parameters; all take effect or none."""
        return await perform_many(self, projection, sql, sets, timeout)

    def note(self, error: exceptions.Error, sql: str) -> None:
        """Update the state after an error that is not retried."""
        if isinstance(error, exceptions.StatementTimeoutError):
            self.abandoned(sql)
        elif self.session is not None:
            self.judge(self.session)

    async def _pause(
        self,
        error: exceptions.Error,
        sql: str,
        attempts: StatementAttempts | None,
        deadline: float | None,
    ) -> StatementAttempts:
        """Wait before the next attempt of `sql`; raise `error` if there is none."""
        if self.session is not None and may_have_rolled_back(self.session, error):
            await self._settle(self.session, deadline)
        attempts, pause = self.failed(error, sql, attempts)
        if deadline is not None and monotonic() + pause >= deadline:
            raise error
        await _event_loop.sleep(pause)
        return attempts

    async def _settle(self, session: _native.Connection, deadline: float | None) -> None:
        """Check whether a constraint error has ended the transaction.

        A block around the statement can then only roll back.
        """
        try:
            for question in TRANSACTION_TEST:
                left = seconds_left(deadline, monotonic())
                future = session.submit(_ROLLBACK, question, (), left)
                if future is None:
                    return
                await self.answer(session, future, question)
        except exceptions.StatementTimeoutError:
            self.abandoned(TRANSACTION_TEST[0])
        except exceptions.Error:
            return  # the transaction is open, or the session is lost
        if self._is_in_transaction_block() and self.lane.is_inside():
            self.mark(broken=True)

    async def answer(self, session: _native.Connection, future: Pending, sql: str) -> Any:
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
        """Find the leader and open the database, unless there is a session."""
        await self.ready(None if timeout is None else monotonic() + timeout)

    def close(self) -> None:
        """Close the session and refuse further use; idempotent."""
        self.closed = True
        self.lane.shut(True)
        self.terminate()

    def needs_reset(self) -> bool:
        """Return whether a transaction or an unread result is left."""
        if self.lane.is_clean():
            return False
        session = self.session
        if session is not None and not session.closed:
            session.leave_all()
        if self.in_transaction or session is None or session.closed:
            return self.in_transaction
        return session.draining

    async def reset(self) -> None:
        """Roll back within a second, or close the session."""
        try:
            await self._roll_back(monotonic() + 1.0)
        except exceptions.Error:
            self.terminate()

    def discard(self, on_lost: Callable[[Executor], None] | None = None) -> None:
        """Close from any thread, as the garbage collector does; the event loop does the work."""
        self.closed = True
        loop = self._loop
        if loop is None or loop.is_closed():
            self.terminate()
            return
        inside = _event_loop.is_inside(loop)
        for call in (self.terminate, *(() if on_lost is None else (partial(on_lost, self),))):
            if inside:
                call()
            else:
                loop.call_soon_threadsafe(call)

    async def enter_block(self, timeout: Timeout, *, is_transaction: bool = True) -> object | None:
        """Lock out tasks outside this block; returns None inside a block of this connection."""
        if self.lane.is_inside():
            return None
        if not self.lane.take(False):
            await self._queue(self.options.timeout if timeout is ... else timeout, inside=False)
        self._block = block = _Block(is_transaction)
        self.lane.set_block(block)
        _BLOCKS.set((*_BLOCKS.get(), block))
        return block

    def leave_block(self, block: object) -> None:
        """Let other tasks in again."""
        _BLOCKS.set(tuple(outer for outer in _BLOCKS.get() if outer is not block))
        if self._block is block:
            self._unlock()

    def close_block(self) -> None:
        """Close the connection if a block is still open. For pools.

        The task of the block could otherwise use the connection later.
        """
        if self._block is not None:
            self.close()
            self._unlock()

    def _is_in_transaction_block(self) -> bool:
        return self._block is not None and self._block.is_transaction

    def _unlock(self) -> None:
        self._block = None
        self.lane.set_block(None)
        self.lane.give(False)

    async def _queue(self, seconds: float | None, *, inside: bool) -> None:
        """Wait for the lock, after earlier callers."""
        loop = _event_loop.running()
        place: _event_loop.Pending = loop.create_future()
        self.lane.queue(inside, place)
        timer = None if seconds is None else loop.call_later(seconds, _expire, place)
        try:
            await place
        except TimeoutError as error:
            holder = "a transaction" if self._is_in_transaction_block() else "another call"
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

    async def ready(self, deadline: float | None) -> _native.Connection:
        """Return a session that can run a statement, or raise."""
        self.check()
        session = self.session
        if session is not None and session.draining:
            await self._drain(session, deadline)
        if session is None or session.closed:
            session = await self._new_session(deadline)
            self.adopt(session)
        return session

    async def _new_session(
        self, deadline: float | None, tries: int = SET_UP_TRIES
    ) -> _native.Connection:
        """Open a session with the leader, and set it up."""
        session = await self._dial(deadline)
        try:
            if self.options.disables_foreign_keys:
                left = seconds_left(deadline, monotonic())
                with applying_settings():
                    future = session.submit(_ROLLBACK, NO_FOREIGN_KEYS, (), left)
                    if future is not None:
                        await self.answer(session, future, NO_FOREIGN_KEYS)
            if self.on_connect is not None:
                await self._call_on_connect(session, self.on_connect)
        except exceptions.ConnectionFailedError as error:
            if tries == 1 or not error.retryable:
                raise
            return await self._new_session(deadline, tries - 1)
        return session

    async def _call_on_connect(
        self, session: _native.Connection, greet: Callable[[Executor], Awaitable[None]]
    ) -> None:
        """Call `on_connect` with a temporary executor that uses the new session."""
        guest = Executor(self.options._replace(reconnect=False))
        guest._loop = self._loop
        guest.adopt(session)
        try:
            await greet(guest)
        except BaseException:
            session.terminate()
            raise

    async def _drain(self, session: _native.Connection, deadline: float | None) -> None:
        """Wait until the replies of cancelled statements have arrived."""
        left = seconds_left(deadline, monotonic())
        if not await _event_loop.is_over(session.drained(), left):
            text = "the reply of a cancelled statement did not end in time"
            raise exceptions.StatementTimeoutError(text, outcome="not_sent", retry="here")

    async def _roll_back(self, deadline: float | None) -> None:
        """End a broken transaction."""
        self.mark(broken=False)
        session = self.session
        if session is None or session.closed:
            return
        try:
            if session.draining:
                await self._drain(session, deadline)
            left = seconds_left(deadline, monotonic())
            future = session.submit(_ROLLBACK, "ROLLBACK", (), left)
            if future is not None:
                await self.answer(session, future, "ROLLBACK")
        except exceptions.OperationalError:
            if session.in_transaction:
                self.terminate()  # this rolls back, too
        except BaseException:
            self.terminate()
            raise

    async def _dial(self, deadline: float | None) -> _native.Connection:
        """Connect in a native thread, which reports the end through a socket pair."""
        loop = _event_loop.running()
        if self._loop not in {None, loop}:
            text = (
                f"connection {self.options.name!r} is bound to a different event loop: "
                "open a connection in each event loop, or use a pool"
            )
            raise exceptions.InterfaceError(text)
        self._loop = loop
        seconds = self.options.config.connect_timeout
        if deadline is not None:
            seconds = min(seconds, max(deadline - monotonic(), 0.0))
        dial = _native.Dial(self.options.config, seconds)
        done: _event_loop.Pending = loop.create_future()
        loop.add_reader(dial.fileno(), _resolve, done)
        try:
            await done
        except BaseException:
            dial.cancel()
            raise
        finally:
            loop.remove_reader(dial.fileno())
        session = dial.result()
        session.attach(loop)
        return session


def _resolve(done: _event_loop.Pending) -> None:
    if not done.done():
        done.set_result(None)


def _expire(place: _event_loop.Pending) -> None:
    if not place.done():
        place.set_exception(TimeoutError())
