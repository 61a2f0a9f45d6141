"""Tells whether Python runs the caller in the middle of other code of the same thread."""

from __future__ import annotations

import inspect
import weakref
from types import FrameType
from typing import Any, Final, cast

_FINALIZE: Final = vars(weakref.finalize)["__call__"].__code__


def is_interrupting() -> bool:
    """Return whether the caller runs inside a signal handler or a finalizer."""
    frame = inspect.currentframe()
    while frame := frame and frame.f_back:
        code = frame.f_code
        if code.co_name == "__del__" or code is _FINALIZE or _is_signal_handler(frame):
            return True
    return False


def _is_signal_handler(frame: FrameType) -> bool:
    """Return whether a function has the frame below it as an argument, as a handler has.

    `signal.getsignal` cannot tell. Many handlers first install another one for a second signal, and
    programs also call their handlers as ordinary functions, whose `close()` must wait. So a handler
    that deletes or overwrites that argument is not recognized.
    """
    code = frame.f_code
    has_varargs = bool(code.co_flags & inspect.CO_VARARGS)
    if frame.f_back is None or (code.co_argcount < 2 and not has_varargs):  # noqa: PLR2004
        return False

    found = inspect.getargvalues(frame)
    arguments = [found.locals.get(name) for name in found.args]
    more = found.locals.get(found.varargs or "")
    if type(more) is tuple:
        arguments += cast("tuple[Any, ...]", more)
    return any(argument is frame.f_back for argument in arguments)
