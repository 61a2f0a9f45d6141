"""Sends one statement, and sends it again where that is safe."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from time import monotonic
from typing import TYPE_CHECKING, Any

from dqlite import _native, exceptions
from dqlite._connect_options import Options
from dqlite._core import consistency
from dqlite._core.session.recovery import Recovery
from dqlite._core.session.waiting import RUN, UNSENT

if TYPE_CHECKING:
    from dqlite._core.functions import Callee
    from dqlite._core.session.statement_retry import StatementAttempts


class Attempts(Recovery):
    """Runs the attempts of a statement, on new sessions if necessary. The caller has the lock."""

    def __init__(self, options: Options, callee: Callee | None = None) -> None:
        """Start without a session; nothing is sent."""
        super().__init__(options, callee)
        self.statement_checks: list[Callable[[str, float | None], Awaitable[None]]] = []
        """They get each statement and its deadline once it has a session, and may refuse it."""

    async def inspect(self, sql: str, deadline: float | None) -> list[_native.Record] | None:
        """Query the current session once; return None after an error. The caller has the lock."""
        if self.session is None:
            return None
        try:
            rows = await self._send(self.session, self.projections.all, sql, (), deadline)
        except exceptions.Error as error:
            self.note(error, sql)
            return None
        return None if rows is UNSENT else rows

    async def _attempt(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
        attempts: StatementAttempts | None = None,
    ) -> Any:
        """Send a statement until it succeeds or must not be retried."""
        if self.broken and not self.closed and _native.statement_verb(sql) in {"commit", "release"}:
            refusal = self.commit_error()
            await self._end_if_commit(refusal, sql, deadline)
            raise refusal

        begun = monotonic()
        while True:
            try:
                session = self.session
                if session is None or not self.usable():
                    if self.broken and _native.statement_kind(sql) == "rollback":
                        return await self._end_broken(deadline)
                    if self._has_failed_commit and _native.statement_verb(sql) == "rollback":
                        return self.check_end("ROLLBACK")  # the usual reaction to that failure
                    session = await self.ready(deadline)
                await self._run_statement_checks(sql, deadline)
                # A transaction is confirmed once, before its BEGIN.
                if self.options.consistency == "linearizable" and not session.in_transaction:
                    answer = await self._send_confirmed(session, projection, sql, args, deadline)
                else:
                    answer = await self._send(session, projection, sql, args, deadline)
                if answer is not UNSENT:
                    return answer
                await self.ready(deadline)
            except exceptions.Error as error:
                replaced = self.replace_pragma(error, sql)
                if replaced is None:
                    attempts = await self._wait_for_retry(error, sql, attempts, begun, deadline)
                else:
                    sql, args = replaced, ()

    async def _run_statement_checks(self, sql: str, deadline: float | None) -> None:
        # Another caller of a shared connection may add or remove its check meanwhile.
        for check in tuple(self.statement_checks):
            await check(sql, deadline)

    async def _resume(
        self,
        error: exceptions.Error,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
        *,
        begun: float,
    ) -> Any:
        """Continue after the first attempt, which a fast path has made: retry, or raise."""
        replaced = self.replace_pragma(error, sql)
        if replaced is not None:
            return await self._attempt(projection, replaced, (), deadline)
        attempts = await self._wait_for_retry(error, sql, None, begun, deadline)
        return await self._attempt(projection, sql, args, deadline, attempts)

    async def _wait_for_retry(
        self,
        error: exceptions.Error,
        sql: str,
        attempts: StatementAttempts | None,
        begun: float,
        deadline: float | None,
    ) -> StatementAttempts:
        """Wait before the next attempt of `sql`; raise `error` if there is none."""
        if await self._is_aborted_by(error, deadline):
            self.note(error, sql)
            await self._end_aborted(error, deadline)
            await self._end_if_commit(error, sql, deadline)
            raise error
        try:
            attempts, pause = self.failed(error, sql, attempts, begun)
        except exceptions.Error:
            await self._end_if_commit(error, sql, deadline)
            raise
        if deadline is not None and monotonic() + pause >= deadline:
            raise error
        await self.sleep(pause)
        self._check_interrupt(error)
        return attempts

    async def _send_confirmed(
        self,
        session: _native.Connection,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
    ) -> Any:
        """Send a statement after a majority has confirmed the leader."""
        if session.has_barriers:
            return await self._send(session, projection, sql, args, deadline, barrier=True)
        if _native.needs_fence(sql):
            fence = consistency.write_fence(lambda one: self._send(session, RUN, one, (), deadline))
            if await fence is UNSENT:
                return UNSENT
        return await self._send(session, projection, sql, args, deadline)
