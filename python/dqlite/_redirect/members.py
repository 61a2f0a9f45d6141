"""The members that stand in ``sqlite3``'s classes in place of those of C.

A finalizer may commit a local file while Python shuts down, when the globals of modules and the
builtins are None. So the way to a local file uses only what an object or a closure holds.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import update_wrapper
from types import MethodType
from typing import Any

from dqlite._redirect.served import served_by


class Method:
    """Calls a function in place of a method of C.

    Like the original, it is no function itself: ``mock.create_autospec`` treats those differently.
    """

    _bind = MethodType

    def __init__(self, original: Any, function: Callable[..., Any]) -> None:
        """Take the name and the signature of `original`."""
        update_wrapper(self, original)
        self.__objclass__ = original.__objclass__
        self._original = original
        self._function = function

    def __get__(self, instance: Any, owner: Any = None) -> Any:
        return self if instance is None else self._bind(self, instance)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._function(*args, **kwargs)

    def __reduce__(self) -> Any:
        return self._original.__reduce__()


class ForwardingMethod(Method):
    """Calls the function only for an object of a redirected path."""

    _served_by = staticmethod(served_by)
    _type = type

    def __get__(self, instance: Any, owner: Any = None) -> Any:
        # A local object gets the method of C itself. So no frame of ours is in its warnings and
        # tracebacks, where that frame would keep a failed cursor and its lock alive.
        if instance is not None and self._served_by(instance) is None:
            return self._original.__get__(instance, self._type(instance))
        return self if instance is None else self._bind(self, instance)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        if args and self._served_by(args[0]) is not None:
            return self._function(*args, **kwargs)
        return self._original(*args, **kwargs)


def forwarding_attribute(original: Any, read_redirected: Callable[[Any], Any]) -> property:
    """Return an attribute that is `original` for a file, and that of our object otherwise."""
    name, served_of = original.__name__, served_by

    def read(self: Any) -> Any:
        return original.__get__(self) if served_of(self) is None else read_redirected(self)

    def write(self: Any, value: Any) -> None:
        served = served_of(self)
        if served is None:
            original.__set__(self, value)
        else:
            setattr(served, name, value)

    def delete(self: Any) -> None:
        if served_of(self) is not None:
            text = f"cannot delete {name} of a redirected database"
            raise AttributeError(text)
        original.__delete__(self)

    return property(read, write, delete, original.__doc__)
