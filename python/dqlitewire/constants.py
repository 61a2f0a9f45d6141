"""Node roles, codes, and numbers of the protocol, with the names of the package dqlite-wire."""

from __future__ import annotations

import enum
from typing import Final

from dqlite.client import Role as NodeRole
from dqlite.codes import (
    DQLITE_NOTFOUND,
    DQLITE_PARSE,
    DQLITE_PROTO,
    SQLITE_ABORT,
    SQLITE_AUTH,
    SQLITE_BUSY,
    SQLITE_CONSTRAINT,
    SQLITE_CONSTRAINT_CHECK,
    SQLITE_CONSTRAINT_COMMITHOOK,
    SQLITE_CONSTRAINT_FOREIGNKEY,
    SQLITE_CONSTRAINT_FUNCTION,
    SQLITE_CONSTRAINT_NOTNULL,
    SQLITE_CONSTRAINT_PINNED,
    SQLITE_CONSTRAINT_PRIMARYKEY,
    SQLITE_CONSTRAINT_ROWID,
    SQLITE_CONSTRAINT_TRIGGER,
    SQLITE_CONSTRAINT_UNIQUE,
    SQLITE_CONSTRAINT_VTAB,
    SQLITE_CORRUPT,
    SQLITE_ERROR,
    SQLITE_FORMAT,
    SQLITE_FULL,
    SQLITE_INTERNAL,
    SQLITE_INTERRUPT,
    SQLITE_IOERR,
    SQLITE_IOERR_LEADERSHIP_LOST,
    SQLITE_IOERR_NOT_LEADER,
    SQLITE_MISMATCH,
    SQLITE_MISUSE,
    SQLITE_NOLFS,
    SQLITE_NOMEM,
    SQLITE_NOTADB,
    SQLITE_NOTFOUND,
    SQLITE_NOTICE,
    SQLITE_PROTOCOL,
    SQLITE_RANGE,
    SQLITE_TOOBIG,
    SQLITE_WARNING,
)
from dqlite.codes import Tag as ValueType

PROTOCOL_VERSION: Final = 1
PROTOCOL_VERSION_LEGACY: Final = 0x86104DD760433FE5
"""The handshake of clients before version 1.0."""

WORD_SIZE: Final = 8
HEADER_SIZE: Final = 8

ROW_DONE_BYTE: Final = 0xFF
ROW_DONE_MARKER: Final = 0xFFFF_FFFF_FFFF_FFFF
"""The word after the last row of a result."""
ROW_PART_BYTE: Final = 0xEE
ROW_PART_MARKER: Final = 0xEEEE_EEEE_EEEE_EEEE
"""The word after the rows of a message that another one follows."""

DEFAULT_MAX_CONTINUATION_FRAMES: Final = 100_000
DEFAULT_MAX_TOTAL_ROWS: Final = 10_000_000

SQLITE_IOERR_NOT_LEADER_LEGACY: Final = 8202
"""The code of servers before version 1.0."""
SQLITE_IOERR_LEADERSHIP_LOST_LEGACY: Final = 8458
"""The code of servers before version 1.0."""

LEADER_ERROR_CODES: Final = frozenset(
    {
        SQLITE_IOERR_NOT_LEADER,
        SQLITE_IOERR_LEADERSHIP_LOST,
        SQLITE_IOERR_NOT_LEADER_LEGACY,
        SQLITE_IOERR_LEADERSHIP_LOST_LEGACY,
    }
)
"""The codes after which a client must look for the new leader."""

BARE_DATABASE_ERROR_CODES: Final = frozenset({SQLITE_CORRUPT, SQLITE_FORMAT, SQLITE_NOTADB})
"""The codes of a damaged database."""

TX_AUTO_ROLLBACK_PRIMARY_CODES: Final = frozenset(
    {SQLITE_ABORT, SQLITE_NOMEM, SQLITE_INTERRUPT, SQLITE_IOERR, SQLITE_CORRUPT, SQLITE_FULL}
)
"""The codes with which SQLite may roll the transaction back."""

LEADER_LOST_DB_LOOKUP_SUBSTRING: Final = "no database opened"
NO_TRANSACTION_MESSAGE_SUBSTRINGS: Final = ("no transaction is active",)
WIRE_DECODE_FAILED_PREFIX: Final = "wire decode failed"

SQLITE_PRIMARY_CODE_MASK: Final = 0xFF
_DQLITE_CODES: Final = range(1000, 1024)


class RequestType(enum.IntEnum):
    """The numbers of the requests that upstream servers know."""

    LEADER = 0
    CLIENT = 1
    HEARTBEAT = 2
    OPEN = 3
    PREPARE = 4
    EXEC = 5
    QUERY = 6
    FINALIZE = 7
    EXEC_SQL = 8
    QUERY_SQL = 9
    INTERRUPT = 10
    CONNECT = 11
    ADD = 12
    ASSIGN = 13
    REMOVE = 14
    DUMP = 15
    CLUSTER = 16
    TRANSFER = 17
    DESCRIBE = 18
    WEIGHT = 19


class ResponseType(enum.IntEnum):
    """The numbers of the responses that upstream servers send."""

    FAILURE = 0
    LEADER = 1
    WELCOME = 2
    SERVERS = 3
    DB = 4
    STMT = 5
    RESULT = 6
    ROWS = 7
    EMPTY = 8
    FILES = 9
    METADATA = 10


def is_dqlite_namespace_code(code: int) -> bool:
    """Return True for a code that only dqlite servers send."""
    return code in _DQLITE_CODES


def primary_sqlite_code(code: int) -> int:
    """Return the primary code of an extended SQLite code; codes of dqlite do not change."""
    return code if is_dqlite_namespace_code(code) else code & SQLITE_PRIMARY_CODE_MASK


__all__ = [
    "BARE_DATABASE_ERROR_CODES",
    "DEFAULT_MAX_CONTINUATION_FRAMES",
    "DEFAULT_MAX_TOTAL_ROWS",
    "DQLITE_NOTFOUND",
    "DQLITE_PARSE",
    "DQLITE_PROTO",
    "HEADER_SIZE",
    "LEADER_ERROR_CODES",
    "LEADER_LOST_DB_LOOKUP_SUBSTRING",
    "NO_TRANSACTION_MESSAGE_SUBSTRINGS",
    "PROTOCOL_VERSION",
    "PROTOCOL_VERSION_LEGACY",
    "ROW_DONE_BYTE",
    "ROW_DONE_MARKER",
    "ROW_PART_BYTE",
    "ROW_PART_MARKER",
    "SQLITE_ABORT",
    "SQLITE_AUTH",
    "SQLITE_BUSY",
    "SQLITE_CONSTRAINT",
    "SQLITE_CONSTRAINT_CHECK",
    "SQLITE_CONSTRAINT_COMMITHOOK",
    "SQLITE_CONSTRAINT_FOREIGNKEY",
    "SQLITE_CONSTRAINT_FUNCTION",
    "SQLITE_CONSTRAINT_NOTNULL",
    "SQLITE_CONSTRAINT_PINNED",
    "SQLITE_CONSTRAINT_PRIMARYKEY",
    "SQLITE_CONSTRAINT_ROWID",
    "SQLITE_CONSTRAINT_TRIGGER",
    "SQLITE_CONSTRAINT_UNIQUE",
    "SQLITE_CONSTRAINT_VTAB",
    "SQLITE_CORRUPT",
    "SQLITE_ERROR",
    "SQLITE_FORMAT",
    "SQLITE_FULL",
    "SQLITE_INTERNAL",
    "SQLITE_INTERRUPT",
    "SQLITE_IOERR",
    "SQLITE_IOERR_LEADERSHIP_LOST",
    "SQLITE_IOERR_LEADERSHIP_LOST_LEGACY",
    "SQLITE_IOERR_NOT_LEADER",
    "SQLITE_IOERR_NOT_LEADER_LEGACY",
    "SQLITE_MISMATCH",
    "SQLITE_MISUSE",
    "SQLITE_NOLFS",
    "SQLITE_NOMEM",
    "SQLITE_NOTADB",
    "SQLITE_NOTFOUND",
    "SQLITE_NOTICE",
    "SQLITE_PRIMARY_CODE_MASK",
    "SQLITE_PROTOCOL",
    "SQLITE_RANGE",
    "SQLITE_TOOBIG",
    "SQLITE_WARNING",
    "TX_AUTO_ROLLBACK_PRIMARY_CODES",
    "WIRE_DECODE_FAILED_PREFIX",
    "WORD_SIZE",
    "NodeRole",
    "RequestType",
    "ResponseType",
    "ValueType",
    "is_dqlite_namespace_code",
    "primary_sqlite_code",
]
