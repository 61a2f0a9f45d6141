"""Finds out whether an error has broken a transaction, and ends a broken one.

Either the executor rolls a broken transaction back at once, or the caller must.
"""

from __future__ import annotations

from dqlite import _native, exceptions
from dqlite._core.session.session_state import RUN, UNSENT, SessionState


async def is_aborted_by(
    core: SessionState, error: exceptions.Error, deadline: float | None
) -> bool:
    """Return whether the server has rolled the transaction back with this failure."""
    session = core.session
    if error.code is None or isinstance(error, exceptions.StatementTimeoutError):
        return False  # the error is not a reply
    if session is None or session.closed or not session.in_transaction:
        return False
    if session.aborted is not None:
        return session.aborted
    return not session.doubtful and await _probe(core, session, deadline)


async def _probe(core: SessionState, session: _native.Connection, deadline: float | None) -> bool:
    """Ask a server that reports no status whether it has rolled back: then BEGIN succeeds.

    The transaction is broken, unless the reply proves that it is open.
    """
    core.mark(broken=True)
    try:
        await core.drain(session, deadline)
        return await core.send(session, RUN, "BEGIN", (), deadline) is not UNSENT
    except exceptions.Error as error:
        if _native.proves_open(error.raw_message) and not session.closed:
            core.mark(broken=False)
        return False


async def end_aborted(core: SessionState, error: BaseException, deadline: float | None) -> None:
    """Handle a transaction that the server has rolled back because of `error`.

    A conflict ends it as in ``sqlite3``, because the SQL has asked for the rollback. After any
    other error, and in a block, later statements fail until the caller rolls back.
    """
    if isinstance(error, exceptions.IntegrityError) and not _is_in_block(core):
        await end_broken(core, deadline)
    else:
        core.mark(broken=True)


async def end_if_commit(
    core: SessionState, error: exceptions.Error, sql: str, deadline: float | None
) -> None:
    """End a broken transaction with its failed COMMIT, because many callers never roll back."""
    if _native.statement_verb(sql) != "commit":
        return

    if core.broken and may_recover(core):
        core.has_failed_commit = True
        await end_broken(core, deadline)
        error.message += "; the transaction has now ended"
    elif not core.in_transaction and _has_ended_transaction(error):
        core.has_failed_commit = True


def may_recover(core: SessionState) -> bool:
    """Return whether a broken transaction may end without the caller's rollback."""
    return core.options.reconnect and not core.closed and not _is_in_block(core)


def _is_in_block(core: SessionState) -> bool:
    """Return whether a block ends the transaction. Its later statements must not run alone."""
    return core.is_managed or core.is_inside_transaction_block()


async def end_broken(core: SessionState, deadline: float | None) -> None:
    """Roll back a transaction that is broken, or that a borrower has left."""
    core.mark(broken=False)
    session = core.session
    if session is None or session.closed:
        return
    try:
        await core.drain(session, deadline)
        if await core.send(session, RUN, "ROLLBACK", (), deadline) is UNSENT:
            core.terminate()  # the session has ended during the wait, with its transaction
    except exceptions.OperationalError:
        if session.in_transaction:
            core.terminate()  # this rolls back, too
    except BaseException:
        core.terminate()
        raise


def _has_ended_transaction(error: exceptions.Error) -> bool:
    """Return whether a COMMIT that has failed and left no transaction had one to commit."""
    was_sent = error.outcome is not exceptions.Outcome.NOT_SENT
    return was_sent and "no transaction is active" not in error.raw_message
