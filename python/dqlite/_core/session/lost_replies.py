"""Asks the next leader for the reply to a write, if the session has ended before that reply.

The native module has the rules: which request has a question, and what an answer means.
"""

from __future__ import annotations

from copy import copy
from time import monotonic
from typing import Any, Final

from dqlite import _native, exceptions
from dqlite._core.session.recovery import Recovery
from dqlite._core.session.statement_retry import SEARCH_PAUSES_S
from dqlite._core.session.waiting import UNSENT

_ASK_AGAIN: Final = object()
"""The result of a question whose own session was lost."""


class LostReplies(Recovery):
    """Turns the unknown outcome of a write into its reply, or into a refusal."""

    async def _find_outcome(
        self,
        error: exceptions.Error,
        projection: _native.Projection,
        sql: str,
        deadline: float | None,
    ) -> Any:
        """Return the result of the statement that has failed with `error`, or the error to handle.

        That is `error` itself unless a leader knows better. The failure of a question says nothing
        about the write, so it never replaces `error`.
        """
        lost = self.session
        if lost is None or error.outcome is not exceptions.Outcome.UNKNOWN:
            return error
        doubt = lost.take_doubt()
        if doubt is None or self.closed:
            return error

        if self.on_leader_lost is not None:
            self.on_leader_lost(lost.address)
        if deadline is None:
            deadline = monotonic() + self.options.config.connect_timeout

        pauses = _native.Backoff(*SEARCH_PAUSES_S)
        try:
            while monotonic() < deadline:
                found = await self._ask(doubt, error, projection, sql, deadline)
                if found is not _ASK_AGAIN:
                    return found
                await self.sleep(min(pauses.pause(), deadline - monotonic()))
        except exceptions.Error:
            pass  # no leader was found, or the call was interrupted
        except BaseException:
            self.abandoned(sql)
            raise
        return error

    async def _ask(
        self,
        doubt: _native.Doubt,
        first: exceptions.Error,
        projection: _native.Projection,
        sql: str,
        deadline: float,
    ) -> Any:
        """Ask one leader. Its session is kept only if the connection can go on as if not lost."""
        session = await self._new_session(deadline, first)
        try:
            found = await self._send(session, projection, sql, (doubt,), deadline)
        except exceptions.Error as failure:
            found = _judge(failure, doubt, first)
        except BaseException:
            session.terminate()
            raise

        # A transaction that has not committed stays with its lost session until it is rolled back.
        # On the new session, its later statements would run alone.
        is_open = isinstance(found, exceptions.Error) and self.in_transaction
        is_unanswered = found is UNSENT or found is _ASK_AGAIN
        if is_unanswered or found is first or is_open or self.closed:
            session.terminate()
        else:
            self._replace_session(session)
        return _ASK_AGAIN if is_unanswered else found


def _judge(failure: exceptions.Error, doubt: _native.Doubt, first: exceptions.Error) -> object:
    """Return the error of the write whose question has ended with `failure`, or `_ASK_AGAIN`."""
    if failure.code is None:
        return _ASK_AGAIN if isinstance(failure, exceptions.ConnectionFailedError) else first

    match doubt.answer_of(failure.code, failure.raw_message):
        case "reply":
            return failure
        case "absent":
            return _refusal(first, doubt.retry_if_absent)
        case "ask_again":
            return _ASK_AGAIN
        case "unknown":
            return first


def _refusal(first: exceptions.Error, retry: exceptions.Retry) -> exceptions.Error:
    """Return the error of a write that has certainly not committed."""
    text = (
        f"the session with {first.address} was lost before the answer came; "
        "the next leader has confirmed that nothing was committed"
    )

    # The first error becomes the `__context__` of the result, and programs search that chain.
    first.message, first.args = text, (text,)
    first.outcome, first.retry = exceptions.Outcome.REFUSED, retry

    refusal = copy(first)
    if isinstance(first, exceptions.AmbiguousCommitError):
        # Programs take that class for an unknown outcome. This is the class that any other
        # statement of the transaction would have got.
        refusal = exceptions.ConnectionFailedError(
            text, first.code, address=first.address, stage="lost", outcome="refused", retry=retry
        )
    refusal.__suppress_context__ = True
    return refusal
