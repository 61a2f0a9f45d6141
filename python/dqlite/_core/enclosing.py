"""The transactions that enclose the running code, and cannot end before it returns.

A nested `run_transaction` on another connection must not wait for their write lock. Nor must a
second alias of Django, or a second session of SQLAlchemy. Locks on rows stop only a transaction
that wants to keep the write lock. Only the node knows whether a write needs one of those rows.

Only the same thread or task counts, in the same context. A new task inherits the context, but its
creator may not wait for it. And FastAPI gives a thread another request, in another context, while
the session of the former request has yet to commit.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, NamedTuple

from dqlite import _native, exceptions
from dqlite._core.executor import Executor
from dqlite._core.pool_state import PoolState
from dqlite._core.transaction_control import locks_at_begin


class Enclosing(NamedTuple):
    """A transaction around the running code."""

    core: Executor
    is_open: Callable[[], bool]
    """False once the connection may have another user."""
    caller: object
    orm_pool: object
    """The pool of SQLAlchemy that has lent the connection, or None."""


_ENCLOSING: Final[ContextVar[tuple[Enclosing, ...]]] = ContextVar("dqlite_enclosing", default=())


def enter(core: Executor, is_open: Callable[[], bool], orm_pool: object = None) -> Enclosing:
    """Note that the transaction of `core` encloses what this thread or task runs next."""
    entered = Enclosing(core, is_open, current_caller(), orm_pool)

    # A block that has failed to begin, or has ended in another context, has left its entry.
    still_open = [other for other in _ENCLOSING.get() if other.is_open()]
    _ENCLOSING.set((*still_open, entered))
    return entered


def enter_until_end(core: Executor) -> None:
    """Like `enter`, for the open transaction of a framework, which has no block of ours."""
    fate = core.fate
    enter(core, lambda: core.fate is fate and not (core.closed or core.broken))


def leave(entered: Enclosing) -> None:
    """Undo `enter`."""
    _ENCLOSING.set(tuple(other for other in _ENCLOSING.get() if other is not entered))


def transactions() -> list[Enclosing]:
    """Return the open transactions that wait for the running code."""
    inherited = _ENCLOSING.get()
    if not inherited:
        return []

    caller = current_caller()
    own = [one for one in inherited if one.caller == caller]
    return [one for one in own if one.is_open() and one.core.in_transaction]


def check_pool(pool: PoolState[Any, Any], mode: str) -> None:
    """Raise if a transaction on another connection of the pool would wait for its own caller.

    This precedes the wait for a connection: all others may be waiting for the caller's lock.
    """
    of_pool = [one for one in transactions() if one.core in pool.borrowed]
    if len({one.core for one in of_pool}) >= pool.limits.max_size:
        text = (
            "run_transaction would wait for its own caller, whose transactions have all "
            f"connections of the pool (max_size={pool.limits.max_size}); call it on the connection "
            "of the enclosing transaction, where it is a savepoint, or after that transaction"
        )
        raise exceptions.PoolTimeoutError(text, outcome="not_sent", retry="no")

    if locks_at_begin(mode):
        for one in of_pool:
            if one.core.holds_locks:
                raise lock_error(one)


@contextmanager
def refusing_own_lock(core: Executor) -> Generator[None]:
    """Return a block in which `core` raises instead of waiting for an enclosing transaction."""
    others = [one for one in transactions() if one.core is not core]
    if not others:
        yield
        return

    check = partial(_check_statement, core)
    core.statement_checks.append(check)
    core.settings_changed()
    try:
        yield
    finally:
        core.statement_checks.remove(check)
        core.settings_changed()


def lock_error(holder: Enclosing) -> exceptions.BusyError:
    """Return the error of a call that needs the lock of `holder`. No retry could succeed."""
    text = (
        "database is locked: run_transaction would wait for its own caller, whose transaction "
        f"holds {_locks_of(holder)}; do this work with the connection or session of the enclosing "
        "transaction, or after that transaction"
    )
    return exceptions.BusyError(text, outcome="not_sent", retry="no")


def refuse_lock_of_thread(core: Executor, sql: str) -> None:
    """Raise if `sql` would wait for a lock that only the waiting thread can release."""
    holder = _awaited_transaction(core, sql)
    if holder is None:
        return

    text = (
        f"database is locked: this thread holds {_locks_of(holder)} in a transaction of another "
        f"connection ({holder.core.options.name!r}), so it would wait for itself. The statement "
        "has not run; use that connection or session, or end its transaction first"
    )
    code = _native.code_names()["SQLITE_BUSY"]
    raise exceptions.BusyError(text, code, outcome="not_sent", retry="no")


def _locks_of(holder: Enclosing) -> str:
    locks = "locks on rows" if holder.core.locks_rows else "the write lock"
    return f"{locks} of {holder.core.options.config.database!r}"


def _check_statement(core: Executor, sql: str) -> None:
    holder = _awaited_transaction(core, sql)
    if holder is not None:
        raise lock_error(holder)


def _awaited_transaction(core: Executor, sql: str) -> Enclosing | None:
    """Return the enclosing transaction for whose lock `sql` would wait, or None."""
    if core.session is None or not core.session.needs_write_lock(sql):
        return None

    for other in transactions():
        is_rival = other.core is not core and _is_same_database(core, other.core)
        if is_rival and other.core.holds_write_lock:
            return other
        if is_rival and other.core.locks_rows and core.session.needs_whole_lock(sql):
            return other
    return None


def _is_same_database(one: Executor, other: Executor) -> bool:
    """Compare the leaders of the sessions, because two targets can name one cluster."""
    has_same_leader = one.address is not None and one.address == other.address
    return has_same_leader and one.options.config.database == other.options.config.database


def current_caller() -> tuple[int, object]:
    """Return the thread and its running task. This imports no event loop."""
    for module in ("trio.lowlevel", "asyncio"):
        current_task = getattr(sys.modules.get(module), "current_task", None)
        if current_task is not None:
            try:
                return threading.get_ident(), current_task()
            except RuntimeError:
                continue  # this thread runs no such loop
    return threading.get_ident(), None
