# ruff: noqa: N805 - ruff cannot tell that `_SubstituteType` is a metaclass
"""Replaces ``sqlite3.connect`` and ``sqlite3.Connection``, and restores them."""

from __future__ import annotations

import sqlite3
import sqlite3.dbapi2
from collections.abc import Callable
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

Opener = Callable[..., Any]
"""Takes the replaced callable, and then the arguments of ``sqlite3.connect``."""

_MODULES: Final[tuple[Any, ...]] = (sqlite3, sqlite3.dbapi2)


class _Replacement(NamedTuple):
    module: Any
    name: str
    original: Any
    substitute: Any

    def is_in_place(self) -> bool:
        return getattr(self.module, self.name) is self.substitute


class EntryPoints:
    """The public names by which a program opens a database with ``sqlite3``."""

    def __init__(self, opener: Opener) -> None:
        """Change nothing yet."""
        self._opener = opener
        self._replacements: list[_Replacement] = []

    def replace(self) -> None:
        """Let each name call the opener, unless it does so already."""
        for name, make in (("connect", _substitute_function), ("Connection", _substitute_class)):
            if any(made.name == name and made.is_in_place() for made in self._replacements):
                continue

            substitute = make(getattr(sqlite3, name), self._opener)
            for module in _MODULES:
                original = getattr(module, name)
                self._replacements.append(_Replacement(module, name, original, substitute))
                setattr(module, name, substitute)

    def restore(self) -> None:
        """Put the originals back. A wrapper that another library has added since then stays."""
        while self._replacements:
            made = self._replacements.pop()
            if made.is_in_place():
                setattr(made.module, made.name, made.original)


def _substitute_function(original: Callable[..., Any], opener: Opener) -> Any:
    @wraps(original)
    def connect(database: Any, *args: Any, **kwargs: Any) -> Any:
        return opener(original, database, *args, **kwargs)

    return connect


def _substitute_class(original: Any, opener: Opener) -> Any:
    if not isinstance(original, type):  # a mock
        return _substitute_function(original, opener)

    members = {
        "__module__": original.__module__,
        "__doc__": original.__doc__,
        "__slots__": (),
        "_is_protocol": False,  # before Python 3.12, the type of protocols needs this
        "_dqlite_open": partial(opener, original),
    }
    return _SubstituteType(original.__name__, (original,), members)


if TYPE_CHECKING:  # the class has no public name
    from abc import ABCMeta as _ProtocolType
else:
    _ProtocolType = type(Protocol)


class _SubstituteType(_ProtocolType):
    """The type of a class that passes for its base in checks and comparisons.

    The class has no instances: a call gives a connection of the base, or one to a cluster. A
    program's subclasses inherit this type, and behave as ordinary classes. The type derives from
    that of protocols, so that a subclass can also have an ABC or a protocol as a base.
    """

    def __call__(cls, *args: Any, **kwargs: Any) -> Any:
        if _original_of(cls) is None:
            return super().__call__(*args, **kwargs)
        return vars(cls)["_dqlite_open"](*args, **kwargs)

    def __instancecheck__(cls, instance: Any) -> bool:
        if (original := _original_of(cls)) is None:
            return super().__instancecheck__(instance)
        return isinstance(instance, original)

    def __subclasscheck__(cls, subclass: type) -> bool:
        if (original := _original_of(cls)) is None:
            return super().__subclasscheck__(subclass)
        return issubclass(subclass, original)

    def __eq__(cls, other: object) -> bool:
        if (original := _original_of(cls)) is None:
            return super().__eq__(other)
        return other is cls or other == original

    def __hash__(cls) -> int:
        if (original := _original_of(cls)) is None:
            return super().__hash__()
        return hash(original)


def _original_of(cls: type) -> type | None:
    """Return the class that `cls` passes for; None for a program's subclass."""
    return cls.__base__ if "_dqlite_open" in vars(cls) else None
