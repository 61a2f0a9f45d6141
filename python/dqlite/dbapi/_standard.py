"""Connections for code that believes it has called ``sqlite3.connect``.

They have the defaults of ``sqlite3``, and use its adapters and converters.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, cast

from dqlite import _native, exceptions
from dqlite._connect_options import Target, Timeout
from dqlite._sql.text import pragma
from dqlite.dbapi import connection, cursor
from dqlite.dbapi._adapters import Converters, adapted
from dqlite.dbapi._restoring import RestoringConnection

_NATIVE = frozenset({type(None), int, float, str, bytes})
_OFF = frozenset({"0", "off", "no", "false"})
_SCHEMA_HAS_LIKE = r"""SELECT count(*) FROM sqlite_master
    WHERE type IN ('table', 'index') AND sql REGEXP '(?i)\blike\b'"""


class Cursor(cursor.Cursor):
    """A cursor that uses the adapters and converters of ``sqlite3``."""

    _converters = Converters(sqlite3.converters, sqlite3.converters)

    def execute(self, sql: str, params: Any = (), /, *, timeout: Timeout = ...) -> cursor.Cursor:
        """Run one statement, drop the previous result, and return this cursor."""
        owner: Any = self.connection
        if isinstance(owner, Connection) and owner.sets_like(sql):
            self._reset()
            return self
        return super().execute(sql, params, timeout=timeout)

    def _adapted(self, sql: str, params: Any) -> Any:
        if isinstance(params, Mapping):
            names = [name for name in _native.parameters(sql) if name]
            return dict(_named_values(cast("Mapping[str, Any]", params), names))
        if hasattr(params, "__getitem__") and hasattr(params, "__len__"):
            params = tuple(_adapt(params[index]) for index in range(len(params)))
        return adapted(params)

    def _check(self) -> None:
        super()._check()
        if self.connection.closed:
            text = "Cannot operate on a closed database."
            raise exceptions.ClosedError(text)


class Connection(RestoringConnection):
    """A connection whose cursors use the adapters and converters of ``sqlite3``."""

    _local: sqlite3.Connection | None = None
    """Computes LIKE, once ``PRAGMA case_sensitive_like`` was set."""

    def cursor(self, factory: Callable[[connection.Connection], Any] = Cursor) -> cursor.Cursor:
        """Return a new cursor of the class `factory`."""
        return super().cursor(factory)

    def close(self) -> None:
        """Close the session, which rolls back an open transaction. Idempotent."""
        super().close()
        if self._local is not None:
            self._local.close()

    def sets_like(self, sql: Any) -> bool:
        """Apply ``PRAGMA case_sensitive_like``; False if a statement is for the node. For cursors.

        Nodes refuse it, as rows could break a constraint or an index with LIKE. If the schema has
        none, LIKE becomes a Python function of this connection.
        """
        found = pragma(sql) if isinstance(sql, str) and "_like" in sql.lower() else None
        if found is None or found.name != "case_sensitive_like" or found.value is None:
            return False
        if self._local is None:
            if found.value in _OFF or self.value_of(_SCHEMA_HAS_LIKE):
                return False
            local = self._local = sqlite3.connect(":memory:", check_same_thread=False)
            for count in (2, 3):
                self.create_function("like", count, partial(_like, local), deterministic=True)
        self._local.execute(sql)
        return True


def connect(  # noqa: PLR0917 - sqlite3's signature
    database: Target,
    timeout: float = 5.0,
    detect_types: int = 0,
    isolation_level: str | None = "",
    check_same_thread: bool = True,
    factory: Any = Connection,
    *more: Any,
    **options: Any,
) -> connection.Connection:
    """Connect to a cluster with the arguments of ``sqlite3.connect`` or `dqlite.dbapi.connect`."""
    if factory is sqlite3.Connection:
        factory = Connection
    if not (isinstance(factory, type) and issubclass(factory, Connection)):
        text = f"factory={factory!r} would open a file; it cannot connect to a cluster"
        raise exceptions.NotSupportedError(text)
    arguments = (timeout, detect_types, isolation_level, check_same_thread, factory, *more)
    options = {"foreign_keys": False, "types": "raw", **options}
    return connection.connect(database, *cast("Any", arguments), **options)


def _like(local: sqlite3.Connection, *args: Any) -> Any:
    return local.execute(f"SELECT like({', '.join('?' * len(args))})", args).fetchone()[0]


def _named_values(params: Mapping[str, Any], names: list[str]) -> Iterator[tuple[str, Any]]:
    """Yield the values that a statement names. A mapping may make them on demand."""
    for name in names:
        with suppress(KeyError):  # the statement reports it
            yield name, _adapt(params[name])


def _adapt(value: Any) -> Any:
    kind = cast("type[Any]", type(value))
    if kind in _NATIVE and (kind, sqlite3.PrepareProtocol) not in sqlite3.adapters:
        return value
    return sqlite3.adapt(value, sqlite3.PrepareProtocol, value)
