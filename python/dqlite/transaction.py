"""`Transaction`: a block from BEGIN to COMMIT, or a savepoint inside another block."""

from __future__ import annotations

from itertools import count
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Literal

from dqlite import exceptions
from dqlite._connect_options import Timeout

if TYPE_CHECKING:
    from dqlite.connection import Connection

Mode = Literal["immediate", "deferred", "exclusive"]

_SAVEPOINTS: Final = count(1)


def begin(mode: Mode) -> str:
    """Return the BEGIN statement; ProgrammingError for an unknown mode."""
    if mode not in {"immediate", "deferred", "exclusive"}:
        text = f"mode must be immediate, deferred or exclusive, got {mode!r}"
        raise exceptions.ProgrammingError(text)
    return f"BEGIN {mode.upper()}"


def quoted(name: str) -> str:
    """Return the quoted name of a savepoint; ProgrammingError for an invalid one."""
    given: Any = name
    if not isinstance(given, str) or not name or "\0" in name:
        text = f"a savepoint needs a name, got {name!r}"
        raise exceptions.ProgrammingError(text, outcome="not_sent")
    return '"' + name.replace('"', '""') + '"'


def savepoint() -> str:
    """Return a savepoint name that is unique in this process."""
    return f"dqlite_{next(_SAVEPOINTS)}"


class Transaction:
    """A block whose statements take effect together::

        with conn.transaction():
            conn.execute("UPDATE accounts SET total = total - 5 WHERE id = 1")
            conn.execute("UPDATE accounts SET total = total + 5 WHERE id = 2")

    The end of the block commits; an exception rolls back and is raised again. Inside another block
    of the same connection, this is a savepoint. Other threads wait until the block ends. If the
    response to COMMIT is lost, the error is an AmbiguousCommitError.
    """

    def __init__(
        self,
        connection: Connection,
        mode: Mode,
        *,
        readonly: bool = False,
        savepoint_name: str | None = None,
        force_rollback: bool,
        timeout: Timeout,
        begin_timeout: Timeout = ...,
    ) -> None:
        """Made by `Connection.transaction`; nothing is sent."""
        self._begin = begin(mode)
        self._connection = connection
        self._readonly = readonly
        self._name = None if savepoint_name is None else quoted(savepoint_name)
        self._force_rollback = force_rollback
        self._timeout = timeout
        self._begin_timeout = timeout if begin_timeout is ... else begin_timeout
        self._block: object | None = None
        self._savepoint: str | None = None
        self._open = False

    def start(self) -> None:
        """Send BEGIN, or SAVEPOINT inside another block."""
        if self._open:
            text = "this transaction was started before"
            raise exceptions.InterfaceError(text)
        self._block = self._connection.enter_block(self._begin_timeout)
        inside = self._block is None or self._connection.in_transaction
        self._savepoint = (self._name or savepoint()) if inside else None
        try:
            first = f"SAVEPOINT {self._savepoint}" if inside else self._begin
            self._connection.execute(first, timeout=self._begin_timeout)
        except BaseException:
            self._leave()
            raise
        self._open = True
        self._connection.readonly += self._readonly

    def commit(self) -> None:
        """Send COMMIT, or RELEASE for a savepoint; roll back and raise if that fails."""
        self._check()
        try:
            self._send(f"RELEASE {self._savepoint}" if self._savepoint else "COMMIT")
        except exceptions.Error:
            if self._savepoint is None and self._connection.in_transaction:
                self._send("ROLLBACK")
            raise
        finally:
            self._leave()

    def rollback(self) -> None:
        """Undo everything since `start`; succeeds also if the session is lost."""
        self._check()
        try:
            if self._savepoint is None:
                if self._connection.in_transaction:
                    self._send("ROLLBACK")
            elif not self._connection.transaction_broken:
                self._send(f"ROLLBACK TO {self._savepoint}")
                self._send(f"RELEASE {self._savepoint}")
        finally:
            self._leave()

    def undo(self, error: BaseException) -> None:
        """Roll back after `error`; OutcomeUnknownError if later statements may stay in effect."""
        try:
            self.rollback()
        except exceptions.Error as failed:
            if ran_alone(error, failed):
                if self._savepoint is not None:
                    self._connection.break_transaction()
                raise in_doubt(error) from error

    def __enter__(self) -> Transaction:
        """Begin the transaction."""
        self.start()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Commit; after an exception, roll back and let the exception pass."""
        if not self._open:
            return
        if exc is None and not self._force_rollback:
            self.commit()
            return
        try:
            self.rollback()
        except exceptions.Error:
            if exc is None:
                raise

    def _send(self, sql: str) -> None:
        self._connection.execute(sql, timeout=self._timeout)

    def _check(self) -> None:
        if not self._open:
            text = "this transaction is not open"
            raise exceptions.InterfaceError(text)

    def _leave(self) -> None:
        if self._open:
            self._connection.readonly -= self._readonly
        self._open = False
        block, self._block = self._block, None
        if block is not None:
            self._connection.leave_block()


def ran_alone(error: BaseException, failed: exceptions.Error) -> bool:
    """Return whether statements ran outside the transaction, because the server had ended it."""
    gone = ("no transaction is active", "no such savepoint")
    later = isinstance(error, exceptions.Error) and error.later_sets
    return later and any(text in failed.raw_message for text in gone)


def in_doubt(error: BaseException) -> exceptions.OutcomeUnknownError:
    """Return the error of `executemany` in this case."""
    text = f"the server rolled back on its own; later parameter sets may have stayed: {error}"
    return exceptions.OutcomeUnknownError(text)
