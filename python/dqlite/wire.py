"""Decodes and encodes messages of the protocol, to debug captures.

A capture has the raw bytes of one direction of a connection, from the first byte on. `decode`
returns its messages with their fields, `trace` the same as text, `encode` the bytes of a message::

    >>> from dqlite import wire
    >>> capture = wire.HANDSHAKE + wire.encode("QUERY_SQL", sql="SELECT ?", params=[1])
    >>> message = wire.decode(capture)[1]
    >>> message.at, message.name, message.fields
    (8, 'QUERY_SQL', {'sql': 'SELECT ?', 'params': [1]})
    >>> message.encode() == capture[message.at :]
    True
    >>> print(wire.trace(capture), end="")
           0  handshake version=1
           8  QUERY_SQL sql="SELECT ?" params=[1]

Requests and their fields (those with a value may be left out)::

    HANDSHAKE   version
    LEADER      -                               INTERRUPT   -
    CLIENT      id                              CONNECT     id, address
    HEARTBEAT   timestamp                       ADD         id, address
    OPEN        name, flags=0, vfs=""           ASSIGN      id, role (the short form has no role)
    PREPARE     sql                             REMOVE      id
    EXEC        statement, params=[]            DUMP        name
    QUERY       statement, params=[]            CLUSTER     format
    FINALIZE    statement                       TRANSFER    id
    EXEC_SQL    sql, params=[]                  DESCRIBE    format
    QUERY_SQL   sql, params=[]                  WEIGHT      weight
    POSITION    index=0, max_age_ms=0, timeout_ms=0
    BARRIER     -                               STATUS      commit_timeout_ms=0
    BACKED_UP   name                            DATABASES   -
    DROP_DATABASE  name
    COPY_DATABASE  source, name, replace=0
    RESTORE        name, replace=0, bytes, checksum=0, pages=[]
    CAPTURE     archived_ms=0                   PAGES       name, numbers
    DEFINE      changes                         RETURN      call, code=0, value=[]
    WAIT        index=0, timeout_ms=0           END_SESSION id, kill=0
    SESSIONS    -                               STATEMENTS  -
    REVOKE      name, undo=0                    FORGET_ARCHIVE  -
    ARCHIVE     place                           SALVAGE     name
    CLAIM_ARCHIVE  -
    PIPELINE    endpoint=0, database, token="", peer="", body
    RESUME      present=0, last_insert_id=0, changes=0, total_changes=0
    OUTCOME     cluster, term, process, session, request, position

Replies and their fields::

    FAILURE     code, name, message (code or name is enough to encode it)
    SERVER      id, address (after the legacy handshake only address)
    WELCOME     heartbeat_timeout_ms
    SERVERS     nodes: a list of (id, address, role) or of (id, address), as was asked
    DB          id=0
    STMT        id, params, tail=None (schema 1 has a tail)
    RESULT      last_insert_id, rows_affected
    ROWS        columns, rows (a list of tuples), done=True
    EMPTY       -
    FILES       files: a list of (name, content)
    METADATA    failure_domain, weight
    LOG_POSITION  index, age_ms, term, log_end
    CALL        call, function, method=0, state=0, arguments=[]
    SESSION_STATE  cluster, term, process, session, request, position, temporary_objects,
                   present, last_insert_id, changes, total_changes

Roles are ``"voter"``, ``"stand-by"`` and ``"spare"``. Values are int, float, str, bytes and None,
and `UnixTime`, `Iso8601` and `Boolean` for types that only the protocol has. Text that is not UTF-8
has surrogate escapes.

Limits: a capture is decoded as a whole. Two replies have several forms, which depend on the
request; they are decoded in the usual form, so the legacy SERVER may have a wrong id and address.
Some FAILURE messages start with a part of an abandoned reply, which is skipped.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal, TypeAlias

from dqlite import _native, exceptions

__all__ = [
    "HANDSHAKE",
    "Boolean",
    "Direction",
    "Iso8601",
    "Message",
    "UnixTime",
    "Value",
    "decode",
    "encode",
    "trace",
]

HANDSHAKE = _native.HANDSHAKE
"""The first 8 bytes that a client sends."""

Direction: TypeAlias = Literal["auto", "requests", "replies"]
"""The direction of a capture. With ``auto``, bytes that begin with a handshake are requests.

If the direction is given, a capture may begin with any message.
"""


@dataclass(frozen=True, slots=True)
class UnixTime:
    """Seconds since 1970, from a DATE, DATETIME or TIMESTAMP column; never a parameter."""

    seconds: int


@dataclass(frozen=True, slots=True)
class Iso8601:
    """A time as text, from the same types of columns; upstream servers send "" for NULL."""

    text: str


@dataclass(frozen=True, slots=True)
class Boolean:
    """The integer of a BOOLEAN column; upstream servers send 0 for NULL."""

    number: int


Value: TypeAlias = int | float | str | bytes | UnixTime | Iso8601 | Boolean | None
"""A parameter, or a value of a row."""


@dataclass(frozen=True, slots=True)
class Message:
    """One message of a capture.

    `at` is the offset of its first byte. `error` describes a malformed or incomplete message;
    `fields` then has the fields, or the rows, that precede the error. `name` is empty if the header
    is incomplete or invalid.
    """

    at: int
    name: str
    schema: int
    fields: dict[str, Any]
    error: str | None = None

    def encode(self) -> bytes:
        """Return the bytes of the message; ProgrammingError if it has an error."""
        if self.error is not None:
            text = f"a message with an error cannot be encoded: {self.error}"
            raise exceptions.ProgrammingError(text)
        return encode(self.name, schema=self.schema, **self.fields)


def decode(capture: bytes, direction: Direction = "auto") -> list[Message]:
    """Return the messages of a capture; see `Message.error` for invalid ones.

    Decoding continues after a malformed message. After an incomplete message or an invalid header
    it stops, as the next message cannot be found. ProgrammingError for an unknown direction.

    >>> decode(encode("FAILURE", name="SQLITE_BUSY", message="database is locked"))[0].fields
    {'code': 5, 'name': 'SQLITE_BUSY', 'message': 'database is locked'}
    >>> decode(encode("EMPTY")[:-1])
    [Message(at=0, name='EMPTY', schema=0, fields={}, error='cut off: 15 of 16 bytes')]
    """
    return [Message(*message) for message in _native.wire_decode(capture, direction)]


def encode(message: str, /, *, schema: int | None = None, **fields: Any) -> bytes:
    """Return the bytes of one message with its header; `decode` returns the same fields.

    Without `schema`, the message has the simplest form that can carry the fields. ProgrammingError
    for an unknown message, or a missing, unknown or wrongly typed field; DataError for a
    value that the protocol cannot carry. Rules of servers are not checked: some messages crash an
    upstream server.

    >>> encode("LEADER").hex(" ", 8)
    '0100000000000000 0000000000000000'
    >>> decode(encode("ROWS", columns=["on"], rows=[(Boolean(1),), (None,)]))[0].fields["rows"]
    [(Boolean(number=1),), (None,)]
    >>> encode("QUERY_SQL", sql=1)
    Traceback (most recent call last):
    dqlite.exceptions.ProgrammingError: QUERY_SQL, field sql: a str is needed, not int
    """
    if schema is not None and schema not in range(256):
        text = f"schema must be a number from 0 to 255, got {schema!r}"
        raise exceptions.ProgrammingError(text)
    return _native.wire_encode(message, schema, fields)


def trace(capture: bytes, direction: Direction = "auto", rows: int = 10) -> str:
    """Return a capture as text, as ``dqlite wire decode`` prints it.

    At most `rows` rows of each ROWS message are included. ProgrammingError for an unknown direction
    or a negative number of rows.

    >>> print(trace(encode("ROWS", columns=["n"], rows=[(1,), (2,)]), rows=1), end="")
           0  ROWS columns=["n"] rows=2 DONE
                1
                and 1 more
    """
    if rows < 0:
        text = f"rows must not be negative, got {rows}"
        raise exceptions.ProgrammingError(text)
    return _native.wire_trace(capture, direction, rows)
