"""One interface for asyncio and trio; each call uses the event loop of the running task."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar

from dqlite.aio._selector_thread import SelectorThread

if TYPE_CHECKING:
    from dqlite.aio import _trio_loop

    Loop: TypeAlias = asyncio.AbstractEventLoop | _trio_loop.Loop
    Pending: TypeAlias = asyncio.Future[Any] | _trio_loop.Future
    Selector: TypeAlias = Loop | SelectorThread
    Task: TypeAlias = asyncio.Future[Any] | _trio_loop.Task
    Timer: TypeAlias = asyncio.TimerHandle | _trio_loop.Timer

T = TypeVar("T")


def running() -> Loop:
    """Return the loop of the running task; RuntimeError outside of a task."""
    own = _running_trio()
    return asyncio.get_running_loop() if own is None else own


def selector(loop: Loop) -> Selector:
    """Return what watches the sockets of a new connection: the loop itself, if it can."""
    lacks_it = getattr(type(loop), "add_reader", None) is asyncio.AbstractEventLoop.add_reader
    if lacks_it and isinstance(loop, asyncio.AbstractEventLoop):
        return SelectorThread(loop)
    return loop


def is_inside(loop: Loop) -> bool:
    """Return whether the caller is a task or callback of `loop`."""
    try:
        return running() is loop
    except RuntimeError:
        return False


async def sleep(seconds: float) -> None:
    """Sleep without blocking other tasks."""
    own = _running_trio()
    await (asyncio.sleep(seconds) if own is None else own.sleep(seconds))


async def checkpoint() -> None:
    """Raise if the current trio scope is cancelled, so that nothing more is sent."""
    own = _running_trio()
    if own is not None:
        await own.checkpoint()


async def is_over(pending: Any, seconds: float | None) -> bool:
    """Wait for a future; return False after `seconds`."""
    own = _running_trio()
    if own is not None:
        return await own.is_over(pending, seconds)
    done, _ = await asyncio.wait([pending], timeout=seconds)
    return bool(done)


async def gather(*works: Coroutine[Any, Any, T]) -> list[T | BaseException]:
    """Run coroutines concurrently; return their results or errors in order."""
    own = _running_trio()
    if own is None:
        return await asyncio.gather(*works, return_exceptions=True)
    return await own.gather(works)


async def in_thread(call: Callable[[], T]) -> T:
    """Run `call` in a thread; a cancelled caller does not wait for its end."""
    own = _running_trio()
    return await (asyncio.to_thread(call) if own is None else own.in_thread(call))


def start(work: Coroutine[Any, Any, None]) -> Task:
    """Start a background task; the caller must keep a reference to it."""
    own = _running_trio()
    return asyncio.ensure_future(work) if own is None else own.start(work)


def shield(seconds: float) -> contextlib.AbstractContextManager[Any]:
    """Allow waiting in a cancelled scope for up to `seconds`.

    An asyncio task is cancelled once and can wait again. In trio, every wait in the scope would
    fail.
    """
    own = _running_trio()
    return contextlib.nullcontext() if own is None else own.shield(seconds)


def _running_trio() -> _trio_loop.Loop | None:
    """Return the trio loop of the running task, or None. This does not import trio."""
    trio: Any = sys.modules.get("trio")
    if trio is None or not trio.lowlevel.in_trio_task():
        return None
    from dqlite.aio import _trio_loop  # noqa: PLC0415 - needs trio

    return _trio_loop.current()
