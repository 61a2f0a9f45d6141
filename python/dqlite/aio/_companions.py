"""`Companions` for asyncio and trio: a task renews leases and jobs."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import AbstractContextManager, suppress
from typing import Any

from dqlite._connect_options import Options
from dqlite._core import companions
from dqlite.aio import _event_loop
from dqlite.aio._executor import ROLLBACK_MAX, Executor


class Companions(companions.Companions):
    """Waits in the event loop."""

    def after_fork(self) -> None:
        """Start without connections, holds and tasks."""
        super().after_fork()
        self._tasks: list[_event_loop.Task] = []

    async def sleep(self, seconds: float) -> None:
        """Wait."""
        await _event_loop.sleep(seconds)

    def shielded(self) -> AbstractContextManager[object]:
        """Return a block in which a cancelled task can still give up what it holds."""
        return _event_loop.shield(ROLLBACK_MAX)

    def _executor(self, options: Options) -> Executor:
        return Executor(options)

    def _start(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._tasks = [task for task in self._tasks if not task.done()]
        self._tasks.append(_event_loop.start(work()))

    def _stop(self) -> None:
        while self._tasks:
            with suppress(RuntimeError):  # the event loop is closed
                self._tasks.pop().cancel()
