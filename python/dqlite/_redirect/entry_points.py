"""Replaces ``connect``, ``Connection`` and ``Cursor`` of ``sqlite3``, and restores them."""

from __future__ import annotations

import _sqlite3
import sqlite3
import sqlite3.dbapi2
from collections.abc import Callable
from functools import partial, wraps
from typing import Any, Final, NamedTuple

from dqlite._redirect.backup import backup
from dqlite._redirect.connection import Connection
from dqlite._redirect.served import served_by
from dqlite._redirect.subclasses import (
    NATIVE_CONNECTION,
    ForwardingConnection,
    ForwardingCursor,
    Serve,
    with_forwarding,
)
from dqlite._redirect.substitute_type import substitute_for

_MODULES: Final[tuple[Any, ...]] = (sqlite3, sqlite3.dbapi2)

_FACTORY_INDEX: Final = 4
"""The place of `factory` among the arguments of ``sqlite3.connect`` that follow the name."""


def _local_backup(self: Any, target: Any, **options: Any) -> None:
    """Copy the database into that of another connection."""
    backup(partial(NATIVE_CONNECTION.backup, self), target, options)


_LocalConnection: Final = substitute_for(
    NATIVE_CONNECTION, (NATIVE_CONNECTION,), backup=_local_backup
)
"""A connection to a file. The ``backup`` of the C class takes no redirected target."""


class _Replacement(NamedTuple):
    module: Any
    name: str
    original: Any
    substitute: Any

    def is_in_place(self) -> bool:
        return getattr(self.module, self.name) is self.substitute


class EntryPoints:
    """The public names by which a program opens a database with ``sqlite3``."""

    def __init__(self, serve: Serve, is_redirected: Callable[[Any], bool]) -> None:
        """Change nothing in ``sqlite3`` yet."""
        self._serve = serve
        self._is_redirected = is_redirected
        self._replacements: list[_Replacement] = []
        ForwardingConnection._dqlite_serve = serve  # noqa: SLF001 - hidden from subclasses

    def replace(self) -> None:
        """Let each name serve redirected paths, unless it does so already."""
        makers = {
            "connect": self._substitute_connect,
            "Connection": self._substitute_connection,
            "Cursor": _substitute_cursor,
        }
        for name, make in makers.items():
            if any(made.name == name and made.is_in_place() for made in self._replacements):
                continue

            substitute = make(getattr(sqlite3, name))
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

    def _substitute_connect(self, original: Callable[..., Any]) -> Any:
        @wraps(original)
        def connect(database: Any, *args: Any, **kwargs: Any) -> Any:
            factory = _factory_among(args, kwargs)
            if _is_plain(factory):
                served = self._serve(database, *args, **kwargs)
                if served is not None:
                    return served

                # A program's own wrapper around `connect` may take no factory, or pass one itself.
                if factory == NATIVE_CONNECTION and original is _sqlite3.connect:
                    args, kwargs = with_factory(_LocalConnection, args, kwargs)
            elif self._is_redirected(database):
                # The factory connects, when it calls the `__init__` of its base class.
                factory = with_forwarding(factory, ForwardingConnection)
                args, kwargs = with_factory(factory, args, kwargs)

            return original(database, *args, **kwargs)

        return connect

    def _substitute_connection(self, original: Any) -> Any:
        open_file = _LocalConnection if original is NATIVE_CONNECTION else original

        def connect(database: Any, *args: Any, **kwargs: Any) -> Any:
            served = self._serve(database, *args, **kwargs)
            return open_file(database, *args, **kwargs) if served is None else served

        return _substitute_class(original, ForwardingConnection, connect)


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
    return kwargs.get("factory", NATIVE_CONNECTION)


def _is_plain(factory: Any) -> bool:
    """Return whether a factory adds nothing to the connections that a redirect gives."""
    return factory == NATIVE_CONNECTION or factory is Connection


def _substitute_cursor(original: Any) -> Any:
    def cursor(connection: Any, /) -> Any:
        kind = original if served_by(connection) is None else ForwardingCursor
        return kind(connection)

    return _substitute_class(original, ForwardingCursor, cursor)


def _substitute_class(original: Any, forwarding: Any, make: Callable[..., Any]) -> Any:
    """Return a class whose call is `make`, and whose subclasses derive from `forwarding`."""
    if not isinstance(original, type):  # a mock
        return wraps(original)(make)

    # A program may have put a subclass there, or the class of another binding of SQLite.
    base = with_forwarding(original, forwarding)
    return substitute_for(original, (base,), _dqlite_open=make)
