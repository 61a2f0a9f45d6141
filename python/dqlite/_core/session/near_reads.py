"""Runs reads on the node of this machine, at the level ``fresh``.

The native module has the rules. A connection has two sessions at this level. The one that has run
the last statement is its `session`, so transactions, results and errors need not know which one
that is. The other session is parked, and idle.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final, Literal

from dqlite import _native, exceptions
from dqlite._core.session.lost_replies import LostReplies
from dqlite._core.session.waiting import RUN, UNSENT

_LOSSES: Final = (exceptions.ConnectionFailedError, exceptions.OutcomeUnknownError)
_QUERIES: Final = ("SELECT", "select")
"""Only such a statement takes the fast path. A COMMIT may have to succeed without any session."""


class NearReads(LostReplies):
    """Chooses between the near node and the leader, and moves a transaction to the leader."""

    async def ready(self, deadline: float | None) -> _native.Connection:
        """Return a session with the leader that can run a statement, or raise.

        A transaction of the near node goes on in that session.
        """
        if not self.is_near:
            return await super().ready(deadline)
        if self.closed or self.broken:
            self.check()

        has_transaction = self._is_moving = self.in_transaction
        try:
            return await self._move_to_leader(deadline)
        except BaseException as error:
            # The next statement of the transaction must not commit on its own.
            if has_transaction:
                self._break_moving_transaction(error)
            raise
        finally:
            self._is_moving = False

    async def _try_near(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
    ) -> Any:
        """Return the result of the near node, or `UNSENT` if the leader must run the statement."""
        route = self._route(sql)
        if route == "near" and (session := await self._near_session(deadline)) is not None:
            try:
                await self._drain(session, deadline)
                answer = await self._send(session, projection, sql, args, deadline)
            except exceptions.Error as error:
                if not self._is_refusal(session, error):
                    raise
                answer = UNSENT
            if answer is not UNSENT:
                return answer
            route = self._route(sql)  # the session may be gone now

        if route != "nowhere":
            return UNSENT
        self.mark(broken=False)
        return None

    def _stays_near(self, sql: str) -> bool:
        """Return whether the current session is the near one, and can run a query as it is."""
        if not self.is_near or self._told_scope is None or self.options.consistency != "fresh":
            return False
        if not sql.startswith(_QUERIES) or self._route(sql) != "near":
            return False
        return self.options.config.wants_near_node

    def _route(self, sql: str) -> Literal["near", "leader", "nowhere"]:
        # Only the usual path reports these states.
        if self.closed or self._has_failed_commit or self._lost_objects is not None:
            return "leader"
        if self.in_transaction:
            moves = self._announced_writes > 0 and _native.statement_verb(sql) == "savepoint"
            stays = self.is_near and not self.broken and not moves
            return _native.route(sql, self._parked, self.session) if stays else "leader"

        # `on_connect` may define functions, or make temporary tables.
        leader = self.leader_session
        if self.options.consistency != "fresh" or (leader is None and self.on_connect is not None):
            return "leader"
        if not self.begins_near and _native.statement_kind(sql) == "begin":
            return "leader"
        return _native.route(sql, leader, None)

    async def _near_session(self, deadline: float | None) -> _native.Connection | None:
        """Make the near session the current one. Return None if the near node is not available."""
        if not (self.is_near and self.in_transaction):
            if not self.options.config.wants_near_node:
                return None

            near = self.session if self.is_near else self._parked
            if (near is None or near.closed) and not await self._open_near(deadline):
                return None
            if not self.is_near:
                self.swap_sessions()

        session = self.session
        assert session is not None  # noqa: S101 - an invariant

        # A stricter level confirms each read, also in a transaction without a state yet.
        is_in_scope = self._scopes > 0 and self.options.consistency == "fresh"
        if self._told_scope != is_in_scope:
            self._told_scope = is_in_scope
            session.set_scope(is_in_scope)
        return session

    async def _open_near(self, deadline: float | None) -> bool:
        """Replace the near session, and park the new one. Return whether it should be used."""
        self.park_near()
        if self._parked is not None:
            self._parked.terminate()
            self._parked = None

        config = self.options.config.for_near_node()
        try:
            session = await self._dial(config, self._connect_seconds(deadline))
        except exceptions.Error:
            return False  # an interrupt also ends the attempt with the leader

        if self.closed:
            session.terminate()
            return False
        if self._max_reply_bytes is not None:
            session.limit_replies(self._max_reply_bytes)
        session.use_functions(self.callee.table.definitions, self.callee)
        self._parked = session
        return not self.options.config.is_beside_leader

    def _is_refusal(self, session: _native.Connection, error: exceptions.Error) -> bool:
        """Return whether the leader runs the statement instead. A failing node is then avoided."""
        if isinstance(error, exceptions.StatementTimeoutError):
            return False
        if error.code is not None:
            refusal = _native.refusal(error.code, error.raw_message)
        else:
            refusal = "node" if session.closed and isinstance(error, _LOSSES) else None

        if refusal == "node":
            self.options.config.avoid_near_node()
        return refusal is not None

    async def _move_to_leader(self, deadline: float | None) -> _native.Connection:
        near = self.session
        assert near is not None  # noqa: S101 - an invariant

        # A statement waits behind an unread result, which is buffered then. The leader can only
        # compare a whole result.
        if near.has_replies:
            await self._run_near(near, "VALUES (1)", deadline)

        transaction = near.near_transaction() if self._is_moving else None
        if self._is_moving:
            await self._run_near(near, "ROLLBACK", deadline)
            if transaction is None:
                raise self._must_roll_back()
        self.swap_sessions()

        session = await super().ready(deadline)
        while transaction is not None and not session.carry(transaction):
            session.terminate()
            session = await super().ready(deadline)
        return session

    async def _run_near(self, near: _native.Connection, sql: str, deadline: float | None) -> None:
        """Run a statement of no importance. The session is closed if that fails."""
        answer = UNSENT
        try:
            with suppress(exceptions.OperationalError):
                await self._drain(near, deadline)
                answer = await self._send(near, RUN, sql, (), deadline)
        finally:
            if answer is UNSENT:
                near.terminate()

    def _break_moving_transaction(self, error: BaseException) -> None:
        self.mark(broken=True)
        if isinstance(error, exceptions.Error):
            if error.retryable:
                error.retry = "transaction"
            self._keep_if_first(error)
