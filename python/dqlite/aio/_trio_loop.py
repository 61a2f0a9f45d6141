"""An event loop interface for trio, with the methods that the native module uses.

System tasks watch the sockets and end with the trio run. Callers wait in their own cancel scopes.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine, Sequence
from contextvars import copy_context
from typing import Any, Final, TypeVar

import trio
from trio import lowlevel

T = TypeVar("T")
_Callback = Callable[..., object]


class Future:
    """A future for trio tasks; it is completed within the same run."""

    def __init__(self) -> None:
        """Start without a result."""
        self._callbacks: list[_Callback] = []
        self._done = False
        self._cancelled = False
        self._value: Any = None
        self._error: BaseException | None = None

    def done(self) -> bool:
        """Return whether the future is completed or cancelled."""
        return self._done

    def cancelled(self) -> bool:
        """Return whether the future was cancelled."""
        return self._cancelled

    def result(self) -> Any:
        """Return the value or raise the error."""
        if not self._done or self._cancelled:
            text = "the future has no result yet"
            raise RuntimeError(text)
        if self._error is not None:
            raise self._error
        return self._value

    def exception(self) -> BaseException | None:
        """Return the error, or None."""
        return self._error

    def set_result(self, value: Any) -> None:
        """Set the value and wake the waiting tasks."""
        self._value = value
        self._settle()

    def set_exception(self, error: BaseException) -> None:
        """Set the error and wake the waiting tasks."""
        self._error = error
        self._settle()

    def cancel(self) -> bool:
        """Cancel the future; return False if it was completed before."""
        if self._done:
            return False
        self._cancelled = True
        self._settle()
        return True

    def add_done_callback(self, callback: _Callback, *, context: Any = None) -> None:
        """Call ``callback(self)`` when the future is completed."""
        del context
        if self._done:
            callback(self)
        else:
            self._callbacks.append(callback)

    def remove_done_callback(self, callback: _Callback) -> int:
        """Remove a callback."""
        before = len(self._callbacks)
        self._callbacks = [one for one in self._callbacks if one is not callback]
        return before - len(self._callbacks)

    def __await__(self) -> Any:
        """Wait for the future; a cancelled task cancels it."""
        return wait_for(self).__await__()

    def _settle(self) -> None:
        if self._done:
            text = "the future is already completed"
            raise RuntimeError(text)
        self._done = True
        callbacks, self._callbacks = self._callbacks, []
        for callback in callbacks:
            callback(self)


class Task(Future):
    """A background task that ends at the latest with the trio run."""

    def __init__(self, work: Coroutine[Any, Any, None]) -> None:
        """Start it with the context variables of the caller."""
        super().__init__()
        self._scope = trio.CancelScope()
        lowlevel.spawn_system_task(self._run, work, context=copy_context())

    def cancel(self) -> bool:
        """Cancel the task."""
        self._scope.cancel()
        return not self._done

    async def _run(self, work: Coroutine[Any, Any, None]) -> None:
        try:
            with self._scope:
                try:
                    await work
                except Exception as error:  # noqa: BLE001 - raised by `result`
                    self.set_exception(error)
                else:
                    self.set_result(None)
        finally:
            if not self._done:
                super().cancel()


class Timer:
    """A callback that runs at a time of trio's clock."""

    def __init__(self, at: float, callback: _Callback, args: tuple[Any, ...]) -> None:
        """Start the timer."""
        self._at = at
        self._scope = trio.CancelScope()
        lowlevel.spawn_system_task(self._run, callback, args)

    def when(self) -> float:
        """Return the time."""
        return self._at

    def cancel(self) -> None:
        """Cancel the callback."""
        self._scope.cancel()

    async def _run(self, callback: _Callback, args: tuple[Any, ...]) -> None:
        with self._scope:
            await trio.sleep_until(self._at)
        if not self._scope.cancelled_caught:
            callback(*args)


class _Watch:
    """A system task that calls back whenever a descriptor is ready."""

    def __init__(
        self, wait: Callable[[int], Coroutine[Any, Any, None]], fd: int, callback: _Callback
    ) -> None:
        self._stopped = False
        self._scope = trio.CancelScope()
        lowlevel.spawn_system_task(self._run, wait, fd, callback)

    def stop(self) -> None:
        # Wake the task within this call, as the descriptor may be closed next.
        self._stopped = True
        self._scope.cancel()

    async def _run(
        self, wait: Callable[[int], Coroutine[Any, Any, None]], fd: int, callback: _Callback
    ) -> None:
        with self._scope:
            while not self._stopped:
                await wait(fd)
                if not self._stopped:
                    callback()


class Loop:
    """The event loop interface of one trio run."""

    def __init__(self) -> None:
        """Use the run of the current task."""
        self._token = lowlevel.current_trio_token()
        self._watched: dict[tuple[int, bool], _Watch] = {}
        self._closed = False
        lowlevel.spawn_system_task(self._live)

    async def _live(self) -> None:
        try:
            await trio.sleep_forever()
        finally:
            self._closed = True

    def is_closed(self) -> bool:
        """Return whether the run has ended."""
        return self._closed

    def is_running(self) -> bool:
        """Return whether the run has not ended."""
        return not self.is_closed()

    def is_inside(self) -> bool:
        """Return whether the caller is a task of this run."""
        return lowlevel.in_trio_run() and lowlevel.current_trio_token() is self._token

    def is_cancelled(self) -> bool:
        """Return whether the next wait of the current task would raise Cancelled."""
        return trio.current_effective_deadline() == -math.inf

    def time(self) -> float:
        """Return the time of trio's clock."""
        return trio.current_time()

    def create_future(self) -> Future:
        """Return a future of this run."""
        return Future()

    def call_soon(self, callback: _Callback, *args: Any, context: Any = None) -> None:
        """Call `callback` in the next round, if the trio run has one."""
        del context
        self.call_soon_threadsafe(callback, *args)

    def call_soon_threadsafe(self, callback: _Callback, *args: Any) -> None:
        """Call `callback` from any thread; it does not run if the trio run has ended."""
        try:
            self._token.run_sync_soon(callback, *args)
        except trio.RunFinishedError:
            self._closed = True

    def call_later(self, delay: float, callback: _Callback, *args: Any) -> Timer:
        """Call `callback` after this many seconds."""
        return Timer(trio.current_time() + delay, callback, args)

    def call_at(self, when: float, callback: _Callback, *args: Any) -> Timer:
        """Call `callback` at a time of `time`."""
        return Timer(when, callback, args)

    def add_reader(self, fd: int, callback: _Callback, *args: Any) -> None:
        """Call `callback` whenever the descriptor is readable."""
        self._watch(fd, False, lowlevel.wait_readable, callback, args)

    def remove_reader(self, fd: int) -> bool:
        """Stop watching for input."""
        return self._forget(fd, False)

    def add_writer(self, fd: int, callback: _Callback, *args: Any) -> None:
        """Call `callback` whenever the descriptor is writable."""
        self._watch(fd, True, lowlevel.wait_writable, callback, args)

    def remove_writer(self, fd: int) -> bool:
        """Stop watching for output."""
        return self._forget(fd, True)

    def _watch(
        self,
        fd: int,
        writes: bool,
        wait: Callable[[int], Coroutine[Any, Any, None]],
        callback: _Callback,
        args: tuple[Any, ...],
    ) -> None:
        self._forget(fd, writes)
        call = (lambda: callback(*args)) if args else callback
        self._watched[fd, writes] = _Watch(wait, fd, call)

    def _forget(self, fd: int, writes: bool) -> bool:
        watch = self._watched.pop((fd, writes), None)
        if watch is not None:
            watch.stop()
        return watch is not None

    async def wait_for(self, pending: Any) -> Any:
        """Await an `Answer` of the native module."""
        return await wait_for(pending)

    async def sleep(self, seconds: float) -> None:
        """Sleep without blocking other tasks."""
        await trio.sleep(seconds)

    async def checkpoint(self) -> None:
        """Raise Cancelled if the current scope is cancelled."""
        await lowlevel.checkpoint_if_cancelled()

    async def is_over(self, pending: Any, seconds: float | None) -> bool:
        """Wait for a future; return False after `seconds`."""
        with trio.move_on_after(math.inf if seconds is None else seconds) as scope:
            await _park(pending, lambda: None)
        return not scope.cancelled_caught

    async def gather(self, works: Sequence[Coroutine[Any, Any, T]]) -> list[T | BaseException]:
        """Run coroutines concurrently; return their results or errors in order."""
        found: dict[int, T | BaseException] = {}

        async def run(at: int, work: Coroutine[Any, Any, T]) -> None:
            try:
                found[at] = await work
            except Exception as error:  # noqa: BLE001 - returned to the caller
                found[at] = error

        async with trio.open_nursery() as nursery:
            for at, work in enumerate(works):
                nursery.start_soon(run, at, work)
        return [found[at] for at in range(len(works))]

    async def in_thread(self, call: Callable[[], T]) -> T:
        """Run `call` in a thread and return its result."""
        return await trio.to_thread.run_sync(call, abandon_on_cancel=True)

    def start(self, work: Coroutine[Any, Any, None]) -> Task:
        """Start a background task."""
        return Task(work)

    def shield(self, seconds: float) -> trio.CancelScope:
        """Allow waiting in a cancelled scope for up to `seconds`."""
        return trio.CancelScope(shield=True, deadline=trio.current_time() + seconds)


_LOOPS: Final = lowlevel.RunVar[Loop]("dqlite")


def current() -> Loop:
    """Return the interface of the current run."""
    try:
        return _LOOPS.get()
    except LookupError:
        own = Loop()
        _LOOPS.set(own)
        return own


async def wait_for(pending: Any) -> Any:
    """Wait for a future or an answer; a cancelled task cancels it."""
    await _park(pending, pending.cancel)
    return pending.result()


async def _park(pending: Any, give_up: Callable[[], object]) -> None:
    """Sleep until the future is completed."""
    if pending.done():
        return
    task = lowlevel.current_task()
    parked = True

    def wake(_pending: Any) -> None:
        nonlocal parked
        if parked:  # the task was cancelled after this call had been scheduled
            parked = False
            lowlevel.reschedule(task)

    def abort(_raise: Any) -> lowlevel.Abort:
        nonlocal parked
        parked = False
        pending.remove_done_callback(wake)
        give_up()
        return lowlevel.Abort.SUCCEEDED

    pending.add_done_callback(wake)
    await lowlevel.wait_task_rescheduled(abort)
