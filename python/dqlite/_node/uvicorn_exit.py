"""Lets the nodes of a program hand over before uvicorn ends it.

After its graceful shutdown, uvicorn restores the default handler of SIGTERM, and raises that signal
again. No function of `atexit` runs then, and a container ends while its node still leads. uvicorn
has saved the handler before it loads the application, so a handler of ours would be replaced.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable
from functools import wraps
from typing import Final

_known: Final[set[Callable[[], None]]] = set()


def call_before(stop: Callable[[], None]) -> None:
    """Call `stop` before this program ends itself with a signal, if it has loaded uvicorn."""
    if "uvicorn" in sys.modules and stop not in _known:
        _known.add(stop)
        _wrap_raise_signal(stop)


def _wrap_raise_signal(stop: Callable[[], None]) -> None:
    original = signal.raise_signal

    @wraps(original)
    def raise_signal(number: int, /) -> None:
        try:
            is_request = number in {signal.SIGTERM, signal.SIGINT}
            if is_request and signal.getsignal(number) is signal.SIG_DFL:
                stop()
        finally:
            original(number)

    signal.raise_signal = raise_signal
