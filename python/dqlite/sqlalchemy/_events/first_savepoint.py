"""A ``begin_nested()`` before the first write, under the rules of ``sqlite3``.

Its savepoint begins a deferred transaction, and RELEASE commits that. A later rollback of the
session would keep the block's writes. So a block that has written sends no RELEASE, and the session
ends its transaction.
"""

from __future__ import annotations

from typing import Any

from dqlite.sqlalchemy import _migrations
from dqlite.sqlalchemy._connection import control_of, session_state
from dqlite.sqlalchemy._transactions import EngineControl, begins_at_write


def note(connection: Any, name: str) -> None:
    """Call this before a savepoint is sent."""
    control = control_of(connection.connection.dbapi_connection)
    if not (isinstance(control, EngineControl) and control.is_legacy and begins_at_write(control)):
        return

    with _migrations.errors_of_sqlalchemy():
        _migrations.commit_delayed(connection)
    if not session_state(connection).in_transaction:
        control.first_savepoint = name


def end(connection: Any, name: str) -> bool:
    """Forget a savepoint. Return whether it has begun the transaction."""
    control = control_of(connection.connection.dbapi_connection)
    if not isinstance(control, EngineControl) or name != control.first_savepoint:
        return False

    control.first_savepoint = None
    return True


def leave_to_session(connection: Any, name: str) -> bool:
    """End a block without its RELEASE. Return False if the RELEASE must be sent."""
    core = session_state(connection)
    if not (end(connection, name) and core.holds_write_lock):
        return False

    # A program for sqlite3 expects no transaction here, so it may switch foreign keys next.
    core.fate.is_implied = True
    core.settings_changed()

    # A revision has no commit of its own, and may run VACUUM next.
    _migrations.delay_commit(connection)
    return True
