"""`run_worker`: runs the jobs of queues in tasks of asyncio."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from dqlite import exceptions
from dqlite._core.coordination import worker
from dqlite.aio.queues import Job, Queue

__all__ = ["run_worker"]

_log: Final = logging.getLogger("dqlite.worker")


async def run_worker(
    handlers: Mapping[Queue, Callable[[Job], Awaitable[object]]],
    *,
    concurrency: int = 1,
    burst: bool = False,
) -> None:
    """Like `dqlite.run_worker`, with `concurrency` tasks of asyncio for each queue.

    The task of a handler is cancelled when its job is cancelled or times out.
    """
    worker.check_arguments(handlers, concurrency)
    with worker.stop_signals() as stopped:
        loops = [_Loop(*pair, stopped, burst=burst) for pair in [*handlers.items()] * concurrency]
        try:
            while busy := [it for it in loops if it.is_needed()]:
                await asyncio.wait([it.task for it in busy], timeout=worker.CHECK_INTERVAL_S)
        finally:
            # The first cancellation puts a claimed job back, which needs a leader.
            while running := [it.task for it in loops if it.task.cancel()]:
                await asyncio.wait(running, timeout=worker.STOP_TIMEOUT_S)
    for loop in loops:
        if not loop.task.cancelled():
            loop.task.result()


class _Loop:
    """A task that gets one job after another, and runs each in a task of its own."""

    def __init__(
        self,
        queue: Queue,
        handler: Callable[[Job], Awaitable[object]],
        stopped: threading.Event,
        *,
        burst: bool,
    ) -> None:
        self._queue, self._handler, self._stopped, self._burst = queue, handler, stopped, burst
        self._job: Job | None = None
        self.task = asyncio.ensure_future(self._run())

    def is_needed(self) -> bool:
        """Return whether the worker waits for this task. After a signal, it needs a running job."""
        if self._stopped.is_set() and self._job is None:
            return False
        return not self.task.done()

    async def _run(self) -> None:
        try:
            while not self._stopped.is_set():
                try:
                    self._job = await self._queue.get(0 if self._burst else None)
                except exceptions.OperationalError as error:
                    if self._burst:
                        raise
                    name = self._queue.name
                    _log.warning("Cannot get a job of the queue %s; trying again: %s", name, error)
                    await asyncio.sleep(worker.ERROR_PAUSE_S)
                    continue
                if self._job is None:
                    return
                await self._supervise(self._job)
                self._job = None
        except Exception:
            self._stopped.set()
            raise

    async def _supervise(self, job: Job) -> None:
        handling = asyncio.ensure_future(self._handle(job))
        try:
            while not handling.done() and not job.is_cancelled:
                await asyncio.wait([handling], timeout=worker.CHECK_INTERVAL_S)
        finally:
            if handling.cancel():
                _log.warning("%r of the queue %s is cancelled", job, self._queue.name)
                await asyncio.wait([handling])

    async def _handle(self, job: Job) -> None:
        try:
            if self._stopped.is_set():
                await job.release()
                return
            async with job:
                await self._handler(job)
        except (Exception, SystemExit):  # noqa: BLE001 - the other jobs go on
            _log.exception("%r of the queue %s has failed", job, self._queue.name)
