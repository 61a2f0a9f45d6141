"""Threads that pass on what a node reports: events to `on_event`, log lines to `logging`."""

from __future__ import annotations

import json
import logging
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

from dqlite import _native

_WAIT_S: Final = 0.5
_LOG_WAIT_S: Final = 0.05
"""Shorter, as `Node.stop` waits for the end of the thread."""
_REPORT_INTERVAL_S: Final = 1.0
"""The shortest time between two warnings about missed lines."""

_ENDS: Final = frozenset({"stopped", "failed", "removed"})
_LEVELS: Final = {"error": 40, "warn": 30, "info": 20, "debug": 10, "trace": 5}

logger: Final = logging.getLogger("dqlite.node")


class _Delivery(threading.Thread):
    """A thread that runs until `end` was called and nothing is left to deliver."""

    def __init__(self, name: str) -> None:
        super().__init__(name=name, daemon=True)
        self.is_over = threading.Event()
        self.start()

    def end(self, timeout: float) -> None:
        """Wait until all is delivered, unless `on_event` or a log handler itself is the caller."""
        self.is_over.set()
        if threading.current_thread() is not self:
            self.join(timeout)


def end_threads(threads: Sequence[_Delivery], timeout: float) -> None:
    """End the threads of one run. Each gets `timeout` seconds, unless it was ended before."""
    for thread in threads:
        if not thread.is_over.is_set():
            thread.end(timeout)


def end_all_threads(timeout: float) -> None:
    """End the threads of all nodes. Together they get `timeout` seconds.

    Those of the logs get as much again, to report the lines that they could not deliver.
    """
    threads = [thread for thread in threading.enumerate() if isinstance(thread, _Delivery)]
    for thread in threads:
        thread.is_over.set()
    _wait_for(threads, timeout)

    logs = [thread for thread in threads if isinstance(thread, LogThread)]
    for log in logs:
        log.is_late = True
    _wait_for(logs, timeout)


def _wait_for(threads: Sequence[_Delivery], timeout: float) -> None:
    deadline = time.monotonic() + timeout
    for thread in threads:
        # The list includes threads that are still starting, and these cannot be joined.
        if thread.is_alive():
            thread.end(max(deadline - time.monotonic(), 0))


class EventThread(_Delivery):
    """Delivers the events of one run, from before its start until its end."""

    def __init__(self, node: _native.Node, tell: Callable[[dict[str, Any]], object]) -> None:
        """Start the thread."""
        self._tell = tell
        self._events = node.events()
        super().__init__("dqlite-on-event")

    def run(self) -> None:
        """Deliver until the end."""
        while True:
            try:
                text = self._events.next(_WAIT_S)
            except EOFError:
                return
            if text is None:
                if self.is_over.is_set():
                    return
                continue
            event: dict[str, Any] = json.loads(text)
            try:
                self._tell(event)
            except Exception:
                logger.exception("on_event raised")
            if event["type"] == "state" and event["to"] in _ENDS:
                return


class LogThread(_Delivery):
    """Passes the log of a node to the logger ``dqlite.node``, from before its start."""

    def __init__(self, node: _native.Node, address: str) -> None:
        """Start the thread."""
        self._lines = node.log_lines()
        self._address = address
        self.is_late = False
        """Whether the program is about to exit. The remaining lines are then only counted."""
        super().__init__("dqlite-log")

    def run(self) -> None:
        """Deliver until the end, and tell the handlers how many lines they have missed."""
        skipped, next_report = 0, 0.0
        while True:
            try:
                line = self._lines.next(_LOG_WAIT_S)
            except EOFError:
                break
            if line is None and self.is_over.is_set():
                break

            if line is not None and self.is_late:
                skipped += 1
            elif line is not None:
                level, text = line
                logger.log(_LEVELS[level], "%s: %s", self._address, text)

            # A warning after each line would take half of a slow handler's time.
            if time.monotonic() >= next_report and self._report_missed():
                next_report = time.monotonic() + _REPORT_INTERVAL_S

        self._report_missed(skipped)

    def _report_missed(self, skipped: int = 0) -> bool:
        """Log a warning if lines were lost since the last one; return whether any were."""
        missed = self._lines.take_missed() + skipped
        if missed:
            text = "%s: missed %d lines of the node's log, because a log handler is too slow"
            logger.warning(text, self._address, missed)
        return missed > 0
