"""Replaces ``sqlite3.connect``, and restores it."""

from __future__ import annotations

import sqlite3
import sqlite3.dbapi2
from collections.abc import Callable
from contextvars import ContextVar
from functools import wraps
from typing import Any, Final, NamedTuple

from dqlite._redirect._private import CONNECTION, obstacle
from dqlite._redirect.connection import Connection

_MODULES: Final[tuple[Any, ...]] = (sqlite3, sqlite3.dbapi2)

_FACTORY_INDEX: Final = 4
"""The place of `factory` among the arguments of ``sqlite3.connect`` that follow the name."""


class _Replacement(NamedTuple):
    module: Any
    original: Any
    substitute: Any

    def is_in_place(self) -> bool:
        return self.module.connect is self.substitute


class EntryPoints:
    """The function ``connect`` in the two public modules of ``sqlite3``."""

    def __init__(self, serve: Callable[..., Any]) -> None:
        """Change nothing yet. `serve` returns a connection, or None for a local file."""
        self._serve = serve
        self._replacements: list[_Replacement] = []
        self._is_connecting = ContextVar("is_connecting", default=False)

    def is_calling_factory(self) -> bool:
        """Return whether the caller runs inside our ``connect``, as the program's factory does."""
        return self._is_connecting.get()

    def replace(self) -> None:
        """Let ``connect`` serve redirected paths, unless it does so already."""
        # Each module is checked alone: the end of a `mock.patch` puts back only one original.
        substitutes: dict[int, Any] = {}
        for module in _MODULES:
            if any(made.module is module and made.is_in_place() for made in self._replacements):
                continue

            original = module.connect
            substitute = substitutes.setdefault(id(original), self._substitute(original))
            self._replacements.append(_Replacement(module, original, substitute))
            module.connect = substitute

    def restore(self) -> None:
        """Put the originals back. A wrapper that another library has added since then stays."""
        while self._replacements:
            made = self._replacements.pop()
            if made.is_in_place():
                made.module.connect = made.original

    def _substitute(self, original: Callable[..., Any]) -> Any:
        # A finalizer may call this when the globals are None; see `members`.
        plain, ours, public = CONNECTION, Connection, sqlite3.Connection
        is_instance, is_subclass, class_type = isinstance, issubclass, type
        place = slice(_FACTORY_INDEX, _FACTORY_INDEX + 1)
        has_subclasses = obstacle() is None

        @wraps(original)
        def connect(database: Any, *args: Any, **kwargs: Any) -> Any:
            (factory,) = args[place] or (kwargs.get("factory", plain),)
            is_ours = is_instance(factory, class_type) and is_subclass(factory, ours)
            is_plain = is_ours or factory is plain or factory is public

            # Any other factory connects when it calls the `__init__` of its base class.
            if has_subclasses and not is_plain:
                token = self._is_connecting.set(True)
                try:
                    return original(database, *args, **kwargs)
                finally:
                    self._is_connecting.reset(token)

            served = self._serve(database, args, kwargs, is_plain=is_plain)
            return original(database, *args, **kwargs) if served is None else served

        return connect


def with_factory(
    factory: Any, args: tuple[Any, ...], kwargs: dict[str, Any]
) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Set the factory among the arguments of ``sqlite3.connect`` that follow the name.

    A subclass of that factory stays.
    """
    given = args[_FACTORY_INDEX] if len(args) > _FACTORY_INDEX else kwargs.get("factory")
    if isinstance(given, type) and issubclass(given, factory):
        return args, kwargs

    if len(args) > _FACTORY_INDEX:
        return (*args[:_FACTORY_INDEX], factory, *args[_FACTORY_INDEX + 1 :]), kwargs
    return args, {**kwargs, "factory": factory}
