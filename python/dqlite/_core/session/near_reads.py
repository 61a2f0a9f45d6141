"""Runs reads on the node of this machine, at the level ``fresh``.

The decider has the rules. A connection has two sessions at this level. The one that has run
the last statement is its `session`, so transactions, results and errors need not know which one
that is. The other session is parked, and idle.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Literal

from dqlite import _native, exceptions
from dqlite._core.session.recovery import Recovery
from dqlite._core.session.waiting import RUN, UNSENT


class NearReads(Recovery):
    """Chooses between the near node and the leader, and moves a transaction to the leader."""

    async def ready(self, deadline: float | None) -> _native.Connection:
        """Return a session with the leader that can run a statement, or raise.

        A transaction of the near node goes on in that session.
        """
        if not self.is_near:
            return await super().ready(deadline)
        if self.closed or self.broken:
            self.check()

        self._is_moving = self.in_transaction
        try:
            return await self._move_to_leader(deadline)
        except BaseException as error:
            # The next statement of the transaction must not commit on its own.
            if self._is_moving:
                self._break_moving_transaction(error)
            raise
        finally:
            self._is_moving = False

    def _route(self, sql: str) -> Literal["near", "leader", "nowhere"]:
        if self._needs_leader(sql):
            return "leader"
        near = self.session if self.is_near else None
        return self.decider.route(sql, near, self.leader_session)

    def _needs_leader(self, sql: str) -> bool:
        """Return whether something that only Python has keeps a statement from the near node."""
        # Only the way to the leader reports these states, and runs the checks.
        if self.closed or self._has_failed_commit or self.statement_checks:
            return True
        if self.in_transaction:
            moves = self._announced_writes > 0 and _native.statement_verb(sql) == "savepoint"
            return moves or self.broken or not self.is_near

        # `on_connect` may define functions, or make temporary tables.
        is_unprepared = self.leader_session is None and self.on_connect is not None
        if self.options.consistency != "fresh" or is_unprepared:
            return True
        return not self.begins_near and _native.statement_kind(sql) == "begin"

    async def _near_session(self, deadline: float | None) -> _native.Connection | None:
        """Make the near session the current one. Return None if the near node is not available."""
        if not (self.is_near and self.in_transaction):
            if not self.options.config.wants_near_node:
                self._update_routing()  # the near node may have turned out to be the leader
                return None

            near = self.session if self.is_near else self._parked
            if (near is None or near.closed) and not await self._open_near(deadline):
                return None
            if not self.is_near:
                self.swap_sessions()

        session = self.session
        assert session is not None  # noqa: S101 - an invariant

        # A stricter level confirms each read, also in a transaction without a state yet.
        self.decider.prepare_near(session, self.options.consistency != "fresh")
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
            # Only that ROLLBACK may have shown that an administrator has ended the transaction.
            if transaction is None or near.kill_error() is not None:
                raise self._must_roll_back()
        self.swap_sessions()

        # Another task can abort the transaction during each wait, which ends the move.
        session = await super().ready(deadline)
        while transaction is not None and self._is_moving and not session.carry(transaction):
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
