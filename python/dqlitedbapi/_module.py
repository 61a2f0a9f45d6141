"""The names that the synchronous and the asyncio module both export."""

from __future__ import annotations

from typing import Final

from dqlite import __version__ as _version
from dqlite.dbapi import complete_statement, enable_callback_tracebacks, register_converter
from dqliteclient import DialFunc
from dqlitedbapi._sql import SESSION_MODES, validate_session_mode
from dqlitedbapi.exceptions import (
    CLUSTER_POLICY_REJECTION_PREFIX,
    FAILED_TO_CONNECT_PREFIX,
    AdapterLookupError,
    AmbiguousCommitError,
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
from dqlitedbapi.row import Row
from dqlitedbapi.types import (
    BINARY,
    DATETIME,
    NUMBER,
    ROWID,
    STRING,
    UNKNOWN,
    Binary,
    Date,
    DateFromTicks,
    DescriptionTuple,
    PrepareProtocol,
    Time,
    TimeFromTicks,
    Timestamp,
    TimestampFromTicks,
    register_adapter,
    unregister_adapter,
)

__all__ = [
    "BINARY",
    "CLUSTER_POLICY_REJECTION_PREFIX",
    "DATETIME",
    "FAILED_TO_CONNECT_PREFIX",
    "LEGACY_TRANSACTION_CONTROL",
    "MAX_CONTINUATION_FRAMES_UPPER_BOUND",
    "NUMBER",
    "PARSE_COLNAMES",
    "PARSE_DECLTYPES",
    "ROWID",
    "SESSION_MODES",
    "STRING",
    "UNKNOWN",
    "AdapterLookupError",
    "AmbiguousCommitError",
    "Binary",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "DescriptionTuple",
    "DialFunc",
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
    "Warning",
    "__version__",
    "apilevel",
    "complete_statement",
    "enable_callback_tracebacks",
    "paramstyle",
    "register_adapter",
    "register_converter",
    "sqlite_version",
    "sqlite_version_info",
    "threadsafety",
    "unregister_adapter",
    "validate_session_mode",
]

__version__: Final = f"0.8.0+dqlite.{_version}"

apilevel: Final = "2.0"
threadsafety: Final = 2
paramstyle: Final = "qmark"
sqlite_version_info: Final = (3, 35, 0)
sqlite_version: Final = "3.35.0"
LEGACY_TRANSACTION_CONTROL: Final = -1
PARSE_DECLTYPES: Final = 1
PARSE_COLNAMES: Final = 2
MAX_CONTINUATION_FRAMES_UPPER_BOUND: Final = 1_000_000
