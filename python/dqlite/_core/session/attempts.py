"""Sends one statement, and sends it again where that is safe."""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from dqlite import _native, exceptions
from dqlite._connect_options import Options
from dqlite._core import consistency
from dqlite._core.session.near_reads import NearReads
from dqlite._core.session.waiting import RUN, UNSENT

if TYPE_CHECKING:
    from dqlite._core.functions import Callee
    from dqlite._core.session.statement_retry import StatementAttempts

_DEFINING: Final = frozenset({"attach", "create", "detach", "drop"})
_ENDING: Final = frozenset({"commit", "release", "rollback"})
_TEMPORARY_OBJECTS: Final = """SELECT name FROM sqlite_temp_master WHERE name NOT GLOB 'sqlite_*'
    UNION ALL SELECT name FROM pragma_database_list WHERE seq > 1"""


class Attempts(NearReads):
    """Runs the attempts of a statement, on new sessions if necessary. The caller has the lock."""

    def __init__(self, options: Options, callee: Callee | None = None) -> None:
        """Start without a session; nothing is sent."""
        super().__init__(options, callee)
        self.statement_checks: list[Callable[[str], None]] = []
        """They get each statement once it has a session, and may refuse it."""
        self._may_lack_objects = False
        """Whether a temporary object may be gone that the session still counts."""

    async def _inspect(self, sql: str, deadline: float | None) -> list[_native.Record] | None:
        """Query the current session once; return None after an error. The caller has the lock."""
        if self.session is None:
            return None
        try:
            rows = await self._send(self.session, self.projections.all, sql, (), deadline)
        except exceptions.Error as error:
            self.note(error, sql)
            return None
        return None if rows is UNSENT else rows

    async def _follow_temporary_objects(self, sql: str, deadline: float | None) -> None:
        """Ask a server that does not report it whether `sql` has left any temporary objects.

        The question waits for the end of the transaction, as a rollback undoes CREATE and DROP.
        """
        verb = _native.statement_verb(sql)
        self._may_lack_objects |= verb in _DEFINING
        if not self._may_lack_objects or verb not in _DEFINING | _ENDING or self.in_transaction:
            return

        rows = await self._inspect(_TEMPORARY_OBJECTS, deadline)
        self._may_lack_objects = rows is None
        if rows == [] and self.session is not None:
            self.session.forget_temporary_objects()

    async def _attempt(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
        attempts: StatementAttempts | None = None,
        *,
        may_be_near: bool = True,
    ) -> Any:
        """Send a statement until it succeeds or must not be retried."""
        if self.broken and not self.closed and _native.statement_verb(sql) in {"commit", "release"}:
            refusal = self.commit_error()
            await self._end_if_commit(refusal, sql, deadline)
            raise refusal

        begun = monotonic()
        while True:
            try:
                answer = UNSENT
                if self.is_routed and may_be_near and not self.statement_checks:
                    answer = await self._try_near(projection, sql, args, deadline)
                if answer is UNSENT:
                    answer = await self._try_leader(projection, sql, args, deadline)
                if answer is not UNSENT:
                    return answer
                await self.ready(deadline)
            except exceptions.Error as error:
                replaced = self.replace_pragma(error, sql)
                if replaced is not None:
                    sql, args = replaced, ()
                    continue

                found = await self._find_outcome(error, projection, sql, deadline)
                if not isinstance(found, exceptions.Error):
                    return found
                attempts = await self._wait_for_retry(found, sql, attempts, begun, deadline)

    async def _try_leader(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
    ) -> Any:
        """Return the result of the leader, or `UNSENT` if the statement needs a new session."""
        session = self.session
        if session is None or self.is_near or not self.usable():
            if await self._rolls_back_ended(sql, deadline):
                return None
            session = await self.ready(deadline)
        self._run_statement_checks(sql)

        # A transaction is confirmed once, before its BEGIN.
        if self.options.consistency == "linearizable" and not session.in_transaction:
            return await self._send_confirmed(session, projection, sql, args, deadline)
        return await self._send(session, projection, sql, args, deadline)

    async def _rolls_back_ended(self, sql: str, deadline: float | None) -> bool:
        """Handle the ROLLBACK of a transaction that cannot go on; return whether `sql` is one."""
        is_over = self.broken or self.lost_begin is not None
        if is_over and _native.statement_kind(sql) == "rollback":
            await self._end_broken(deadline)
            return True
        if self._has_failed_commit and _native.statement_verb(sql) == "rollback":
            self.check_end("ROLLBACK")  # the usual reaction to that failure
            return True
        return False

    def _run_statement_checks(self, sql: str) -> None:
        # Another caller of a shared connection may add or remove its check meanwhile.
        for check in tuple(self.statement_checks):
            check(sql)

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
        session = self.session
        if self.is_near and session is not None and self._is_refusal(session, error):
            return await self._attempt(projection, sql, args, deadline, may_be_near=False)

        replaced = self.replace_pragma(error, sql)
        if replaced is not None:
            return await self._attempt(projection, replaced, (), deadline)

        found = await self._find_outcome(error, projection, sql, deadline)
        if not isinstance(found, exceptions.Error):
            return found
        attempts = await self._wait_for_retry(found, sql, None, begun, deadline)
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
            self.give_up_begin(error)
            raise error
        try:
            await self.sleep(pause)
            self._check_interrupt(error)
        except BaseException:
            self.give_up_begin(error)
            raise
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
