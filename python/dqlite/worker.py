"""`run_worker`: runs the jobs of queues in threads."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Mapping
from functools import partial

from dqlite import exceptions
from dqlite._blocking.worker import Source, run_threads
from dqlite._core.coordination.worker import check_arguments
from dqlite.queues import Job, Queue

__all__ = ["run_worker"]

_NEEDS_AWAIT = "the handler is asynchronous; use dqlite.aio.run_worker"


def run_worker(
    handlers: Mapping[Queue, Callable[[Job], object]], *, concurrency: int = 1, burst: bool = False
) -> None:
    """Call the handler of each queue with its jobs, in `concurrency` threads for each queue.

    A job is completed when its handler returns, and its attempt fails when the handler raises.
    After SIGTERM or Ctrl-C, running jobs finish and the call returns; a second signal ends the
    process. With `burst`, the call returns when no job is due. Take the queues from a pool.

    If a handler keeps running after its job was cancelled or has timed out, another thread takes
    its place. Once 100 such handlers are running, this call raises an exception.
    """
    check_arguments(handlers, concurrency)
    if any(map(inspect.iscoroutinefunction, handlers.values())):
        raise exceptions.ProgrammingError(_NEEDS_AWAIT, outcome="not_sent")
    sources = [partial(_Jobs, *pair) for pair in handlers.items()] * concurrency
    run_threads(sources, logging.getLogger("dqlite.worker"), burst=burst)


class _Jobs(Source):
    def __init__(self, queue: Queue, handler: Callable[[Job], object]) -> None:
        self.name, self._queue, self._handler = queue.name, queue, handler

    def get(self, timeout: float) -> Job | None:
        return self._queue.get(timeout)

    def run(self, job: Job) -> None:
        with job:
            if inspect.iscoroutine(self._handler(job)):
                raise exceptions.ProgrammingError(_NEEDS_AWAIT, outcome="not_sent")
