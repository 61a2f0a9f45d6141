"""Saves round trips under locks, at READ COMMITTED.

BEGIN travels with the first write, and a savepoint with the statement after it. The native session
keeps what waits to be sent. The caller has the lock of the connection.
"""

from __future__ import annotations

import re
from time import monotonic
from typing import Any, Final

from dqlite import _native, exceptions
from dqlite._core.query_log import count
from dqlite._core.session import attempts, recovery
from dqlite._core.session.session_state import RUN, SessionState
from dqlite._core.unread_rows import is_sql_error

_SAVEPOINT_OF_ORM: Final = re.compile(r'SAVEPOINT ("\w+"|sa_savepoint_\d+)', re.ASCII)
"""Only these are delayed, because they cannot have an error of syntax."""


def begin_with_next(core: SessionState, begin: str) -> bool:
    """Let a BEGIN travel with the next statement. Return False if it must be sent alone."""
    # A confirmation must precede the BEGIN, and so must the buffering of unread rows.
    has_near_replies = (
        core.near.is_current and core.session is not None and core.session.has_replies
    )
    if core.closed or has_near_replies or core.options.consistency == "linearizable":
        return False

    core.park_near()
    if core.session is None or not core.usable():
        return False
    core.run_statement_checks(begin)
    return core.session.begin_with_next(begin)


async def attempt_behind(  # noqa: PLR0917 - the arguments of `attempt`
    core: SessionState,
    begin: str,
    projection: _native.Projection,
    sql: str,
    args: tuple[Any, ...],
    deadline: float | None,
) -> Any:
    """Like `attempt`, after `begin_with_next`. A failed BEGIN leaves no transaction."""
    begun, calls = monotonic(), core.callee.calls
    try:
        return await attempts.attempt(core, projection, sql, args, deadline)
    except exceptions.StatementTimeoutError:
        _abandon_begin(core)
        raise
    except exceptions.Error as error:
        # After a wrong parameter, the BEGIN would make the next query wait for the lock.
        if core.session is not None and core.session.has_only_begun:
            await recovery.end_broken(core, deadline)
            raise
        if core.callee.calls != calls or not _may_be_error_of_begin(core, error):
            raise
        failure = error
    except BaseException:
        _abandon_begin(core)
        raise

    # The node does not say which of the two has failed, but both are undone. So the BEGIN runs
    # alone. Only a BEGIN waits for the lock, and it must not wait a second time.
    await recovery.end_broken(core, deadline)
    if failure.sqlite_errorname == "SQLITE_BUSY":
        failure.retry = "here"
        await attempts.attempt(core, RUN, begin, (), deadline, (failure, begun))
    else:
        await attempts.attempt(core, RUN, begin, (), deadline)
    return await attempts.attempt(core, projection, sql, args, deadline)


def _abandon_begin(core: SessionState) -> None:
    """End the session, as after any BEGIN that nobody awaits. It may still get the lock."""
    core.terminate()
    core.mark(broken=False)


def _may_be_error_of_begin(core: SessionState, error: exceptions.Error) -> bool:
    session = core.session
    is_aborted = session is not None and not session.closed and bool(session.aborted)
    return is_aborted and error.code is not None and not is_sql_error(error)


async def attempt_or_delay(
    core: SessionState,
    projection: _native.Projection,
    sql: str,
    args: tuple[Any, ...],
    deadline: float | None,
) -> Any:
    """Like `attempt`, but a savepoint may wait for the next statement."""
    is_savepoint = _SAVEPOINT_OF_ORM.fullmatch(sql) and count(args) == 0
    if is_savepoint and core.session is not None and core.usable():
        answer = core.session.delay_savepoint(projection, sql)
        if answer is not None:
            return answer
    return await attempts.attempt(core, projection, sql, args, deadline)
