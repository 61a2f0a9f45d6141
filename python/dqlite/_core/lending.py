"""Prepares a connection of a pool for its borrower, and cleans it after its return."""

from __future__ import annotations

import logging
from typing import Any, Final, Protocol

from dqlite import exceptions
from dqlite._core.executor import Executor
from dqlite._core.pool_state import Member, PoolState

LONG_CLOSE_S: Final = 10.0
"""A `close` reports the connections that it waits for at this interval."""

_log = logging.getLogger("dqlite.pool")


class Callbacks(Protocol):
    """Calls the functions of the program, each with a connection of its API."""

    async def call_init(self, core: Any, /) -> None:
        """Call `init`, and arrange that later sessions of the connection get it, too."""

    async def call_check(self, core: Any, /) -> None:
        """Call `check`."""

    async def call_setup(self, core: Any, /) -> None:
        """Call `setup`."""

    def check_failed(self, error: exceptions.Error) -> exceptions.Error:
        """Return the error of a borrower whose new session has failed `check` with `error`."""
        ...


async def connect(
    pool: PoolState[Any, Any],
    member: Member[Any],
    callbacks: Callbacks | None,
    deadline: float | None,
) -> None:
    """Open a session unless there is one, and call `init` with a new one."""
    core: Executor = member.connection
    core.forget_lost_session()
    await core.open_by(deadline)

    # A reconnection has called `init` already.
    if pool.note_session(member) and callbacks is not None and not core.failover.has_reconnected:
        await callbacks.call_init(core)


async def prepare(
    pool: PoolState[Any, Any],
    member: Member[Any],
    callbacks: Callbacks | None,
    deadline: float | None,
) -> None:
    """Make sure that the borrower gets a working session."""
    core: Executor = member.connection
    await connect(pool, member, callbacks, deadline)
    if callbacks is None:
        return

    if await _check(core, callbacks) is not None:
        core.terminate()
        await connect(pool, member, callbacks, deadline)
        if (error := await _check(core, callbacks)) is not None:
            raise callbacks.check_failed(error)

    # The statements of `check` are not the borrower's, but the settings of `setup` are.
    core.begin_loan()
    await callbacks.call_setup(core)


async def _check(core: Executor, callbacks: Callbacks) -> exceptions.Error | None:
    try:
        await callbacks.call_check(core)
    except exceptions.Error as error:
        return error
    return None


def is_ready(member: Member[Any], callbacks: Callbacks | None) -> bool:
    """Return whether `prepare` would do nothing."""
    core: Executor = member.connection
    return callbacks is None and member.initialised == core.session_number and core.usable()


def drop_results(core: Executor) -> bool:
    """Drop the unread results of a returned connection; return whether it needs a `reset`."""
    session = core.session
    if session is None or session.closed or session.foreign:
        core.mark(broken=False)
        return False

    session.leave_all()
    return core.in_transaction or core.waits_for_abandoned_replies()


def report_long_close(seconds: float, core: Executor, borrower: str) -> None:
    """Say for which connection a `close` has waited."""
    _log.warning(
        "close() of a pool has waited %.0f s for its connection %r to %s, which %s has borrowed%s; "
        "return the connection, or give close() a timeout",
        seconds,
        core.options.name,
        core.address or "no node",
        borrower,
        " and which is in a transaction" if core.in_transaction else "",
    )
