"""Tells whether Python runs the caller in the middle of other code of the same thread."""

from __future__ import annotations

import gc
import inspect
import signal
import sys
import threading
import traceback
import weakref
from types import FrameType
from typing import Any, Final, cast

_FINALIZE: Final = vars(weakref.finalize)["__call__"].__code__


def is_interrupting() -> bool:
    """Return whether the caller runs inside a signal handler or a finalizer. This can be slow.

    That includes the time in which a handler's exit passes, if the exit has kept a ``with`` block
    from starting.
    """
    frames: list[FrameType] = []
    frame = inspect.currentframe()
    while frame := frame and frame.f_back:
        if frame.f_code.co_name == "__del__" or frame.f_code is _FINALIZE:
            return True
        frames.append(frame)

    if threading.current_thread() is not threading.main_thread():
        return False
    return _has_exited_from_enter() or _has_signal_interrupted(frames)


def _has_exited_from_enter() -> bool:
    """Return whether an exit comes out of an ``__enter__``, which then gets no ``__exit__``."""
    error = sys.exc_info()[1]
    if not isinstance(error, (SystemExit, KeyboardInterrupt)):
        return False

    frames = traceback.walk_tb(error.__traceback__)
    return any(frame.f_code.co_name == "__enter__" for frame, _ in frames)


def _has_signal_interrupted(frames: list[FrameType]) -> bool:
    """Return whether Python is running a signal handler on top of one of these frames.

    CPython calls a handler with the tuple ``(signum, frame)``, and holds that tuple until the
    handler returns. The simpler ways fail:

    - `signal.getsignal` has another handler if the running one has replaced itself, and programs
      also call their handlers as ordinary functions.
    - A handler may delete its arguments. Before Python 3.13, a look at them also keeps all
      variables of the frame alive, such as a connection with a write lock.
    """
    referrers = gc.get_referrers(*frames)
    for referrer in referrers:
        # Only our list may refer to the tuple. A program may have stored one of an earlier signal.
        if _are_arguments_of_handler(referrer) and len(gc.get_referrers(referrer)) == 1:
            return True
    return False


def _are_arguments_of_handler(candidate: object) -> bool:
    if type(candidate) is not tuple:
        return False

    items = cast("tuple[Any, ...]", candidate)
    return len(items) == 2 and type(items[0]) is int and 0 < items[0] < signal.NSIG  # noqa: PLR2004
