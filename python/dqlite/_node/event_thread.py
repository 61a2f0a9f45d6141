"""Threads that pass on what a node reports: events to `on_event`, log lines to `logging`."""

from __future__ import annotations

import json
import logging
import threading
import time
from collections.abc import Callable
from typing import Any, Final

from dqlite import _native

_WAIT_S: Final = 0.5
_LOG_WAIT_S: Final = 0.05
"""Shorter, as `Node.stop` waits for the end of the thread."""

_ENDS: Final = frozenset({"stopped", "failed", "removed"})
_LEVELS: Final = {"error": 40, "warn": 30, "info": 20, "debug": 10, "trace": 5}

logger: Final = logging.getLogger("dqlite.node")
# Without this, warnings would go to stderr in programs that do not configure logging.
logging.getLogger("dqlite").addHandler(logging.NullHandler())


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


def end_all_threads(timeout: float) -> None:
    """End the threads of all nodes. Together they get `timeout` seconds."""
    threads = [thread for thread in threading.enumerate() if isinstance(thread, _Delivery)]
    for thread in threads:
        thread.is_over.set()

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
        super().__init__("dqlite-log")

    def run(self) -> None:
        """Deliver until the end."""
        while True:
            try:
                line = self._lines.next(_LOG_WAIT_S)
            except EOFError:
                return
            if line is not None:
                level, text = line
                logger.log(_LEVELS[level], "%s: %s", self._address, text)
            elif self.is_over.is_set():
                return
