"""PEP 249 for a `Node`: `dqlite.dbapi` with the behaviour of dqlitepy.

Each statement is committed automatically unless `Connection.begin` was called. ``with`` commits or
rolls back, and closes the connection.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from types import TracebackType
from typing import Any, Final, cast

import dqlite
from dqlite import dbapi
from dqlite._core.options import Timeout, options
from dqlite._core.transaction_control import LEGACY_TRANSACTION_CONTROL, TransactionControl
from dqlite._sql.parameters import Params
from dqlite.dbapi import (
    BINARY,
    DATETIME,
    NUMBER,
    ROWID,
    STRING,
    Binary,
    DatabaseError,
    DataError,
    Date,
    DateFromTicks,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    Time,
    TimeFromTicks,
    Timestamp,
    TimestampFromTicks,
    Warning,  # noqa: A004 - PEP 249 demands the name
)
from dqlitepy._errors import advice_for_open

apilevel: Final = "2.0"
threadsafety: Final = 1
paramstyle: Final = "qmark"


class Cursor(dbapi.Cursor):
    """`dqlite.dbapi.Cursor` with the argument names of dqlitepy."""

    def execute(
        self, operation: str, parameters: Params | None = None, *, timeout: Timeout = ...
    ) -> Cursor:
        """Run one statement, drop the previous result, and return this cursor."""
        super().execute(operation, () if parameters is None else parameters, timeout=timeout)
        return self

    def executemany(
        self, operation: str, seq_of_parameters: Iterable[Params], *, timeout: Timeout = ...
    ) -> Cursor:
        """Run a statement once for each set of parameters; all take effect or none."""
        super().executemany(operation, seq_of_parameters, timeout=timeout)
        return self

    def setinputsizes(self, sizes: Any) -> None:
        """Do nothing; PEP 249 requires this method."""

    def setoutputsize(self, size: Any, column: Any = None) -> None:
        """Do nothing; PEP 249 requires this method."""


class Connection(dbapi.Connection):
    """A connection that starts at a node and follows the leader."""

    def __init__(self, node: dqlite.Node, database: str = "db.sqlite") -> None:
        """Connect to a database; it is created if it does not exist."""
        super().__init__(
            options(node, database=database),
            TransactionControl(LEGACY_TRANSACTION_CONTROL, None),
        )
        self.node = node
        """The node of this connection."""
        with advice_for_open(node):
            self._open_session()

    def cursor(self, factory: Callable[[dbapi.Connection], Any] = Cursor, /) -> Cursor:
        """Return a new cursor of the class `factory`."""
        return cast("Cursor", super().cursor(factory))

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Commit, or roll back after an exception; then close."""
        try:
            super().__exit__(exc_type, exc, tb)
        finally:
            self.close()


class OwningConnection(Connection):
    """A connection that stops its node when it is closed."""

    def close(self) -> None:
        """Close the connection and stop the node; idempotent."""
        super().close()
        self.node.close()


def connect(node: dqlite.Node, database: str = "db.sqlite") -> Connection:
    """Return a connection to a database of a running node's cluster."""
    return Connection(node, database)


__all__ = [
    "BINARY",
    "DATETIME",
    "NUMBER",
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
    "OwningConnection",
    "ProgrammingError",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "Warning",
    "apilevel",
    "connect",
    "paramstyle",
    "threadsafety",
]
