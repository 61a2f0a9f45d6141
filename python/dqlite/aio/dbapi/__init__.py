"""PEP 249 for asyncio, with the behaviour of aiosqlite::

    import dqlite.aio.dbapi as aiosqlite

    async with aiosqlite.connect("dqlite://h1:9001/app") as conn:
        await conn.execute("INSERT INTO users(name) VALUES (?)", ("ann",))
        await conn.commit()

INSERT, UPDATE, DELETE and REPLACE begin a transaction, as with `dqlite.dbapi`.
"""

from __future__ import annotations

from typing import Final

from dqlite.aio.dbapi.connection import Connection, connect
from dqlite.aio.dbapi.cursor import Cursor
from dqlite.dbapi import (
    LEGACY_TRANSACTION_CONTROL,
    PARSE_COLNAMES,
    PARSE_DECLTYPES,
    DatabaseError,
    DataError,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    Row,
    Warning,  # noqa: A004 - PEP 249 demands the name
    apilevel,
    paramstyle,
    register_adapter,
    register_converter,
    sqlite_version,
    sqlite_version_info,
)

__all__ = [
    "LEGACY_TRANSACTION_CONTROL",
    "PARSE_COLNAMES",
    "PARSE_DECLTYPES",
    "Connection",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "Row",
    "Warning",
    "apilevel",
    "connect",
    "paramstyle",
    "register_adapter",
    "register_converter",
    "sqlite_version",
    "sqlite_version_info",
    "threadsafety",
]

threadsafety: Final = 1
