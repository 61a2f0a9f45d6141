"""Exception classes that belong to two hierarchies.

Code written for an older package catches the classes of that package; new code catches ours. An
error that both must catch is an instance of a class that derives from both. Each pair of classes is
combined once.
"""

from __future__ import annotations

import functools
from typing import Any, TypeVar, cast

from dqlite.exceptions import Error

E = TypeVar("E", bound=Error)


def bridge_exception(base: type[E], canonical: type[Error]) -> type[E]:
    """Return a class that derives from both; one of them if it derives from the other already."""
    if issubclass(canonical, base):
        return canonical
    return base if issubclass(base, canonical) else cast("type[E]", _composed(base, canonical))


@functools.cache
def _composed(base: type[Error], canonical: type[Error]) -> type[Error]:
    body = {
        "__doc__": canonical.__doc__,
        "__module__": base.__module__,
        "__reduce__": functools.partialmethod(_reduce, base, canonical),
    }
    return type(canonical.__name__, (base, canonical), body)


def reclassify(error: Error, base: type[E]) -> E:
    """Return the same error as an instance of `base` as well."""
    if isinstance(error, base):
        return error
    return _restore(bridge_exception(base, type(error)), error.args, error.__dict__)


def _reduce(error: Error, base: type[Error], canonical: type[Error]) -> tuple[Any, ...]:
    """Pickle without the combined class, which has no name to import; `canonical` may be one."""
    return reclassify, (_restore(canonical, error.args, error.__dict__), base)


def _restore(cls: type[E], args: tuple[Any, ...], state: dict[str, Any]) -> E:
    # Another built-in base may come first in the method order, and its `__new__` fails here.
    new = OSError.__new__ if issubclass(cls, OSError) else cls.__new__
    error = cast("E", new(cls))
    error.args = args
    error.__dict__.update(state)
    return error
