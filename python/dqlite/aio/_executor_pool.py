"""Pool of connections for the tasks of one event loop."""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from time import monotonic
from typing import Any, NoReturn, TypeAlias

from dqlite import _native, exceptions
from dqlite._core import after_fork, lending
from dqlite._core.options import Options, deadline_after, seconds_left
from dqlite._core.pool_state import Member, PoolLimits, PoolState
from dqlite.aio import _event_loop
from dqlite.aio._executor import Executor
from dqlite.aio._pool_hooks import PoolHooks
from dqlite.aio._pool_waiters import SERVED, Request, Waiter, WaiterTimeouts

_Member: TypeAlias = Member[Executor]


class ExecutorPool(PoolState[Executor, Waiter]):
    """Opens and closes connections, and runs statements on the next free one.

    `Pool` is its public interface. A task maintains the pool in the background while it is open.
    """

    def __init__(
        self, options: Options, limits: PoolLimits, hooks: PoolHooks | None = None
    ) -> None:
        """Start empty; `open` connects."""
        super().__init__(options, limits)
        self.on_connect: Callable[[Executor], Awaitable[None]] | None = None
        """Called for each new session, also for one that a statement opens after a failover."""
        self.hooks = hooks
        self._timeouts = WaiterTimeouts(self.waiters)
        self._resetting: set[_Member] = set()
        self._tasks: set[_event_loop.Task] = set()
        self._loop: _event_loop.Loop | None = None
        self._has_trio = False
        self._closing: list[_event_loop.Pending] = []
        after_fork.register(self)

    def after_fork(self) -> None:
        """Start empty in a forked child; the connections belong to the parent."""
        for member in self._start_empty():
            member.connection.close()

    async def open(self) -> None:
        """Open `min_size` connections in parallel; all or none."""
        self._bind()
        try:
            errors = await _event_loop.gather(
                *(self._open_idle() for _ in range(self.reserve_missing()))
            )
        except BaseException:
            self.terminate()
            raise

        failed = [error for error in errors if error is not None]
        if failed:
            self.terminate()
            raise failed[0]

    async def fill(self, timeout: float | None) -> None:
        """Open what is missing up to `min_size`; PoolTimeoutError if that fails."""
        self._bind()
        missing = [self._open_idle(timeout) for _ in range(self.reserve_missing())]
        for error in await _event_loop.gather(*missing):
            if error is not None:
                text = f"the pool is not open after {timeout} s: {error}"
                raise exceptions.PoolTimeoutError(text) from error

    async def acquire(self, timeout: float | None) -> Executor:
        """Borrow an idle connection or a new one; wait if all are in use."""
        loop = self._bind()
        deadline = deadline_after(timeout)

        turn = self.ask()
        if isinstance(turn, int):
            turn = await self._wait(self._enqueue(turn, loop, timeout, None), timeout)
        member = turn or self.borrow(await self._open(deadline))

        if self.closed or not lending.is_ready(member, self.hooks):
            try:
                self.check_open()
                await lending.prepare(self, member, self.hooks, deadline)
            except BaseException:
                self._remove(member)
                raise
        return member.connection

    async def run(self, request: Request, timeout: float | None) -> Any:
        """Run one statement on an idle connection, or on the first that becomes free."""
        loop = self._bind()
        if self.hooks is not None:
            executor = await self.acquire(timeout)
        elif isinstance(turn := self.ask(), int):
            waiter = self._enqueue(turn, loop, timeout, request)
            try:
                answer = await waiter.answer
            except BaseException as error:  # noqa: BLE001 - continues or raises
                return await self._recover(waiter, error, timeout)
            self.counters.wait_seconds_total += waiter.waited()
            executor = (waiter.member or self.borrow(await self._open(waiter.deadline))).connection
            if answer is not SERVED:
                self.take_back(executor)
                return answer
        else:
            executor = (turn or self.borrow(await self._open(deadline_after(timeout)))).connection

        try:
            future = executor.lane.submit(*request)
            if future is None:
                return await executor.perform(*request)
            try:
                return await future
            except BaseException as error:  # noqa: BLE001 - continues or raises
                return await executor.recover(error, future, *request)
        finally:
            self.take_back(executor)

    def take_back(self, executor: Executor) -> None:
        """Return a borrowed connection; an open transaction is rolled back in the background."""
        member = self.borrowed.pop(executor, None)
        if member is None:
            if executor.closed:
                return  # it was closed, or the pool has moved to another event loop
            text = "this connection is not one of this pool"
            raise exceptions.InterfaceError(text)

        executor.close_block()
        executor.options = self.options  # the borrower may have changed some

        has_reset = self.hooks is not None and self.hooks.reset is not None
        needs_reset = not executor.lane.is_clean() and lending.drop_results(executor)
        if (needs_reset or has_reset or executor.is_locked_by_block) and not executor.closed:
            self._resetting.add(member)
            self._start_task(self._reset(member))
        else:
            self._settle(member)

    def forget(self, executor: Executor) -> None:
        """Remove a connection that its borrower has closed or left to the garbage collector."""
        member = self.borrowed.get(executor)
        if member is not None:
            self._remove(member)

    def expire(self) -> None:
        """Renew all sessions: of idle connections now, of borrowed ones after their return."""
        super().expire()
        for member in self._resetting:
            member.expires = 0.0

    async def close(self, timeout: float | None = None) -> None:
        """Refuse further use, wait for borrowed connections, and close everything.

        It also waits for the connections that the calling task has borrowed. After
        ``create_task(job(await pool.acquire()))``, nothing shows that another task has one. If the
        program ended then, ``asyncio.run`` would cancel that job and lose its transaction.
        """
        self.refuse()

        begun, deadline = monotonic(), deadline_after(timeout)
        while self.borrowed:
            returned: _event_loop.Pending = _event_loop.running().create_future()
            self._closing.append(returned)
            left = seconds_left(deadline)
            if left is not None and left <= lending.LONG_CLOSE_S:
                if not await _event_loop.is_over(returned, left):
                    break
            elif not await _event_loop.is_over(returned, lending.LONG_CLOSE_S):
                for executor in self.borrowed:
                    lending.report_long_close(monotonic() - begun, executor, "a task")

        tasks = list(self._tasks)
        self.terminate()
        for task in tasks:
            await _event_loop.is_over(task, None)

    def terminate(self) -> None:
        """Close everything at once."""
        self.refuse()
        self._cancel_tasks()

        for member in self.take_all():
            member.connection.break_transaction()
            member.connection.close()
        self._wake_closing()

    def discard(self) -> None:
        """Close from any thread, as the garbage collector does."""
        self.closed = True
        for member in (*self.idle.values(), *self.borrowed.values()):
            member.connection.discard()

    async def maintain(self) -> None:
        """Close idle connections that are expired or unused; refill up to `min_size`."""
        self.remove_idle([number for number, member in self.idle.items() if member.is_expired()])
        for _ in range(self.reserve_missing()):
            with contextlib.suppress(exceptions.Error):
                self._settle(await self._open(None))

    def maintenance_interval(self) -> float:
        """Return the seconds between two calls of `maintain`."""
        return min(max(min(self.limits.max_idle, self.limits.max_lifetime) / 4, 0.05), 1.0)

    def _bind(self) -> _event_loop.Loop:
        """Return the running event loop. The pool moves to it if its own one runs no more."""
        loop = _event_loop.running()
        self.check_open()
        if self._loop is loop:
            return loop

        if self._loop is not None:
            if self._loop.is_running():
                text = (
                    "pool is bound to a different event loop, which is running: "
                    "create one pool for each event loop"
                )
                raise exceptions.InterfaceError(text)
            self._leave_loop(self._loop)

        self._loop = loop
        self._has_trio = hasattr(loop, "wait_for")
        self._start_task(_maintain(weakref.ref(self)))
        return loop

    def _leave_loop(self, loop: _event_loop.Loop) -> None:
        """Close everything that belongs to an event loop that runs no more."""
        if not loop.is_closed():
            for task in self._tasks:
                loop.call_soon_threadsafe(task.cancel)
        for member in self._start_empty():
            member.connection.discard()

    def _start_empty(self) -> list[_Member]:
        """Forget the event loop and what belongs to it; return the connections."""
        members = [*self.take_all(), *self._resetting]
        self._resetting.clear()
        self._tasks.clear()
        self._closing.clear()
        self._timeouts = WaiterTimeouts(self.waiters)
        self._loop = None
        return members

    async def _open_idle(self, timeout: float | None = None) -> None:
        self._settle(await self._open(deadline_after(timeout)))

    async def _open(self, deadline: float | None) -> _Member:
        """Open a connection in a reserved place."""
        member = Member(Executor(self.options), self.leader_lost)
        member.connection.setup.on_connect = self.on_connect
        try:
            await lending.connect(self, member, self.hooks, deadline)
            self.check_open()
        except BaseException:
            member.connection.close()
            self.release_place()
            raise
        return member

    def _enqueue(
        self, ticket: int, loop: _event_loop.Loop, timeout: float | None, request: Request | None
    ) -> Waiter:
        started = monotonic()
        deadline = None if timeout is None else started + timeout
        waiter = Waiter(ticket, _native.Answer(loop, self._has_trio), started, deadline, request)
        self.enqueue(waiter)
        if deadline is not None:
            self._timeouts.schedule(loop, deadline)
        return waiter

    async def _wait(self, waiter: Waiter, timeout: float | None) -> _Member | None:
        try:
            await waiter.answer
        except BaseException as error:  # noqa: BLE001 - raises
            self._give_up(waiter, error, timeout)
        self.counters.wait_seconds_total += waiter.waited()
        return waiter.member

    def _give_up(self, waiter: Waiter, error: BaseException, timeout: float | None) -> NoReturn:
        """Clean up after a waiter that gets no connection, and raise."""
        self.counters.wait_seconds_total += waiter.waited()
        if waiter.is_served():  # in the moment in which the task was cancelled
            self.decline(waiter.member)
            raise error
        self.cancel(waiter)
        if isinstance(error, TimeoutError):
            raise self.timed_out(timeout) from error
        raise error

    async def _recover(self, waiter: Waiter, error: BaseException, timeout: float | None) -> Any:
        """Continue after the request of a waiter has failed, if it was sent at all."""
        if waiter.member is None or waiter.request is None:
            self._give_up(waiter, error, timeout)
        self.counters.wait_seconds_total += waiter.waited()
        executor = waiter.member.connection
        try:
            return await executor.recover(error, waiter.answer, *waiter.request)
        finally:
            self.take_back(executor)

    def _settle(self, member: _Member) -> None:
        """Return a clean connection; an expired one is closed instead."""
        if member.is_expired():
            self.remove(member)
        else:
            self.put_back(member)
        self._wake_closing()

    def _remove(self, member: _Member) -> None:
        self.remove(member)
        self._wake_closing()

    async def _reset(self, member: _Member) -> None:
        try:
            await member.connection.wait_for_calls_of_block()  # one may begin a transaction
            if lending.drop_results(member.connection):
                await member.connection.reset()
            if self.hooks is not None:
                await self.hooks.call_reset(member.connection)
        except Exception:  # noqa: BLE001 - no caller is left; the connection is closed instead
            member.connection.close()
        finally:
            if member in self._resetting:  # else the pool has closed it
                self._resetting.remove(member)
                self._settle(member)

    def _wake_closing(self) -> None:
        """Let `close` check again whether connections are borrowed."""
        closing, self._closing = self._closing, []
        for returned in closing:
            if not returned.done():
                returned.set_result(None)

    def _cancel_tasks(self) -> None:
        for task in self._tasks:
            task.cancel()

        # A task that is cancelled before its first step cannot close its connection.
        while self._resetting:
            self.remove(self._resetting.pop())

    def _start_task(self, work: Coroutine[Any, Any, None]) -> None:
        task = _event_loop.start(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


async def _maintain(reference: weakref.ref[ExecutorPool]) -> None:
    """Maintain a pool until it is closed or garbage-collected."""
    while (pool := reference()) is not None and not pool.closed:
        await pool.maintain()
        interval = pool.maintenance_interval()
        del pool
        await _event_loop.sleep(interval)
