"""PEP 249 with the behaviour of ``sqlite3``::

    import dqlite.dbapi as sqlite3

    conn = sqlite3.connect("dqlite://h1:9001,h2:9001/app")
    with conn:
        conn.execute("INSERT INTO users(name) VALUES (?)", ("ann",))

Rows are tuples, writes begin a transaction, and ``with`` commits or rolls back without closing.
`threadsafety` is 2: threads may share the module and connections. `sqlite_version` is the lowest
version of all supported servers; `server_version` of a connection asks the server.
"""

from __future__ import annotations

import datetime as dt
import time
from typing import Final

from dqlite import _native
from dqlite._core.functions import FunctionTable
from dqlite._core.transaction_control import LEGACY_TRANSACTION_CONTROL
from dqlite._native import Record as Row
from dqlite.dbapi._adapters import (
    PARSE_COLNAMES,
    PARSE_DECLTYPES,
    PrepareProtocol,
    adapt,
    register_adapter,
    register_converter,
    unregister_adapter,
)
from dqlite.dbapi.connection import Connection, connect
from dqlite.dbapi.cursor import Cursor
from dqlite.exceptions import (
    DatabaseError,
    DataError,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    Warning,  # noqa: A004 - PEP 249 demands the name
)

apilevel: Final = "2.0"
threadsafety: Final = 2
paramstyle: Final = "qmark"
sqlite_version: Final = "3.40.0"
sqlite_version_info: Final = (3, 40, 0)

Binary = memoryview
Date = dt.date
Time = dt.time
Timestamp = dt.datetime


class TypeObject:
    """A type object of PEP 249; equal to the type codes of `Cursor.description` that it covers."""

    def __init__(self, *tags: int) -> None:
        """Cover these type codes."""
        self._tags = frozenset(tags)

    def __eq__(self, other: object) -> bool:
        """Compare with a type code or another type object."""
        if isinstance(other, TypeObject):
            return self._tags == other._tags
        return other in self._tags

    def __hash__(self) -> int:
        """Return the hash of the type codes."""
        return hash(self._tags)


STRING: Final = TypeObject(3)
BINARY: Final = TypeObject(4)
NUMBER: Final = TypeObject(1, 2, 11)
DATETIME: Final = TypeObject(9, 10)
ROWID: Final = TypeObject(1)


def DateFromTicks(ticks: float) -> dt.date:  # noqa: N802 - PEP 249 demands the name
    """Return the local date, `ticks` seconds after 1970."""
    return Date(*time.localtime(ticks)[:3])


def TimeFromTicks(ticks: float) -> dt.time:  # noqa: N802 - PEP 249 demands the name
    """Return the local time of day, `ticks` seconds after 1970."""
    return Time(*time.localtime(ticks)[3:6])


def TimestampFromTicks(ticks: float) -> dt.datetime:  # noqa: N802 - PEP 249 demands the name
    """Return the local date and time, `ticks` seconds after 1970."""
    return Timestamp(*time.localtime(ticks)[:6])


def complete_statement(statement: str) -> bool:
    """Return whether the text ends with a complete statement."""
    return _native.is_complete(statement)


def enable_callback_tracebacks(enable: bool, /) -> None:
    """Pass the exceptions of user-defined functions to ``sys.unraisablehook``, too."""
    FunctionTable.reports_exceptions = bool(enable)


__all__ = [
    "BINARY",
    "DATETIME",
    "LEGACY_TRANSACTION_CONTROL",
    "NUMBER",
    "PARSE_COLNAMES",
    "PARSE_DECLTYPES",
    "ROWID",
    "STRING",
    "Binary",
    "Connection",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "NotSupportedError",
    "OperationalError",
    "PrepareProtocol",
    "ProgrammingError",
    "Row",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "TypeObject",
    "Warning",
    "adapt",
    "apilevel",
    "complete_statement",
    "connect",
    "enable_callback_tracebacks",
    "paramstyle",
    "register_adapter",
    "register_converter",
    "sqlite_version",
    "sqlite_version_info",
    "threadsafety",
    "unregister_adapter",
]
