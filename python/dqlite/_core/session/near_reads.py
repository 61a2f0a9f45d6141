"""Runs reads on the node of this machine, at the level ``fresh``.

The decider has the rules. A connection has two sessions at this level. The one that has run
the last statement is its `session`, so transactions, results and errors need not know which one
that is. The other session is parked, and idle.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Literal

from dqlite import _native, exceptions
from dqlite._core.session import failover, session_setup
from dqlite._core.session.session_state import RUN, UNSENT, SessionState


async def ready(core: SessionState, deadline: float | None) -> _native.Connection:
    """Return a session with the leader that can run a statement, or raise.

    A transaction of the near node goes on in that session.
    """
    if not core.near.is_current:
        return await failover.ready(core, deadline)
    if core.closed or core.broken:
        core.check()

    core.near.is_moving = core.in_transaction
    try:
        return await _move_to_leader(core, deadline)
    except BaseException as error:
        # The next statement of the transaction must not commit on its own.
        if core.near.is_moving:
            _break_moving_transaction(core, error)
        raise
    finally:
        core.near.is_moving = False


def route(core: SessionState, sql: str) -> Literal["near", "leader", "nowhere"]:
    if _needs_leader(core, sql):
        return "leader"
    near = core.session if core.near.is_current else None
    return core.decider.route(sql, near, core.leader_session)


def _needs_leader(core: SessionState, sql: str) -> bool:
    """Return whether something that only Python has keeps a statement from the near node."""
    # Only the way to the leader reports these states, and runs the checks.
    if core.closed or core.has_failed_commit or core.statement_checks:
        return True
    if core.in_transaction:
        moves = core.near.announced_writes > 0 and _native.statement_verb(sql) == "savepoint"
        return moves or core.broken or not core.near.is_current

    # `on_connect` may define functions, or make temporary tables.
    is_unprepared = core.leader_session is None and core.setup.on_connect is not None
    if core.options.consistency != "fresh" or is_unprepared:
        return True
    return not core.near.may_begin and _native.statement_kind(sql) == "begin"


async def near_session(core: SessionState, deadline: float | None) -> _native.Connection | None:
    """Make the near session the current one. Return None if the near node is not available."""
    if not (core.near.is_current and core.in_transaction):
        if not core.options.config.wants_near_node:
            core.update_routing()  # the near node may have turned out to be the leader
            return None

        near = core.session if core.near.is_current else core.near.parked
        if (near is None or near.closed) and not await _open_near(core, deadline):
            return None
        if not core.near.is_current:
            core.swap_sessions()

    return core.session


async def _open_near(core: SessionState, deadline: float | None) -> bool:
    """Replace the near session, and park the new one. Return whether it should be used."""
    core.park_near()
    core.near.close_parked()

    config = core.options.config.for_near_node()
    try:
        session = await core.dial(config, session_setup.connect_seconds(core, deadline))
    except exceptions.Error:
        return False  # an interrupt also ends the attempt with the leader

    if core.closed:
        session.terminate()
        return False
    if core.setup.max_reply_bytes is not None:
        session.limit_replies(core.setup.max_reply_bytes)
    session.use_functions(core.callee.table.definitions, core.callee)
    core.near.parked = session
    return not core.options.config.is_beside_leader


async def _move_to_leader(core: SessionState, deadline: float | None) -> _native.Connection:
    near = core.session
    assert near is not None  # noqa: S101 - an invariant

    # A statement waits behind an unread result, which is buffered then. The leader can only
    # compare a whole result.
    if near.has_replies:
        await _run_near(core, near, "VALUES (1)", deadline)

    transaction = near.near_transaction() if core.near.is_moving else None
    if core.near.is_moving:
        await _run_near(core, near, "ROLLBACK", deadline)
        # Only that ROLLBACK may have shown that an administrator has ended the transaction.
        if transaction is None or near.kill_error() is not None:
            raise core.must_roll_back()
    core.swap_sessions()

    # Another task can abort the transaction during each wait, which ends the move.
    session = await failover.ready(core, deadline)
    while transaction is not None and core.near.is_moving and not session.carry(transaction):
        session.terminate()
        session = await failover.ready(core, deadline)
    return session


async def _run_near(
    core: SessionState, near: _native.Connection, sql: str, deadline: float | None
) -> None:
    """Run a statement of no importance. The session is closed if that fails."""
    answer = UNSENT
    try:
        with suppress(exceptions.OperationalError):
            await core.drain(near, deadline)
            answer = await core.send(near, RUN, sql, (), deadline)
    finally:
        if answer is UNSENT:
            near.terminate()


def _break_moving_transaction(core: SessionState, error: BaseException) -> None:
    core.mark(broken=True)
    if isinstance(error, exceptions.Error):
        if error.retryable:
            error.retry = "transaction"
        core.keep_if_first(error)
