"""Sends one statement, and sends it again where that is safe. The caller has the lock."""

from __future__ import annotations

from functools import partial
from time import monotonic
from typing import Any

from dqlite import _native, exceptions
from dqlite._core import consistency
from dqlite._core.options import seconds_left
from dqlite._core.session import failover, near_reads, recovery
from dqlite._core.session.failover import Search, refusal
from dqlite._core.session.session_state import RUN, UNSENT, SessionState


async def attempt(  # noqa: PLR0917 - the arguments of `SessionState.send`
    core: SessionState,
    projection: _native.Projection,
    sql: str,
    args: tuple[Any, ...],
    deadline: float | None,
    failed: tuple[exceptions.Error, float] | None = None,
) -> Any:
    """Send a statement until it succeeds or must not be retried.

    `failed` has the error of a first attempt that a fast path has made, and its start.
    """
    is_refused = failed is None and core.broken and not core.closed
    if is_refused and _native.statement_verb(sql) in {"commit", "release"}:
        repeated = core.commit_error()
        await recovery.end_if_commit(core, repeated, sql, deadline)
        raise repeated

    error, begun = failed or (None, monotonic())
    call = None
    try:
        while True:
            if error is None:
                answer, error = await _try(core, projection, sql, args, deadline)
            elif (replaced := core.replace_pragma(error, sql)) is not None:
                answer, error, sql, args = UNSENT, None, replaced, ()
            else:
                call = call or _new_call(core, begun, deadline)
                search = Search(call, deadline, error, (projection, sql))
                answer, error = await _recover(core, error, search), None
            if answer is not UNSENT:
                return answer
    except exceptions.Error as last:
        await recovery.end_if_commit(core, last, sql, deadline)
        raise


def _new_call(core: SessionState, begun: float, deadline: float | None) -> _native.Call:
    busy_seconds = begun + core.options.busy_timeout - monotonic()
    return _native.Call(seconds_left(deadline), busy_seconds)


async def _try(
    core: SessionState,
    projection: _native.Projection,
    sql: str,
    args: tuple[Any, ...],
    deadline: float | None,
) -> tuple[Any, exceptions.Error | None]:
    """Send a statement once, and return its result or its error. Raise if it has no session."""
    route = near_reads.route(core, sql) if core.near.is_routed else "leader"
    if route == "nowhere":
        core.mark(broken=False)
        return None, None

    try:
        session = await near_reads.near_session(core, deadline) if route == "near" else None
        if session is not None:
            await core.drain(session, deadline)
        else:
            session = core.session
            if session is None or core.near.is_current or not core.usable():
                if await _rolls_back_ended(core, sql, deadline):
                    return None, None
                session = await near_reads.ready(core, deadline)
    except exceptions.Error as error:
        core.note(error, sql)
        raise

    # A transaction is confirmed once, before its BEGIN.
    confirms = core.options.consistency == "linearizable" and not session.in_transaction
    send = partial(_send_confirmed, core) if confirms else core.send
    try:
        if not core.near.is_current:
            core.run_statement_checks(sql)
        answer = await send(session, projection, sql, args, deadline)
    except exceptions.Error as error:
        return UNSENT, error

    if answer is UNSENT and core.near.is_current:
        core.decider.require_leader()
    elif answer is UNSENT:
        await near_reads.ready(core, deadline)
    return answer, None


async def _recover(core: SessionState, error: exceptions.Error, search: Search) -> Any:
    """Return the result of a failed statement, or `UNSENT` to send it again; or raise."""
    if _is_wrong_use(error):
        raise error
    if not core.near.is_current:
        await _raise_if_aborted(core, error, search)
    core.report_lost_leader()

    step = failover.decide(core, search.call, error, search.sql)
    step = await failover.take_steps(core, search, step)
    name, argument = step

    if name == "leave_near":
        if argument:
            core.options.config.avoid_near_node()
    elif name == "wait":
        core.note(error, search.sql)
        await core.sleep(argument)
        core.check_interrupt(error)
    elif name == "send":
        core.callee.add_cause(error)
        if search.in_doubt is not None:
            refusal(error, "elsewhere")
    elif name == "rolled_back":
        core.mark(broken=False)
        return None
    elif name == "return":
        return search.answer()
    else:
        return await _give_up(core, search.error(step), search)
    return UNSENT


async def _give_up(core: SessionState, error: exceptions.Error, search: Search) -> Any:
    """Raise the error of a statement, unless that is a ROLLBACK which has another way."""
    if core.near.is_current:
        await _raise_if_aborted(core, error, search)

    core.note(error, search.sql)
    if core.broken and _native.statement_kind(search.sql) == "rollback":
        return UNSENT
    raise error


async def _raise_if_aborted(core: SessionState, error: exceptions.Error, search: Search) -> None:
    if await recovery.is_aborted_by(core, error, search.deadline):
        core.note(error, search.sql)
        await recovery.end_aborted(core, error, search.deadline)
        raise error


async def _rolls_back_ended(core: SessionState, sql: str, deadline: float | None) -> bool:
    """Handle the ROLLBACK of a transaction that cannot go on; return whether `sql` is one."""
    is_over = core.broken or core.lost_begin is not None
    if is_over and _native.statement_kind(sql) == "rollback":
        await recovery.end_broken(core, deadline)
        return True
    if core.has_failed_commit and _native.statement_verb(sql) == "rollback":
        core.check_end("ROLLBACK")  # the usual reaction to that failure
        return True
    return False


async def _send_confirmed(  # noqa: PLR0917 - the arguments of `SessionState.send`
    core: SessionState,
    session: _native.Connection,
    projection: _native.Projection,
    sql: str,
    args: tuple[Any, ...],
    deadline: float | None,
) -> Any:
    """Send a statement after a majority has confirmed the leader."""
    if session.has_barriers:
        return await core.send(session, projection, sql, args, deadline, barrier=True)
    if _native.needs_fence(sql):
        fence = consistency.write_fence(lambda one: core.send(session, RUN, one, (), deadline))
        if await fence is UNSENT:
            return UNSENT
    return await core.send(session, projection, sql, args, deadline)


def _is_wrong_use(error: exceptions.Error) -> bool:
    """Return whether the arguments were wrong. The text may not be a statement at all then."""
    return error.outcome is exceptions.Outcome.NOT_SENT and error.retry == "no"
