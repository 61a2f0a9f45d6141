"""Tells whether Python runs the caller in the middle of other code of the same thread."""

from __future__ import annotations

import gc
import inspect
import signal
import weakref
from types import FrameType
from typing import Any, Final, cast

_FINALIZE: Final = vars(weakref.finalize)["__call__"].__code__


def is_interrupting() -> bool:
    """Return whether the caller runs inside a signal handler or a finalizer. This can be slow."""
    below_handlers: list[FrameType] = []
    frame = inspect.currentframe()
    while frame := frame and frame.f_back:
        if frame.f_code.co_name == "__del__" or frame.f_code is _FINALIZE:
            return True
        if frame.f_back is not None and _could_be_handler(frame):
            below_handlers.append(frame.f_back)

    return bool(below_handlers) and _has_signal_interrupted(below_handlers)


def _could_be_handler(frame: FrameType) -> bool:
    """Return whether a function is one of the program's, and takes two arguments."""
    if str(frame.f_globals.get("__name__")).startswith("dqlite."):
        return False

    code = frame.f_code
    return code.co_argcount >= 2 or bool(code.co_flags & inspect.CO_VARARGS)  # noqa: PLR2004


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
