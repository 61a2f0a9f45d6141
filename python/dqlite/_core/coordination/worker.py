"""What the workers for threads and for asyncio share: signals, arguments and times."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Generator, Sized
from contextlib import contextmanager
from typing import Final

from dqlite import exceptions

CHECK_INTERVAL_S: Final = 0.1
"""How often a worker looks for a signal, and for cancelled jobs."""

ERROR_PAUSE_S: Final = 1.0

STOP_TIMEOUT_S: Final = 1.0
"""After a signal, an idle `get` has this time to end. Without a leader it would need longer."""

_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)


def check_arguments(handlers: Sized, concurrency: int) -> None:
    """Refuse a worker that would do nothing."""
    if not handlers or concurrency < 1:
        text = "a worker needs a handler, and a concurrency of at least 1"
        raise exceptions.ProgrammingError(text, outcome="not_sent")


@contextmanager
def stop_signals() -> Generator[threading.Event]:
    """Provide an event that SIGTERM and Ctrl-C set. A second signal ends the process."""
    stopped = threading.Event()

    def stop(*_: object) -> None:
        for number in _STOP_SIGNALS:
            signal.signal(number, signal.SIG_DFL)
        stopped.set()

    is_main = threading.current_thread() is threading.main_thread()
    before = {number: signal.signal(number, stop) for number in _STOP_SIGNALS if is_main}
    try:
        yield stopped
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def exit_child(error: BaseException) -> None:
    """End a child that a job has forked. The worker's loop would swallow the error, and go on."""
    code = (error.code or 0) if isinstance(error, SystemExit) else repr(error)
    try:
        sys.stderr.write("" if isinstance(code, int) else f"{code}\n")
        sys.stdout.flush()
    finally:
        os._exit(code if isinstance(code, int) else 1)
