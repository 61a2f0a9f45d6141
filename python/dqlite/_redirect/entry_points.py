"""Replaces ``sqlite3.connect``, and restores it."""

from __future__ import annotations

import sqlite3
import sqlite3.dbapi2
from collections.abc import Callable
from functools import wraps
from typing import Any, Final, NamedTuple

from dqlite._redirect.connection import Connection
from dqlite._redirect.native_classes import CONNECTION
from dqlite._redirect.subclasses import Serve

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

    def __init__(self, serve: Serve) -> None:
        """Change nothing in ``sqlite3`` yet."""
        self._serve = serve
        self._replacements: list[_Replacement] = []

    def replace(self) -> None:
        """Let ``connect`` serve redirected paths, unless it does so already."""
        if any(made.is_in_place() for made in self._replacements):
            return

        substitute = self._substitute(sqlite3.connect)
        for module in _MODULES:
            self._replacements.append(_Replacement(module, module.connect, substitute))
            module.connect = substitute

    def restore(self) -> None:
        """Put the originals back. A wrapper that another library has added since then stays."""
        while self._replacements:
            made = self._replacements.pop()
            if made.is_in_place():
                made.module.connect = made.original

    def _substitute(self, original: Callable[..., Any]) -> Any:
        @wraps(original)
        def connect(database: Any, *args: Any, **kwargs: Any) -> Any:
            # Any other factory connects when it calls the `__init__` of its base class.
            factory = _factory_among(args, kwargs)
            if factory is CONNECTION or factory is Connection:
                served = self._serve(database, *args, **kwargs)
                if served is not None:
                    return served

            return original(database, *args, **kwargs)

        return connect


def with_factory(
    factory: Any, args: tuple[Any, ...], kwargs: dict[str, Any]
) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Set the factory among the arguments of ``sqlite3.connect`` that follow the name."""
    if len(args) > _FACTORY_INDEX:
        return (*args[:_FACTORY_INDEX], factory, *args[_FACTORY_INDEX + 1 :]), kwargs
    return args, {**kwargs, "factory": factory}


def _factory_among(args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    if len(args) > _FACTORY_INDEX:
        return args[_FACTORY_INDEX]
    return kwargs.get("factory", CONNECTION)
