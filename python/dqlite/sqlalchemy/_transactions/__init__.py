"""When the connections of an engine begin a transaction, and their isolation levels.

Both dialects follow the attributes ``autocommit`` and ``isolation_level`` of ``sqlite3``, so that
SQLAlchemy's recipes for SQLite work. An isolation level of SQLAlchemy is a value of ``autocommit``.
READ COMMITTED has the dialect's default value, and the session mode ``auto``.
"""

from __future__ import annotations

import enum
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, Final, NamedTuple

from dqlite import _native
from dqlite._core.transaction_control import (
    SessionMode,
    TransactionControl,
    begin_statement,
    is_transactional_write,
    locks_at_begin,
)
from dqlite._sql.text import CHANGING
from dqlite.sqlalchemy._connection import control_of


class Autocommit(enum.IntEnum):
    """A value of ``autocommit`` besides those of ``sqlite3``."""

    BEGIN_AT_FIRST_WRITE = 0
    """The default of ``dqlite://``: like False, but ``auto`` begins only with the first write.

    It is a value of its own, so that a program can save and restore it.
    """


class EngineControl(TransactionControl):
    """The rules of ``sqlite3`` and `Autocommit`.

    Each session mode but ``auto`` begins with the first statement, unless ``autocommit`` is True.
    """

    __slots__ = (
        "_default_mode",
        "_given",
        "_wants_read_committed",
        "early_savepoints",
        "first_savepoint",
        "has_statements",
    )

    def __init__(self, autocommit: bool | int, isolation_level: str | None) -> None:
        """Start without an isolation level of SQLAlchemy."""
        self._default_mode: SessionMode | None = None
        """The dialect's mode, until the program names one."""
        self._wants_read_committed = False
        super().__init__(autocommit, isolation_level)
        self.early_savepoints: tuple[str, ...] = ()
        """The savepoints from before the first write, oldest first. They were never sent."""
        self.first_savepoint: str | None = None
        """The savepoint that has begun the open transaction."""
        self.has_statements = False
        """Whether SQLAlchemy's transaction has run a statement."""

    def use_default_mode(self, mode: SessionMode) -> None:
        """Use `mode` while no other setting says how transactions begin, and else ``auto``."""
        self._default_mode = mode
        self._follow_settings()

    @contextmanager
    def without_write_lock(self) -> Generator[None]:
        """Return a block for the dialect's own reads, which must not wait for writers."""
        mode = self._session_mode
        self._session_mode = "auto" if locks_at_begin(mode) else mode
        try:
            yield
        finally:
            self._session_mode = mode

    def _choose(self, mode: SessionMode) -> None:
        super()._choose(mode)
        self._default_mode = None

    def _follow_settings(self) -> None:
        if self._default_mode is None:
            return

        # SERIALIZABLE and the recipes for SQLite change one of these, often in a `connect` event.
        is_unchanged = (
            self._given is Autocommit.BEGIN_AT_FIRST_WRITE
            and self.isolation_level == "IMMEDIATE"
            and not self._wants_read_committed
        )
        self._session_mode = self._default_mode if is_unchanged else "auto"

    @property
    def wants_read_committed(self) -> bool:
        """Whether the connection was given that level."""
        return self._wants_read_committed

    @wants_read_committed.setter
    def wants_read_committed(self, value: bool) -> None:
        self._wants_read_committed = value
        self._follow_settings()

    @property
    def isolation_level(self) -> str | None:
        """As in ``sqlite3``."""
        return super().isolation_level

    @isolation_level.setter
    def isolation_level(self, value: str | None) -> None:
        base: Any = TransactionControl.isolation_level
        base.fset(self, value)
        self._follow_settings()

    def unsent_begin(self) -> TransactionControl | None:
        """Return these rules if they have left out a BEGIN that PostgreSQL would get."""
        has_begun = self.has_statements or self.early_savepoints
        return self if has_begun and begins_at_write(self) else None

    @property
    def is_read_committed(self) -> bool:
        """Whether that level applies. A session mode, as of `run_transaction`, overrides it."""
        return self.wants_read_committed and begins_at_write(self) and not begins_at_read(self)

    @property
    def autocommit(self) -> bool | int:
        """True, False, ``LEGACY_TRANSACTION_CONTROL`` or ``BEGIN_AT_FIRST_WRITE``."""
        return self._given

    @autocommit.setter
    def autocommit(self, value: bool | int) -> None:
        base: Any = TransactionControl.autocommit
        base.fset(self, False if value is Autocommit.BEGIN_AT_FIRST_WRITE else value)
        self._given = value
        self._follow_settings()

    @property
    def is_legacy(self) -> bool:
        """Whether transactions begin as in ``sqlite3`` before Python 3.12."""
        return super().is_legacy and self.session_mode == "auto"

    def implicit_begin(self, sql: str, *, in_transaction: bool) -> str | None:
        """Return the BEGIN that must precede `sql`, or None."""
        begin = super().implicit_begin(sql, in_transaction=in_transaction)
        if in_transaction or not self.is_read_committed:
            return begin

        # sqlite3 commits a first savepoint at its release. It also commits DDL at once, and
        # programs rely on that. But a savepoint must be able to undo DDL.
        verb = _native.statement_verb(sql)
        is_nested_write = bool(self.early_savepoints) and is_transactional_write(sql)
        if begin is not None or verb == "savepoint" or is_nested_write:
            return begin_statement("read_committed")
        return None

    def begins_before(self, sql: str) -> bool:
        """Also begin before ``WITH ... UPDATE``, which ``sqlite3`` commits at once."""
        return super().begins_before(sql) or _native.statement_verb(sql) in CHANGING

    def expects_begin(self, sql: str) -> bool:
        """Return whether a program for ``sqlite3`` expects the BEGIN that precedes `sql`."""
        return not self.is_read_committed and super().expects_begin(sql)

    def begin_before(self, verb: str, *, writes: bool) -> str | None:
        """Return the BEGIN that must precede a statement outside a transaction, or None."""
        begins = begins_at_write(self) if writes else begins_at_read(self)
        return super().begin_before(verb, writes=writes) if begins else None


def begins_at_read(connection: Any) -> bool:
    """Return whether a read begins a transaction."""
    if connection.autocommit is True:
        return False
    return connection.autocommit is False or connection.session_mode != "auto"


def begins_at_write(connection: Any) -> bool:
    """Return whether a change of rows begins a transaction."""
    if connection.autocommit is True:
        return False
    return connection.isolation_level is not None or begins_at_read(connection)


def locks_rows(driver: Any) -> bool:
    """Return whether the connection's settings give its transactions the locks of rows."""
    control = control_of(driver)
    if control is None or control.session_mode == "read_only":
        return False
    begin = control.begin_before("update", writes=True)
    return control.is_read_committed or begin == _native.BEGIN_READ_COMMITTED


def without_write_lock(driver: Any) -> AbstractContextManager[None]:
    """Return that block of `EngineControl`. A connection of a ``creator`` has other rules."""
    control = control_of(driver)
    return control.without_write_lock() if isinstance(control, EngineControl) else nullcontext()


class ChosenLevel(NamedTuple):
    """The isolation level that was set on a connection, and what it has replaced."""

    name: str
    autocommit_before: bool | int


_AUTOCOMMIT_OF_LEVEL: Final = {"AUTOCOMMIT": True, "SERIALIZABLE": False}


def set_level(connection: Any, name: str) -> None:
    """Set an isolation level. READ UNCOMMITTED changes nothing, as in SQLite."""
    chosen = _chosen(connection)
    before = connection.autocommit if chosen is None else chosen.autocommit_before
    connection.autocommit = _AUTOCOMMIT_OF_LEVEL.get(name, before)
    connection.chosen_level = ChosenLevel(name, before)


def clear_level(connection: Any) -> None:
    """Undo `set_level`."""
    if (chosen := _chosen(connection)) is not None:
        connection.autocommit = chosen.autocommit_before
        connection.chosen_level = None


def level_of(connection: Any) -> str:
    """Return the isolation level. Without a chosen one it is SERIALIZABLE, as in SQLite."""
    if connection.autocommit is True:
        return "AUTOCOMMIT"
    chosen = _chosen(connection)
    return "SERIALIZABLE" if chosen is None or chosen.name == "AUTOCOMMIT" else chosen.name


def _chosen(connection: Any) -> ChosenLevel | None:
    return getattr(connection, "chosen_level", None)
