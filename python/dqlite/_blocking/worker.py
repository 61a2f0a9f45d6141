"""Runs jobs in threads until a signal arrives. `run_worker` and Django's command share this."""

from __future__ import annotations

import logging
import os
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from contextlib import closing
from typing import Any, Final

from dqlite import exceptions
from dqlite._core.coordination import worker

_GET_TIMEOUT_S: Final = worker.STOP_TIMEOUT_S / 2

_MAX_HUNG_THREADS: Final = 100
"""Python cannot end a thread. With this many hung ones the worker ends, for a restart."""


class Source(ABC):
    """The jobs of one queue, for one thread."""

    name: str

    @abstractmethod
    def get(self, timeout: float) -> Any:
        """Return the next job, or None."""

    @abstractmethod
    def run(self, job: Any) -> None:
        """Run a job, and end its attempt."""

    def close(self) -> None:  # noqa: B027 - most sources hold nothing
        """Free what the thread has opened."""


def run_threads(
    sources: Iterable[Callable[[], Source]], log: logging.Logger, *, burst: bool
) -> None:
    """Run a thread for each source. After a signal, wait only for the jobs that are running."""
    with worker.stop_signals() as stopped:
        threads = [_Thread(source, log, stopped, burst=burst) for source in sources]
        hung: list[_Thread] = []
        while not stopped.is_set() and any(it.is_alive() for it in threads):
            _join(threads, worker.CHECK_INTERVAL_S)
            hung = [it for it in hung if it.is_alive()]
            for index, thread in enumerate(threads):
                if thread.is_hung():
                    hung.append(thread)
                    threads[index] = thread.replace()
            if len(hung) >= _MAX_HUNG_THREADS:
                stopped.set()
        _join(threads, worker.STOP_TIMEOUT_S)
        while busy := [it for it in threads if it.job is not None and not it.is_hung()]:
            _join(busy, worker.CHECK_INTERVAL_S)
    if len(hung) >= _MAX_HUNG_THREADS:
        text = f"the handlers of {len(hung)} cancelled jobs have not returned; restart the worker"
        raise exceptions.OperationalError(text)
    for error in (it.error for it in threads if it.error is not None):
        raise error


def _join(threads: list[_Thread], timeout: float) -> None:
    deadline = time.monotonic() + timeout
    for thread in threads:
        thread.join(max(deadline - time.monotonic(), 0))


class _Thread(threading.Thread):
    """A daemon thread, because it may be hung, or may wait for a leader when the worker stops."""

    def __init__(
        self,
        source: Callable[[], Source],
        log: logging.Logger,
        stopped: threading.Event,
        *,
        burst: bool,
    ) -> None:
        super().__init__(name="dqlite-worker", daemon=True)
        self.job: Any = None
        self.error: BaseException | None = None
        self._source, self._log, self._stop_event, self._burst = source, log, stopped, burst
        self._cancelled: tuple[Any, float] | None = None
        """The last job that was seen to be cancelled, and since when."""
        self._is_replaced = False
        self.start()

    def is_hung(self) -> bool:
        """Return whether the handler has ignored the cancellation of its job."""
        job, now = self.job, time.monotonic()
        if job is None or not job.is_cancelled:
            return False
        if self._cancelled is None or self._cancelled[0] is not job:
            self._cancelled = job, now
        return now - self._cancelled[1] >= worker.STOP_TIMEOUT_S

    def replace(self) -> _Thread:
        """Start another thread. This one ends when its handler returns."""
        self._is_replaced = True
        self._log.error("The handler of %r ignores its cancellation; a new thread starts", self.job)
        return _Thread(self._source, self._log, self._stop_event, burst=self._burst)

    def run(self) -> None:
        """Run jobs. If this fails, the other threads stop too."""
        try:
            with closing(self._source()) as source:
                while not self._stop_event.is_set() and not self._is_replaced:
                    if not self._run_one(source) and self._burst:
                        return
        except BaseException as error:  # noqa: BLE001 - the main thread raises it
            self.error = error
            self._stop_event.set()

    def _run_one(self, source: Source) -> bool:
        try:
            job = self.job = source.get(0 if self._burst else _GET_TIMEOUT_S)
        except exceptions.OperationalError as error:
            if self._burst:
                raise
            self._log.warning(
                "Cannot get a job of the queue %s; trying again: %s", source.name, error
            )
            self._stop_event.wait(worker.ERROR_PAUSE_S)
            return False
        if job is None:
            return False
        process = os.getpid()
        try:
            if self._stop_event.is_set():
                job.release()
            else:
                source.run(job)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - the other jobs go on
            if os.getpid() != process:
                worker.exit_child(error)
            self._log.exception("%r of the queue %s has failed", job, source.name)
        finally:
            self.job = None
        return True
