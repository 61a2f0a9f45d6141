"""When the connections of an engine begin a transaction, and their isolation levels.

Both dialects follow the attributes ``autocommit`` and ``isolation_level`` of ``sqlite3``, so that
SQLAlchemy's recipes for SQLite work. An isolation level of SQLAlchemy is a value of ``autocommit``.
"""

from __future__ import annotations

import enum
from typing import Any, Final, NamedTuple

from dqlite._core.transaction_control import TransactionControl


class Autocommit(enum.IntEnum):
    """A value of ``autocommit`` besides those of ``sqlite3``."""

    BEGIN_AT_FIRST_WRITE = 0
    """The default of ``dqlite://``: like False, but reads before the first write run on their own.

    It is a value of its own, so that a program can save and restore it.
    """


class EngineControl(TransactionControl):
    """The rules of ``sqlite3`` and `Autocommit`.

    Each session mode but ``auto`` begins with the first statement, unless ``autocommit`` is True.
    """

    __slots__ = ("_given",)

    @property
    def autocommit(self) -> bool | int:
        """True, False, ``LEGACY_TRANSACTION_CONTROL`` or ``BEGIN_AT_FIRST_WRITE``."""
        return self._given

    @autocommit.setter
    def autocommit(self, value: bool | int) -> None:
        base: Any = TransactionControl.autocommit
        base.fset(self, False if value is Autocommit.BEGIN_AT_FIRST_WRITE else value)
        self._given = value

    @property
    def is_legacy(self) -> bool:
        """Whether transactions begin as in ``sqlite3`` before Python 3.12."""
        return super().is_legacy and self.session_mode == "auto"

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
