# ruff: noqa: SLF001
# pyright: reportPrivateUsage=false
"""Connections for code that believes it has called ``sqlite3.connect``.

They have the defaults of ``sqlite3``, and use its adapters and converters.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, suppress
from functools import lru_cache, partial
from typing import Any, cast

from dqlite import _native, exceptions
from dqlite._core.cursor import BatchResult
from dqlite._core.options import Options, Target, Timeout
from dqlite._sql.text import pragma
from dqlite.dbapi import _config, connection, cursor
from dqlite.dbapi._adapters import Converters, adapted
from dqlite.dbapi._standard_executor import ProgressHandler, StandardExecutor
from dqlite.rows import RowFactory, Shape

_NATIVE = frozenset({type(None), int, float, str, bytes})
_CONVERTERS = Converters(sqlite3.converters, sqlite3.converters, sqlite3.converters)
_LIMIT_ATTACHED = 7
_OFF = frozenset({"0", "off", "no", "false"})
_SCHEMA_HAS_LIKE = r"""SELECT count(*) FROM sqlite_master
    WHERE type IN ('table', 'index') AND sql REGEXP '(?i)\blike\b'"""


class _RowId:
    """A connection's last row id between two inserts; None until the node has told it."""

    def __init__(self, value: int | None) -> None:
        self.value = value


class Cursor(cursor.Cursor):
    """A cursor that uses the adapters and converters of ``sqlite3``."""

    _row_id: _RowId | None = None

    @property
    def __class__(self) -> type[Any]:  # pyright: ignore[reportIncompatibleMethodOverride]
        """Pass ``isinstance``. C code would take a real subclass for an open SQLite handle."""
        return sqlite3.Cursor

    @property
    def _converters(self) -> Converters:
        return _CONVERTERS

    @property
    def lastrowid(self) -> int | None:
        """The connection's last row id after the last `execute`; 0 before any insert."""
        row_id, owner = self._row_id, cast("Connection", self.connection)
        if row_id is None:
            return None
        if row_id.value is None and row_id is owner.row_id and owner.address is not None:
            row_id.value = owner._last_insert_rowid(owner._core.statements)
        return row_id.value

    def execute(self, sql: str, params: Any = (), /, *, timeout: Timeout = ...) -> cursor.Cursor:
        """Run one statement, drop the previous result, and return this cursor."""
        owner: Any = self.connection
        if isinstance(owner, Connection) and owner.sets_like(sql):
            self._reset()
            return self
        super().execute(sql, params, timeout=timeout)
        if _native.statement_verb(sql) in {"insert", "replace"}:
            owner.row_id = _RowId(self._result and self._result.lastrowid)
        self._row_id = owner.row_id
        return self

    def _shape(self) -> Shape | None:
        return None if _is_row_class(self.row_factory) else super()._shape()

    def _row_maker(self) -> RowFactory:
        row_class: Any = self.row_factory
        if not _is_row_class(row_class) or not (columns := self.description):
            return super()._row_maker()
        described = _cursor_with(tuple(column[0] for column in columns))
        return lambda _cursor, row: row_class(described, row)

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


class Connection(connection.Connection):
    """A connection whose cursors use the adapters and converters of ``sqlite3``."""

    _local: sqlite3.Connection | None = None
    """Computes LIKE, once ``PRAGMA case_sensitive_like`` was set."""
    row_id = _RowId(0)
    """The last row id. For cursors."""

    @property
    def __class__(self) -> type[Any]:  # pyright: ignore[reportIncompatibleMethodOverride]
        """Pass ``isinstance``. C code would take a real subclass for an open SQLite handle."""
        return sqlite3.Connection

    def executescript(self, script: str, /, *, timeout: Timeout = ...) -> Any:
        """Run the statements of a script one after the other, and ignore their rows."""
        self.row_id = _RowId(None)
        return super().executescript(script, timeout=timeout)

    def _run_each(self, *args: Any, **options: Any) -> BatchResult:
        """Run one statement with each set of parameters."""
        self.row_id = _RowId(None)
        return super()._run_each(*args, **options)

    def set_progress_handler(  # pyright: ignore[reportIncompatibleMethodOverride]
        self, progress_handler: Callable[[], object] | None, n: int
    ) -> None:
        """Call a function in another thread during long statements; a true result interrupts."""
        self._check_open()
        handler = ProgressHandler(progress_handler, n) if progress_handler and n > 0 else None
        cast("StandardExecutor", self._core).progress = handler

    def enable_load_extension(  # pyright: ignore[reportIncompatibleMethodOverride]
        self, _enable: bool, /
    ) -> None:
        """Do nothing: libraries call this in advance, and only `load_extension` fails."""

    def getlimit(self, category: int, /) -> int:
        """Return a limit of the server, or the one that `setlimit` has set."""
        if category == _LIMIT_ATTACHED and _refuse_attach in self._core.statement_checks:
            return 0
        return super().getlimit(category)

    def setlimit(  # pyright: ignore[reportIncompatibleMethodOverride]
        self, category: int, limit: int, /
    ) -> int:
        """Forbid ATTACH, as programs do that run the SQL of their users; no other limit changes."""
        if (category, limit) != (_LIMIT_ATTACHED, 0):
            return super().setlimit(category, limit)

        before = self.getlimit(category)
        if before > 0:
            self._core.statement_checks.append(_refuse_attach)
        return before

    def getconfig(  # pyright: ignore[reportIncompatibleMethodOverride]
        self, op: int, /
    ) -> bool:
        """Return the value of an option on the node."""
        self._check_open()
        if op in _config.PRAGMAS:
            return bool(self._value_of(f"PRAGMA {_config.PRAGMAS[op]}"))
        return _config.FIXED[op] if op in _config.FIXED else super().getconfig(op)

    def setconfig(  # pyright: ignore[reportIncompatibleMethodOverride]
        self, op: int, enable: bool = True, /
    ) -> None:
        """Set an option, or ignore a harmless one; NotSupportedError for the others."""
        if op in _config.PRAGMAS:
            self._value_of(f"PRAGMA {_config.PRAGMAS[op]} = {int(bool(enable))}")
        if self.getconfig(op) != bool(enable) and op not in _config.IGNORED:
            why = "inside a transaction" if op in _config.PRAGMAS else "on a remote database"
            text = f"setconfig({op}, {enable}) is not possible {why}; the option keeps its value"
            raise exceptions.NotSupportedError(text)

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
            if found.value in _OFF or self._value_of(_SCHEMA_HAS_LIKE):
                return False
            local = self._local = sqlite3.connect(":memory:", check_same_thread=False)
            for count in (2, 3):
                self.create_function("like", count, partial(_like, local), deterministic=True)
        self._local.execute(sql)
        return True

    def _executor(self, checked: Options) -> StandardExecutor:
        executor = StandardExecutor(checked)
        executor.shares_settings = True
        return executor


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
    return connection.connect(database, *cast("Any", arguments), **options)


def _refuse_attach(sql: str) -> None:
    if _native.statement_verb(sql) == "attach":
        text = "too many attached databases - max 0"
        raise exceptions.OperationalError(text, outcome="not_sent", retry="no")


def _is_row_class(factory: object) -> bool:
    return isinstance(factory, type) and issubclass(factory, sqlite3.Row)


@lru_cache(256)
def _cursor_with(names: tuple[str, ...]) -> sqlite3.Cursor:
    """Return a real cursor with these columns: ``sqlite3.Row`` accepts no other."""
    columns = ", ".join(f"0 AS {_native.quote_identifier(name)}" for name in names)
    with closing(sqlite3.Connection(":memory:")) as local:
        return local.execute(f"SELECT {columns} WHERE 0")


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
