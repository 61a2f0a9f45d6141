"""Every exception of this package, defined here and nowhere else.

::

    Warning                                     PEP 249; never raised
    Error
    ├── InterfaceError                          misuse: other loop, thread, after fork
    │   └── ClosedError                         also a sqlite3.ProgrammingError
    │       └── NotConnectedError               also a ValueError, as in aiosqlite
    └── DatabaseError
        ├── DataError                           a value cannot be bound or converted
        │   └── ChangeCursorError               the change feed cannot continue there
        ├── IntegrityError                      .constraint
        │   └── AlreadyAppliedError             .token
        ├── InternalError
        │   └── ProtocolError                   bytes that break the protocol
        ├── ProgrammingError                    wrong parameters, two statements, unknown option
        │   ├── AdapterLookupError              also a LookupError
        │   └── ReadOnlyError                   also an OperationalError
        ├── NotSupportedError                   names the thing that is not supported
        └── OperationalError                    also plain SQL errors, as in stdlib sqlite3
            ├── ConnectionFailedError           .stage; nothing is in doubt
            │   └── PoolTimeoutError            also a TimeoutError
            ├── ClusterError                    membership request refused, target unreachable
            │   ├── NoLeaderError               .attempts: one reason per node asked
            │   ├── NotLeaderError              the node is not the leader
            │   └── ClusterPolicyError          a redirect that the caller's rule forbids
            ├── BusyError                       the database is locked, or a read was stale
            ├── LeaseLostError                  a lease or a job has another holder
            ├── PoisonStatementError            sessions died under this statement; not sent
            ├── SessionKilledError              an administrator has ended the session
            ├── OutcomeUnknownError             sent, and no answer that can be trusted
            │   ├── ConnectionLostError         also a ConnectionFailedError
            │   ├── LeadershipLostError
            │   ├── StatementTimeoutError       also a TimeoutError
            │   └── AmbiguousCommitError        the unknown statement was a COMMIT
            └── NodeError                       .node_id .node_address
                ├── NodeConfigError             also a ValueError
                ├── NodeStartError              .stage
                │   └── EngineNotFoundError     .tried
                ├── NodeStopError
                ├── NodeAlreadyRunningError
                └── NodeNotRunningError

Every :class:`Error` says what happened (``message``), which code the server gave (``code``), who
answered (``address``), whether it may have happened (``outcome``) and whether trying again is safe
(``retry``, ``retryable``). All of them can be pickled; making one has no side effect.

Each class of PEP 249 also derives from the class of that name in ``sqlite3``, so that a library for
``sqlite3`` catches the errors of a connection that it is given.
"""

from __future__ import annotations

import enum
import sys
from typing import TYPE_CHECKING, Any, Final, Literal, TypeAlias


class _NoSqlite3:
    """Stands for ``sqlite3`` in a Python that was built without it."""

    def __getattr__(self, name: str) -> type[Exception]:
        return type(name, (Exception,), {})


if TYPE_CHECKING:
    import sqlite3
else:
    try:
        import sqlite3
    except ImportError:
        sqlite3 = _NoSqlite3()

if sys.version_info >= (3, 11):
    _TimeoutError = TimeoutError
else:  # Before 3.11, asyncio.TimeoutError is another class, and callers may catch either.
    from asyncio.exceptions import TimeoutError as _AsyncioTimeoutError

    class _TimeoutError(TimeoutError, _AsyncioTimeoutError):
        """Caught as either class."""


__all__ = [
    "AdapterLookupError",
    "AlreadyAppliedError",
    "AmbiguousCommitError",
    "BusyError",
    "ChangeCursorError",
    "ClosedError",
    "ClusterError",
    "ClusterPolicyError",
    "ConnectionFailedError",
    "ConnectionLostError",
    "DataError",
    "DatabaseError",
    "EngineNotFoundError",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "LeadershipLostError",
    "LeaseLostError",
    "MissingColumnError",
    "NoLeaderError",
    "NodeAlreadyRunningError",
    "NodeConfigError",
    "NodeError",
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
    "PoolTimeoutError",
    "ProgrammingError",
    "ProtocolError",
    "ReadOnlyError",
    "SessionKilledError",
    "StatementTimeoutError",
    "Warning",
]

Retry: TypeAlias = Literal["no", "here", "elsewhere", "transaction"]
"""Where the same work can be repeated; ``transaction`` means the whole transaction."""

MESSAGE_CHARS_MAX: Final = 4096


class Outcome(str, enum.Enum):
    """Whether the statement, or the transaction around it, may have taken effect."""

    NOT_SENT = "not_sent"
    """No server received it."""
    REFUSED = "refused"
    """The server refused it or rolled it back; nothing was committed."""
    UNKNOWN = "unknown"
    """It was sent, and no leader could tell the result. It is never repeated automatically."""

    def __str__(self) -> str:
        """Return the value."""
        return self.value


class Warning(sqlite3.Warning):  # noqa: A001 - PEP 249 demands the name
    """Required by PEP 249; never raised."""


class Error(sqlite3.Error):
    """The base class of all errors of this package.

    Subclasses define further attributes with their defaults in the class body; the constructor
    accepts them by name.
    """

    message: str = ""
    """The operation, the server and the reason; control characters are escaped."""
    raw_message: str = ""
    """The original text of the server (at most 4096 characters), or `message`."""
    code: int | None = None
    """The extended result code of the server, or None."""
    sqlite_errorname: str | None = None
    """The name of `code`, such as ``"SQLITE_CONSTRAINT_UNIQUE"``."""
    address: str | None = None
    """The node that answered or failed."""
    outcome: Outcome | None = None
    """Whether the statement may have taken effect; None if there was no statement."""
    retry: Retry = "no"
    """Where the same work can be repeated."""
    index: int | None = None
    """The number of the parameter set (``executemany``) or statement (``executescript``), from 0.
    """
    later_sets: bool = False
    """``executemany``: whether the server also ran sets after `index`; they are rolled back as
    well.
    """
    line: int | None = None
    """``executescript``: the line of the statement, from 1."""
    rows_loaded: int | None = None
    """``bulk_load``: the number of committed rows."""

    def __init__(
        self,
        message: str = "",
        code: int | None = None,
        *,
        raw_message: str | None = None,
        **attributes: Any,
    ) -> None:
        """Store the message, the code and known attributes; TypeError for unknown ones."""
        message = str(message)[:MESSAGE_CHARS_MAX]
        super().__init__(message)
        self.message = message
        # Only programs raise the base class itself, as `DqliteError` of dqlite-client.
        default: Any = None if type(self) is Error else message
        self.raw_message = default if raw_message is None else raw_message[:MESSAGE_CHARS_MAX]
        self.code = code
        if code is not None and "sqlite_errorname" not in attributes:
            from dqlite import _native  # noqa: PLC0415 - this module imports nothing by itself

            self.sqlite_errorname = _native.code_name(code)
        for name, value in attributes.items():
            if name.startswith("_") or not hasattr(type(self), name):
                text = f"{type(self).__name__} has no attribute {name!r}"
                raise TypeError(text)
            setattr(self, name, value)
        if self.outcome is not None:
            self.outcome = Outcome(self.outcome)

    @property
    def sqlite_errorcode(self) -> int | None:
        """The same as `code`; the name that ``sqlite3`` uses."""
        return self.code

    @property
    def retryable(self) -> bool:
        """Whether the work can be retried without taking effect twice."""
        return self.retry != "no" and self.outcome is not Outcome.UNKNOWN

    def __str__(self) -> str:
        """Return the message, even if another base class would change it."""
        return self.message

    def __repr__(self) -> str:
        """Return the message, and the code if there is one."""
        code = "" if self.code is None else f", code={self.code}"
        return f"{type(self).__name__}({self.message!r}{code})"

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the attributes without calling the constructor."""
        return _restore, (type(self), self.args, self.__dict__)


def _restore(cls: type[Error], args: tuple[Any, ...], state: dict[str, Any]) -> Error:
    error = cls.__new__(cls)
    error.args = args
    error.__dict__.update(state)
    return error


class InterfaceError(Error, sqlite3.InterfaceError):
    """Misuse: closed, another event loop or thread, after a fork, returned to the pool."""


class ClosedError(InterfaceError, sqlite3.ProgrammingError):
    """The connection or cursor is closed; ``sqlite3`` raises a ProgrammingError."""


class NotConnectedError(ClosedError, ValueError):
    """A connection of `dqlite.aio.dbapi` is closed; aiosqlite raises a ValueError."""


class DatabaseError(Error, sqlite3.DatabaseError):
    """An error of the database or of the connection to it."""


class DataError(DatabaseError, sqlite3.DataError):
    """A value cannot be sent or converted, or a limit of rows was exceeded."""


class ChangeCursorError(DataError):
    """The change feed cannot continue at a cursor without missing changes.

    The cursor is too old or from another history, or the next transaction has too many rows.
    """


class IntegrityError(DatabaseError, sqlite3.IntegrityError):
    """A constraint was violated; the statement had no effect."""

    outcome = Outcome.REFUSED
    constraint: str | None = None
    """The kind of constraint: ``unique primary_key not_null foreign_key check rowid trigger
    datatype``.
    """

    def __init__(self, message: str = "", code: int | None = None, **attributes: Any) -> None:
        """Derive `constraint` from the name of the code, unless it is given."""
        super().__init__(message, code, **attributes)
        if self.constraint is None:
            self.constraint = _constraint(self.sqlite_errorname or "")


_CONSTRAINT_WORDS: Final = {
    "COMMITHOOK": "commit_hook",
    "FOREIGNKEY": "foreign_key",
    "NOTNULL": "not_null",
    "PRIMARYKEY": "primary_key",
}


def _constraint(errorname: str) -> str | None:
    if errorname == "SQLITE_MISMATCH":
        return "datatype"
    family, _, word = errorname.rpartition("_")
    if family != "SQLITE_CONSTRAINT":
        return None
    return _CONSTRAINT_WORDS.get(word, word.lower())


class AlreadyAppliedError(IntegrityError):
    """The token of `run_transaction` was used by an earlier call."""

    token: bytes | str | None = None


class InternalError(DatabaseError, sqlite3.InternalError):
    """The database is corrupt or inconsistent."""


class ProtocolError(InternalError):
    """A message that violates the protocol; the session was closed."""


class ProgrammingError(DatabaseError, sqlite3.ProgrammingError):
    """Wrong number of parameters, two statements in one, unknown option, unsupported type."""


class MissingColumnError(IndexError, KeyError):
    """A row has no column with this name; ``sqlite3`` raises an IndexError."""


class AdapterLookupError(ProgrammingError, LookupError):
    """No adapter for this type is registered."""


class NotSupportedError(DatabaseError, sqlite3.NotSupportedError):
    """The operation is not supported; the message names it."""


class OperationalError(DatabaseError, sqlite3.OperationalError):
    """A statement or its environment failed: no such table, syntax, connection, cluster, node."""


class ReadOnlyError(ProgrammingError, OperationalError):
    """A write in a read-only transaction or session; it was not sent."""

    outcome = Outcome.NOT_SENT


class ConnectionFailedError(OperationalError):
    """There is no usable session with a server. No statement has an unknown outcome."""

    outcome = Outcome.NOT_SENT
    retry: Retry = "elsewhere"
    stage: str | None = None
    """The failed step: ``resolve dial tls handshake open lost closed``, or None."""


class PoolTimeoutError(ConnectionFailedError, _TimeoutError):
    """No connection of the pool became free in time."""

    retry: Retry = "here"


class ClusterError(OperationalError):
    """A membership change was refused, or its target cannot be reached."""


class NoLeaderError(ClusterError):
    """No leader was found in time."""

    outcome = Outcome.NOT_SENT
    retry: Retry = "elsewhere"
    # The default is never modified.
    attempts: list[tuple[str, str, str, float]] = []  # noqa: RUF012
    """One ``(address, kind, text, seconds)`` for each node that was asked."""


class NotLeaderError(ClusterError):
    """The node is not the leader; it refused the request."""

    outcome = Outcome.REFUSED
    retry: Retry = "elsewhere"


class ClusterPolicyError(ClusterError):
    """The redirect policy of the caller does not allow the address of the leader."""

    outcome = Outcome.NOT_SENT


class BusyError(OperationalError):
    """The wait for the write lock timed out, or a transaction had read stale data.

    After a wait, a note in ``__notes__`` describes the session that holds the lock.
    """

    outcome = Outcome.REFUSED
    retry: Retry = "here"


class LeaseLostError(OperationalError):
    """A lease, or the claim of a job, has another holder; nothing was committed."""

    outcome = Outcome.REFUSED


class PoisonStatementError(OperationalError):
    """Two sessions in a row were lost during this statement; it was not sent again.

    No server has answered it in between, so it may crash servers. The client rejects it for 10 s.
    """

    outcome = Outcome.NOT_SENT


class SessionKilledError(OperationalError):
    """An administrator has ended the session, with its statement or its transaction.

    That work was rolled back, and nothing repeats it. The connection goes on after a rollback.
    """

    outcome = Outcome.REFUSED


class OutcomeUnknownError(OperationalError):
    """The statement was sent, but its result is not known."""

    outcome = Outcome.UNKNOWN
    retry: Retry = "no"


class ConnectionLostError(OutcomeUnknownError, ConnectionFailedError):
    """The connection was lost after the statement had been sent."""


class LeadershipLostError(OutcomeUnknownError):
    """The node lost leadership during the statement, which may or may not take effect."""


class StatementTimeoutError(OutcomeUnknownError, _TimeoutError):
    """The timeout has passed. `outcome` tells whether the statement may have taken effect.

    To learn that, the client waits a little longer for the node's answer: 5 s for a COMMIT, and
    0.2 s for most statements. A write outside a transaction gets a tenth of the time that it has
    run, within these bounds.
    """


class AmbiguousCommitError(OutcomeUnknownError):
    """The response to a COMMIT was lost; `__cause__` has the reason."""


class NodeError(OperationalError):
    """An error of a node that this process runs."""

    node_id: int | None = None
    node_address: str | None = None


class NodeConfigError(NodeError, ValueError):
    """Options of a node are wrong; the message lists all of them. Nothing was started."""


class NodeStartError(NodeError):
    """The node did not start."""

    stage: str | None = None
    """The failed step, such as ``config data_dir locate engine bind``, or None."""

    is_rejected: bool = False
    """True if a shared node does not start with this program's settings, and keeps its own."""


class EngineNotFoundError(NodeStartError):
    """The ``dqlite`` executable is missing or cannot be run."""

    tried: list[tuple[str, str]] = []  # noqa: RUF012 - a default that is never modified
    """One ``(path, reason)`` for each place that was searched."""

    @property
    def attempts(self) -> list[tuple[str, str]]:
        """The same as `tried`."""
        return self.tried


class NodeStopError(NodeError):
    """The process of the node did not end, not even after SIGKILL."""


class NodeAlreadyRunningError(NodeError):
    """The node is running already."""


class NodeNotRunningError(NodeError):
    """The node is not running."""
