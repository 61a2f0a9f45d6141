"""`run_transaction`: runs a transaction again, and makes it take effect once.

A transaction runs again only if it certainly did not take effect. If the answer to COMMIT is lost
and no later leader knows it, only a token can tell: the next attempt inserts the same token first,
which fails if the earlier attempt was committed. The Rust client decides about each retry and its
pause, and provides the statements for tokens.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Any, Final, TypeVar, cast

from dqlite import _native, exceptions
from dqlite._core import enclosing
from dqlite._core.executor import RUN, Executor
from dqlite._core.transaction import Block, Mode
from dqlite._core.transaction_control import SessionMode

M = TypeVar("M", Mode, SessionMode)


class Unset:
    """The type of `UNSET`, which differs from None."""


UNSET: Final = Unset()


class TokenUsed(Exception):  # noqa: N818 - a signal inside this package
    """An earlier attempt with the same token was committed."""


def new_token() -> bytes:
    """Return a new unique token for `run_transaction`."""
    return os.urandom(16)


def token_finding(error: Exception) -> str:
    """Return why a statement on the table of tokens has failed. An ORM may have wrapped `error`."""
    cause = error if isinstance(error, exceptions.Error) else error.__cause__
    if not isinstance(cause, exceptions.DatabaseError):
        return "other"
    return _native.token_finding(cause.code, cause.raw_message)


def is_commit_of_work(error: exceptions.Error, *, is_committing: bool) -> bool:
    """Return whether the work has raised for an unanswered COMMIT, as on another database.

    The token does not cover that commit, so a retry could repeat it.
    """
    return isinstance(error, exceptions.AmbiguousCommitError) and not is_committing


class TransactionAttempts:
    """The attempts of one transaction, on a connection or through an ORM."""

    def __init__(
        self, attempts: int, timeout: float, token: str | bytes | None, if_applied: object
    ) -> None:
        """Start before the first attempt; ProgrammingError for an invalid argument."""
        token = token.encode() if isinstance(token, str) else token
        self._token = None if token is None else bytes(token)
        self._retries = _native.Retries(attempts, timeout, self._token)
        self._retries_left = attempts - 1
        self._if_applied = if_applied
        self._unanswered: Exception | None = None
        """The error of a COMMIT whose answer was lost."""
        self.is_retry = False
        """Whether an attempt has failed."""
        self.deadline = monotonic() + timeout
        """The latest end of all attempts."""

    @property
    def has_token(self) -> bool:
        """Whether the transaction must take effect exactly once."""
        return self._token is not None

    @property
    def has_unanswered_commit(self) -> bool:
        """Whether an attempt may have been committed. A used token then counts as its own."""
        return self._unanswered is not None

    def mode(self, wanted: M, level: str) -> M:
        """Return the mode of the next attempt. A retry holds the lock, so it has no conflict."""
        # A transaction that begins on the near node could have the same conflict in each move.
        needs_lock = wanted == "concurrent" or (wanted == "deferred" and level == "fresh")
        return cast("M", "immediate") if needs_lock and self.is_retry else wanted

    def begin_timeout(self) -> float:
        """Return the timeout of BEGIN.

        A server that does not answer must leave time for an attempt with another one.
        """
        left = max(self.deadline - monotonic(), 0.0)
        return left / 2 if self._retries_left > 0 else left

    async def store_token(self, run: Callable[[str, tuple[Any, ...]], Awaitable[object]]) -> None:
        """Insert the token, and sometimes remove old ones; TokenUsed if it is stored already."""
        if self._token is None:
            return
        try:
            await run(_native.TOKEN_INSERT, (self._token,))
        except Exception as error:
            finding = token_finding(error)
            if finding == "applied":
                raise TokenUsed from None
            if finding != "no_table":
                raise
            await run(_native.TOKEN_CREATE, ())
            await run(_native.TOKEN_INSERT, (self._token,))
        if (limits := _native.token_pruning()) is not None:
            await run(_native.TOKEN_FORGET, limits)

    def pause_after(
        self, error: Exception, cause: exceptions.Error, *, last: bool = False
    ) -> float:
        """Return the seconds to wait before the next attempt; raise if there is none.

        `error` is `cause`, or the exception of an ORM for it. While an earlier COMMIT is in doubt,
        its error is raised instead.
        """
        is_commit = isinstance(cause, exceptions.AmbiguousCommitError)
        if is_commit:
            self._unanswered = error
        pause = None if last else self._retries.pause_after(cause.outcome, cause.retry, is_commit)
        if pause is not None:
            self._retries_left -= 1
            self.is_retry = True
            return pause
        if self._unanswered is None or self._unanswered is error:
            raise error
        raise self._unanswered from error

    def result_of_used_token(self, result: Any) -> Any:
        """Return `result` if an attempt of this call has used the token, else ``if_applied``."""
        if self.has_unanswered_commit:
            return result
        if self._if_applied is not UNSET:
            return self._if_applied
        text = "a transaction with this token took effect before"
        raise exceptions.AlreadyAppliedError(
            text, outcome="refused", retry="no", token=self._token
        ) from None


async def run_transaction(
    core: Executor, work: Callable[[], Awaitable[Any]], mode: Mode, attempts: TransactionAttempts
) -> Any:
    """Run `work` in a transaction until it has taken effect exactly once, or raise."""
    core.check_outside_call()
    result = None
    with (
        core.limited(attempts.deadline),
        core.allowing("nothing") as outer,
        enclosing.refusing_own_lock(core),
    ):
        while True:
            mode, seconds = attempts.mode(mode, core.options.consistency), attempts.begin_timeout()
            is_committing = False
            try:
                async with Block(
                    core,
                    mode,
                    force_rollback=False,
                    timeout=...,
                    begin_timeout=seconds,
                    is_part_of_call=True,
                ):
                    await attempts.store_token(lambda sql, args: core.perform(RUN, sql, args))
                    with core.allowing(outer):
                        result = await work()
                    is_committing = True
            except TokenUsed:
                return attempts.result_of_used_token(result)
            except exceptions.Error as error:
                is_uncovered = is_commit_of_work(error, is_committing=is_committing)
                is_last = is_uncovered or core.was_interrupted()
                await core.sleep(attempts.pause_after(error, error, last=is_last))
            else:
                return result
