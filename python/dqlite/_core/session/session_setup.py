"""Prepares a new session with the leader: options, callbacks, and the settings of the last one."""

from __future__ import annotations

from time import monotonic

from dqlite import _native, exceptions
from dqlite._core.options import seconds_left
from dqlite._core.session.parts import Hook
from dqlite._core.session.session_state import RUN, UNSENT, SessionState, applying_settings


async def set_up(
    core: SessionState,
    session: _native.Connection,
    deadline: float | None,
    in_doubt: exceptions.Error | None = None,
) -> None:
    """Apply the options to a new session, call `on_connect`, and continue the last session.

    `in_doubt` is the error of a write for whose outcome the session will ask. After an error,
    the caller closes the session.
    """
    if core.setup.max_reply_bytes is not None:
        session.limit_replies(core.setup.max_reply_bytes)
    for setting in core.options.session_settings():
        await _apply(core, session, setting, deadline)
    session.use_functions(core.callee.table.definitions, core.callee)

    begun = monotonic()
    if core.setup.on_connect is not None:
        await _greet(core, core.setup.on_connect, session, in_doubt)
    if core.setup.on_reconnect is not None and core.session is not None:
        with core.setup.keeping_functions_of_borrower(core.callee):
            await _greet(core, core.setup.on_reconnect, session, in_doubt)

    # The time of the callbacks does not count. If they took longer than a call may, each call
    # would otherwise discard its new session.
    if deadline is not None:
        deadline += monotonic() - begun

    # This comes last, so that a later PRAGMA of the program overrides one of `on_connect`.
    if core.options.reconnect:
        inherited = session.follow_leader(core.session)
        for setting in core.setup.first_settings if core.session is None else inherited:
            await _apply(core, session, setting, deadline)


async def _greet(
    core: SessionState,
    hook: Hook,
    session: _native.Connection,
    in_doubt: exceptions.Error | None,
) -> None:
    guest = core.guest()
    guest.adopt(session)
    try:
        await hook(guest)
    except Exception as error:
        # An exception without an outcome would hide that the write may have committed.
        if in_doubt is not None and not isinstance(error, exceptions.Error):
            raise in_doubt from error
        raise


async def _apply(
    core: SessionState, session: _native.Connection, sql: str, deadline: float | None
) -> None:
    """Run a setting on a new session."""
    end = monotonic() + connect_seconds(core, deadline)
    try:
        with applying_settings():
            await send_first(core, session, sql, end)
    except exceptions.Error as error:
        # The last leader may have accepted a PRAGMA that an older one refuses.
        replaced = core.replace_pragma(error, sql)
        if replaced is None:
            raise
        await _apply(core, session, replaced, deadline)


async def send_first(
    core: SessionState,
    session: _native.Connection,
    sql: str,
    deadline: float | None,
    *,
    barrier: bool = False,
) -> None:
    """Run a statement without which a new session must not be used."""
    if await core.send(session, RUN, sql, (), deadline, barrier=barrier) is UNSENT:
        raise lost_in_set_up(session)


def connect_seconds(core: SessionState, deadline: float | None) -> float:
    seconds, left = core.options.config.connect_timeout, seconds_left(deadline)
    return seconds if left is None else min(seconds, left)


def lost_in_set_up(session: _native.Connection) -> exceptions.Error:
    """Return the error of a new session that has ended before its first statement."""
    text = f"the connection to {session.address} was lost before it was set up"
    return exceptions.ConnectionFailedError(text, address=session.address, stage="lost")
