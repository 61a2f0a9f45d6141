"""Decides whether a statement is retried after an error. No I/O; the time is an argument."""

from __future__ import annotations

from typing import Final

from dqlite import _native, exceptions

BUSY_PAUSES_S: Final = (0.002, 0.1)
"""The first and the longest pause while the database is locked."""
SEARCH_PAUSES_S: Final = (0.04, 0.25)
"""The same while there is no leader. The first retry has no pause."""
LOST_RETRIES_MAX: Final = 1
"""The number of retries after a lost session. Only statements without effect are retried."""


class StatementAttempts:
    """The attempts of one statement outside a transaction, or of a BEGIN or COMMIT.

    A statement that may have taken effect is never retried: see `Error.retry`.
    """

    __slots__ = ("_busy", "_busy_until", "_kind", "_lost", "_search", "_tried")

    def __init__(self, kind: str, *, busy_until: float) -> None:
        """Start before the first attempt; retry after BUSY until `busy_until`."""
        self._kind = kind
        self._busy_until = busy_until
        self._lost = 0
        self._tried = 0
        self._busy = _native.Backoff(*BUSY_PAUSES_S)
        self._search = _native.Backoff(*SEARCH_PAUSES_S)

    def pause_after(
        self,
        error: exceptions.Error,
        now: float,
        *,
        in_transaction: bool,
        begins_again: bool = False,
    ) -> float | None:
        """Return the seconds to wait before the next attempt; None if there is none.

        With `begins_again`, the statement is the first of its transaction, and the next attempt
        repeats the BEGIN on a new session.
        """
        if in_transaction and self._kind != "commit" and not begins_again:
            return None
        self._tried += 1
        if isinstance(error, exceptions.BusyError) and error.retry != "elsewhere":
            left = self._busy_until - now
            return min(self._busy.pause(), left) if error.retry == "here" and left > 0 else None

        if begins_again:
            may_move = error.retry in {"elsewhere", "transaction"}
        else:
            may_move = error.retry == "elsewhere" and self._kind != "commit"
        if not may_move or _has_searched(error):
            return None
        if _has_lost_session(error):
            self._lost += 1
            if self._lost > LOST_RETRIES_MAX:
                return None
        return 0.0 if self._tried == 1 else self._search.pause()


def _has_lost_session(error: exceptions.Error) -> bool:
    """Return whether the session has ended while a server had the statement."""
    if isinstance(error, exceptions.ConnectionFailedError):
        return error.outcome is not exceptions.Outcome.NOT_SENT
    return isinstance(error, exceptions.OutcomeUnknownError)


def _has_searched(error: exceptions.Error) -> bool:
    """Return whether the leader search itself failed, or the time is up."""
    if isinstance(error, exceptions.NoLeaderError | exceptions.StatementTimeoutError):
        return True
    return isinstance(error, exceptions.ConnectionFailedError) and error.stage != "lost"
