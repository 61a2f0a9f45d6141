"""Replicated SQLite: a supervised node, a cluster client, connections for threads and asyncio.

::

    import dqlite

    with dqlite.Node("127.0.0.1:9001", "data/n1") as node, node.connect("app") as conn:
        conn.execute("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, text)")
        conn.execute("INSERT INTO t(text) VALUES (?)", ["hello"])
        print(conn.fetchval("SELECT count(*) FROM t"))

For asyncio, use `dqlite.aio.connect` and `dqlite.create_pool`. This module follows PEP 249 with
explicit transactions; `dqlite.dbapi` begins transactions as ``sqlite3`` does. `dqlite.wire` decodes
captures of the protocol. All errors derive from `dqlite.Error`; its `outcome` says whether the
statement may have taken effect.
"""

from __future__ import annotations

from importlib import import_module

TYPE_CHECKING = False  # `typing` itself would take most of the time of this import
if TYPE_CHECKING:
    from dqlite import aio as aio
    from dqlite import codes as codes
    from dqlite import wire as wire
    from dqlite._change_set import Change, ChangeSet
    from dqlite._connect_options import TLS
    from dqlite._core.transaction_retry import new_token
    from dqlite._job_record import JobRecord, LeaseHolder
    from dqlite._native import Record, __version__
    from dqlite._node.diagnostics import diagnostics as diagnostics
    from dqlite._node.diagnostics import engine_info as engine_info
    from dqlite._statement_batch import StatementResult
    from dqlite.aio import Pool as Pool
    from dqlite.aio import create_pool as create_pool
    from dqlite.changes import ChangeFeed
    from dqlite.client import (
        Client,
        DatabaseInfo,
        LeaderAddress,
        NodeInfo,
        NodeMetadata,
        Role,
        SessionInfo,
    )
    from dqlite.connection import Connection, connect
    from dqlite.cursor import Cursor
    from dqlite.dbapi import (
        BINARY,
        DATETIME,
        NUMBER,
        ROWID,
        STRING,
        Binary,
        Date,
        DateFromTicks,
        Time,
        TimeFromTicks,
        Timestamp,
        TimestampFromTicks,
    )
    from dqlite.dbapi import sqlite_version as sqlite_version
    from dqlite.dbapi import sqlite_version_info as sqlite_version_info
    from dqlite.exceptions import (
        AdapterLookupError,
        AlreadyAppliedError,
        AmbiguousCommitError,
        BusyError,
        ChangeCursorError,
        ClosedError,
        ClusterError,
        ClusterPolicyError,
        ConnectionFailedError,
        ConnectionLostError,
        DatabaseError,
        DataError,
        EngineNotFoundError,
        Error,
        IntegrityError,
        InterfaceError,
        InternalError,
        LeadershipLostError,
        LeaseLostError,
        NodeAlreadyRunningError,
        NodeConfigError,
        NodeError,
        NodeNotRunningError,
        NodeStartError,
        NodeStopError,
        NoLeaderError,
        NotConnectedError,
        NotLeaderError,
        NotSupportedError,
        OperationalError,
        Outcome,
        OutcomeUnknownError,
        PoisonStatementError,
        PoolTimeoutError,
        ProgrammingError,
        ProtocolError,
        ReadOnlyError,
        SessionKilledError,
        StatementTimeoutError,
        Warning,  # noqa: A004 - PEP 249 demands the name
    )
    from dqlite.leases import Lease
    from dqlite.node import Node
    from dqlite.pool import ConnectionPool as ConnectionPool
    from dqlite.queues import Job, Queue
    from dqlite.statement import PreparedStatement
    from dqlite.transaction import Transaction
    from dqlite.watch import Watch
    from dqlite.worker import run_worker

    Row = Record

apilevel = "2.0"
threadsafety = 2
paramstyle = "qmark"

__all__ = [
    "BINARY",
    "DATETIME",
    "NUMBER",
    "ROWID",
    "STRING",
    "TLS",
    "AdapterLookupError",
    "AlreadyAppliedError",
    "AmbiguousCommitError",
    "Binary",
    "BusyError",
    "Change",
    "ChangeCursorError",
    "ChangeFeed",
    "ChangeSet",
    "Client",
    "ClosedError",
    "ClusterError",
    "ClusterPolicyError",
    "Connection",
    "ConnectionFailedError",
    "ConnectionLostError",
    "ConnectionPool",
    "Cursor",
    "DataError",
    "DatabaseError",
    "DatabaseInfo",
    "Date",
    "DateFromTicks",
    "EngineNotFoundError",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "Job",
    "JobRecord",
    "LeaderAddress",
    "LeadershipLostError",
    "Lease",
    "LeaseHolder",
    "LeaseLostError",
    "NoLeaderError",
    "Node",
    "NodeAlreadyRunningError",
    "NodeConfigError",
    "NodeError",
    "NodeInfo",
    "NodeMetadata",
    "NodeNotRunningError",
    "NodeStartError",
    "NodeStopError",
    "NotConnectedError",
    "NotLeaderError",
    "NotSupportedError",
    "OperationalError",
    "Outcome",
    "OutcomeUnknownError",
    "PoisonStatementError",
    "Pool",
    "PoolTimeoutError",
    "PreparedStatement",
    "ProgrammingError",
    "ProtocolError",
    "Queue",
    "ReadOnlyError",
    "Record",
    "Role",
    "Row",
    "SessionInfo",
    "SessionKilledError",
    "StatementResult",
    "StatementTimeoutError",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "Transaction",
    "Warning",
    "Watch",
    "__version__",
    "aio",
    "apilevel",
    "codes",
    "connect",
    "create_pool",
    "diagnostics",
    "engine_info",
    "new_token",
    "paramstyle",
    "run_worker",
    "sqlite_version",
    "sqlite_version_info",
    "threadsafety",
    "wire",
]

_NAMES = {
    "_connect_options": "TLS",
    "_node.diagnostics": "diagnostics engine_info",
    "_job_record": "JobRecord LeaseHolder",
    "_native": "Record Row __version__",
    "_statement_batch": "StatementResult",
    "_core.transaction_retry": "new_token",
    "aio": "Pool create_pool",
    "_change_set": "Change ChangeSet",
    "changes": "ChangeFeed",
    "client": "Client DatabaseInfo LeaderAddress NodeInfo NodeMetadata Role SessionInfo",
    "connection": "Connection connect",
    "cursor": "Cursor",
    "dbapi": (
        "BINARY DATETIME NUMBER ROWID STRING Binary Date DateFromTicks Time TimeFromTicks "
        "Timestamp TimestampFromTicks sqlite_version sqlite_version_info"
    ),
    "leases": "Lease",
    "node": "Node",
    "pool": "ConnectionPool",
    "queues": "Job Queue",
    "statement": "PreparedStatement",
    "transaction": "Transaction",
    "watch": "Watch",
    "worker": "run_worker",
}
"""The public names of each module, which are imported at their first use; the rest are errors."""

_SUBMODULES = {*_NAMES, "arrow", "bulk", "codes", "exceptions", "rows", "types", "wire"}
_MODULES = {name: "exceptions" for name in __all__ if name not in _SUBMODULES}
_MODULES.update({name: module for module, names in _NAMES.items() for name in names.split()})


def __dir__() -> list[str]:
    """Include the names that are imported at their first use, for completion."""
    return sorted({*globals(), *__all__})


def __getattr__(name: str) -> object:
    """Import a name at its first use."""
    if name in _MODULES:
        module = import_module(f"dqlite.{_MODULES[name]}")
        value = getattr(module, "Record" if name == "Row" else name)
        globals()[name] = value
        return value
    if name == "_native":
        return _import_native()
    if name in _SUBMODULES:
        return import_module(f"dqlite.{name}")
    text = f"module 'dqlite' has no attribute {name!r}"
    raise AttributeError(text)


def _import_native() -> object:
    """Import the native module; if the system refuses to map it, say why."""
    try:
        return import_module("dqlite._native")
    except ImportError as error:
        if "failed to map segment" not in str(error):
            raise
        text = f"{error}. Its file system is mounted noexec: install dqlite on another one"
        raise ImportError(text, name=error.name, path=error.path) from None
