"""Sends one statement, and sends it again where that is safe."""

from __future__ import annotations

from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from dqlite import _native, exceptions
from dqlite._core import consistency
from dqlite._core.options import Options, seconds_left
from dqlite._core.session.failover import Search, refusal
from dqlite._core.session.near_reads import NearReads
from dqlite._core.session.waiting import RUN, UNSENT

if TYPE_CHECKING:
    from dqlite._core.functions import Callee

_DEFINING: Final = frozenset({"attach", "create", "detach", "drop"})
_ENDING: Final = frozenset({"commit", "release", "rollback"})
_TEMPORARY_OBJECTS: Final = """SELECT name FROM sqlite_temp_master WHERE name NOT GLOB 'sqlite_*'
    UNION ALL SELECT name FROM pragma_database_list WHERE seq > 1"""


class Attempts(NearReads):
    """Runs the attempts of a statement, on new sessions if necessary. The caller has the lock."""

    def __init__(self, options: Options, callee: Callee | None = None) -> None:
        """Start without a session; nothing is sent."""
        super().__init__(options, callee)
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
        failed: tuple[exceptions.Error, float] | None = None,
    ) -> Any:
        """Send a statement until it succeeds or must not be retried.

        `failed` has the error of a first attempt that a fast path has made, and its start.
        """
        is_refused = failed is None and self.broken and not self.closed
        if is_refused and _native.statement_verb(sql) in {"commit", "release"}:
            repeated = self.commit_error()
            await self._end_if_commit(repeated, sql, deadline)
            raise repeated

        error, begun = failed or (None, monotonic())
        call = None
        try:
            while True:
                if error is None:
                    answer, error = await self._try(projection, sql, args, deadline)
                elif (replaced := self.replace_pragma(error, sql)) is not None:
                    answer, error, sql, args = UNSENT, None, replaced, ()
                else:
                    call = call or self._new_call(begun, deadline)
                    search = Search(call, deadline, error, (projection, sql))
                    answer, error = await self._recover(error, search), None
                if answer is not UNSENT:
                    return answer
        except exceptions.Error as last:
            await self._end_if_commit(last, sql, deadline)
            raise

    def _new_call(self, begun: float, deadline: float | None) -> _native.Call:
        busy_seconds = begun + self.options.busy_timeout - monotonic()
        return _native.Call(seconds_left(deadline), busy_seconds)

    async def _try(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
    ) -> tuple[Any, exceptions.Error | None]:
        """Send a statement once, and return its result or its error. Raise if it has no session."""
        route = self._route(sql) if self.is_routed else "leader"
        if route == "nowhere":
            self.mark(broken=False)
            return None, None

        try:
            session = await self._near_session(deadline) if route == "near" else None
            if session is not None:
                await self._drain(session, deadline)
            else:
                session = self.session
                if session is None or self.is_near or not self.usable():
                    if await self._rolls_back_ended(sql, deadline):
                        return None, None
                    session = await self.ready(deadline)
        except exceptions.Error as error:
            self.note(error, sql)
            raise

        # A transaction is confirmed once, before its BEGIN.
        confirms = self.options.consistency == "linearizable" and not session.in_transaction
        send = self._send_confirmed if confirms else self._send
        try:
            if not self.is_near:
                self._run_statement_checks(sql)
            answer = await send(session, projection, sql, args, deadline)
        except exceptions.Error as error:
            return UNSENT, error

        if answer is UNSENT and self.is_near:
            self.decider.require_leader()
        elif answer is UNSENT:
            await self.ready(deadline)
        return answer, None

    async def _recover(self, error: exceptions.Error, search: Search) -> Any:
        """Return the result of a failed statement, or `UNSENT` to send it again; or raise."""
        if _is_wrong_use(error):
            raise error
        if not self.is_near:
            await self._raise_if_aborted(error, search)
        self._report_lost_leader()

        step = await self._search(search, self._decide(search.call, error, search.sql))
        name, argument = step

        if name == "leave_near":
            if argument:
                self.options.config.avoid_near_node()
        elif name == "wait":
            self.note(error, search.sql)
            await self.sleep(argument)
            self._check_interrupt(error)
        elif name == "send":
            self.callee.add_cause(error)
            if search.in_doubt is not None:
                refusal(error, "elsewhere")
        elif name == "rolled_back":
            self.mark(broken=False)
            return None
        elif name == "return":
            return search.answer()
        else:
            return await self._give_up(search.error(step), search)
        return UNSENT

    async def _give_up(self, error: exceptions.Error, search: Search) -> Any:
        """Raise the error of a statement, unless that is a ROLLBACK which has another way."""
        if self.is_near:
            await self._raise_if_aborted(error, search)

        self.note(error, search.sql)
        if self.broken and _native.statement_kind(search.sql) == "rollback":
            return UNSENT
        raise error

    async def _raise_if_aborted(self, error: exceptions.Error, search: Search) -> None:
        if await self._is_aborted_by(error, search.deadline):
            self.note(error, search.sql)
            await self._end_aborted(error, search.deadline)
            raise error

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


def _is_wrong_use(error: exceptions.Error) -> bool:
    """Return whether the arguments were wrong. The text may not be a statement at all then."""
    return error.outcome is exceptions.Outcome.NOT_SENT and error.retry == "no"
