"""`run_transaction`: decides whether a transaction runs again, and makes it take effect once.

A transaction runs again only if it certainly did not take effect. After a lost answer to COMMIT
that is unknown, unless the transaction has a token: the next attempt inserts the same token first,
which fails if the earlier attempt was committed. The rules are those of the Rust client.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, TypeVar

from dqlite import exceptions
from dqlite.transaction import Transaction

if TYPE_CHECKING:
    from dqlite._blocking.executor import Call
    from dqlite.connection import Connection
    from dqlite.transaction import Mode

CREATE: Final = (
    "CREATE TABLE IF NOT EXISTS _dqlite_tokens"
    " (token BLOB PRIMARY KEY, at INTEGER NOT NULL) WITHOUT ROWID"
)
INSERT: Final = (
    "INSERT INTO _dqlite_tokens (token, at) VALUES (?, CAST(strftime('%s', 'now') AS INTEGER))"
)
FORGET: Final = "DELETE FROM _dqlite_tokens WHERE at < CAST(strftime('%s', 'now') AS INTEGER) - ?"
TOKEN_BYTES_MAX: Final = 1024
PAUSE_FIRST_S: Final = 0.01
PAUSE_MAX_S: Final = 1.0

T = TypeVar("T")


class Unset:
    """The type of `UNSET`, which differs from None."""


UNSET: Final = Unset()


class TokenUsed(Exception):  # noqa: N818 - a signal inside this package
    """An earlier attempt with the same token was committed."""


def new_token() -> bytes:
    """Return a new unique token for `run_transaction`."""
    return os.urandom(16)


def token_bytes(token: str | bytes) -> bytes:
    """Return a token as it is stored; ProgrammingError if its length is wrong."""
    data = token.encode() if isinstance(token, str) else bytes(token)
    if not 0 < len(data) <= TOKEN_BYTES_MAX:
        text = f"a token has 1 to {TOKEN_BYTES_MAX} bytes, not {len(data)}"
        raise exceptions.ProgrammingError(text)
    return data


def is_missing_table(error: exceptions.OperationalError) -> bool:
    """Return whether the database has no token table yet."""
    return "no such table: _dqlite_tokens" in error.raw_message


def is_used(error: exceptions.IntegrityError) -> bool:
    """Return whether the token is stored already."""
    return "_dqlite_tokens.token" in error.raw_message


class TransactionAttempts:
    """The attempts of one transaction."""

    def __init__(self, *, attempts: int, timeout: float, has_token: bool, now: float) -> None:
        """Start before the first attempt."""
        if attempts < 1 or not timeout > 0:
            text = f"attempts must be at least 1 and timeout positive: {attempts}, {timeout}"
            raise exceptions.ProgrammingError(text)
        self._left = attempts - 1
        self.deadline = now + timeout
        """The latest end of all attempts."""
        self._has_token = has_token
        self._pause = PAUSE_FIRST_S

    def seconds_left(self, now: float) -> float:
        """Return the seconds that are left for all attempts together."""
        return max(self.deadline - now, 0.0)

    def begin_timeout(self, now: float) -> float:
        """Return the timeout of BEGIN.

        A server that does not answer must leave time for an attempt with another one.
        """
        left = self.seconds_left(now)
        return left / 2 if self._left > 0 else left

    def pause_after(self, error: exceptions.Error, now: float) -> float | None:
        """Return the seconds to wait before the next attempt; None if there is none."""
        unknown = error.outcome in {None, exceptions.Outcome.UNKNOWN}
        harmless = not unknown and error.retry != "no"
        in_doubt = isinstance(error, exceptions.AmbiguousCommitError) and self._has_token
        left = self.seconds_left(now)
        if not (harmless or in_doubt) or self._left == 0 or left == 0:
            return None
        self._left -= 1
        pause, self._pause = self._pause, min(self._pause * 2, PAUSE_MAX_S)
        # Half to all of it. The last digits of the clock are random enough for this.
        return min(pause * (0.5 + now * 1e6 % 1 / 2), left)


class UnansweredCommit:
    """Remembers a COMMIT whose answer was lost."""

    def __init__(self) -> None:
        """Start without one."""
        self.error: exceptions.AmbiguousCommitError | None = None

    def note(self, error: exceptions.Error) -> None:
        """Store `error` if it is an unanswered COMMIT."""
        if isinstance(error, exceptions.AmbiguousCommitError):
            self.error = error

    def settle(self, token: bytes, result: T, if_applied: object) -> T | object:
        """Return the result of the call when its token is stored already."""
        if self.error is not None:
            return result
        if if_applied is not UNSET:
            return if_applied
        text = "a transaction with this token took effect before"
        raise exceptions.AlreadyAppliedError(
            text, outcome="refused", retry="no", token=token
        ) from None


def run_transaction(
    connection: Connection,
    work: Callable[[], T],
    *,
    mode: Mode,
    attempts: int,
    timeout: float,
    token: str | bytes | None,
    if_applied: object,
) -> Any:
    """Run `work` in a transaction until it has taken effect exactly once, or raise."""
    key = None if token is None else token_bytes(token)
    retries = TransactionAttempts(
        attempts=attempts, timeout=timeout, has_token=bool(key), now=time.monotonic()
    )
    with connection.one_call(retries.deadline) as call:
        return _run_attempts(connection, call, work, retries, mode, key, if_applied)


def _run_attempts(  # noqa: PLR0917 - a part of `run_transaction`
    connection: Connection,
    call: Call,
    work: Callable[[], T],
    retries: TransactionAttempts,
    mode: Mode,
    key: bytes | None,
    if_applied: object,
) -> Any:
    doubt = UnansweredCommit()
    result: Any = None
    while True:
        try:
            seconds = retries.begin_timeout(time.monotonic())
            with Transaction(
                connection, mode, force_rollback=False, timeout=..., begin_timeout=seconds
            ):
                if key is not None:
                    _claim(connection, key)
                result = work()
        except TokenUsed:
            return doubt.settle(key or b"", result, if_applied)
        except exceptions.Error as error:
            doubt.note(error)
            pause = None if call.is_over else retries.pause_after(error, time.monotonic())
            if pause is None:
                if doubt.error is not None and doubt.error is not error:
                    raise doubt.error from error
                raise
            connection.pause(pause, call)
        else:
            return result


def _claim(connection: Connection, key: bytes) -> None:
    """Insert the token; TokenUsed if it is stored already."""
    try:
        try:
            connection.execute(INSERT, (key,))
        except exceptions.OperationalError as error:
            if not is_missing_table(error):
                raise
            connection.execute(CREATE)
            connection.execute(INSERT, (key,))
    except exceptions.IntegrityError as error:
        if not is_used(error):
            raise
        raise TokenUsed from None
