"""Tells whether Python runs the caller in the middle of other code of the same thread."""

from __future__ import annotations

import dis
import inspect
import signal
import weakref
from types import CodeType, FrameType
from typing import Any, Final, cast

_FINALIZE: Final = vars(weakref.finalize)["__call__"].__code__
_WRITES_OF_LOCALS: Final = ("STORE_FAST", "DELETE_FAST", "STORE_DEREF", "DELETE_DEREF")


def is_interrupting() -> bool:
    """Return whether the caller runs inside a signal handler or a finalizer."""
    # A handler that overwrites an argument is known only by its code. That does not hold for the
    # other handlers, because programs also call them as ordinary functions.
    handlers = map(signal.getsignal, signal.valid_signals())
    known = {_FINALIZE}
    for handler in handlers:
        code = getattr(handler, "__code__", None)
        if isinstance(code, CodeType) and _overwrites_an_argument(code):
            known.add(code)

    frame = inspect.currentframe()
    while frame := frame and frame.f_back:
        code = frame.f_code
        if code.co_name == "__del__" or code in known or _is_signal_handler(frame):
            return True
    return False


def _overwrites_an_argument(code: CodeType) -> bool:
    """Return whether a function assigns to one of its parameters, or deletes one."""
    found = inspect.getargs(code)
    parameters = {*found.args, found.varargs}

    for instruction in dis.get_instructions(code):
        if not instruction.opname.startswith(_WRITES_OF_LOCALS):
            continue

        # Since Python 3.13, one instruction can store a name, and then load or store another.
        operand: Any = instruction.argval
        names: tuple[str, ...] = (operand,) if isinstance(operand, str) else operand
        stored = names[:1] if instruction.opname.endswith("_LOAD_FAST") else names
        if parameters.intersection(stored):
            return True
    return False


def _is_signal_handler(frame: FrameType) -> bool:
    """Return whether a function has the frame below it as an argument, as a handler has.

    `signal.getsignal` is not enough: many handlers first install another one for a second signal.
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
