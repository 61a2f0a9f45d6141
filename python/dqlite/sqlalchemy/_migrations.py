"""Prepares the connection of a migration: no default timeout, and no hidden first error."""

from __future__ import annotations

import sys
from typing import Any, Final

from sqlalchemy import event, exc
from sqlalchemy.schema import DropTable

from dqlite.sqlalchemy._connection import session_state

_MIGRATING: Final = "dqlite_migrating"
_BATCH_PREFIX: Final = "_alembic_tmp_"


def begin(connection: Any) -> None:
    """Suspend the default timeout of a ``Connection`` until it returns to its pool."""
    state = session_state(connection)
    state.set_migrating(migrating=True)
    connection.connection.info[_MIGRATING] = state

    if not event.contains(connection, "before_execute", _keep_first_error):
        event.listen(connection, "before_execute", _keep_first_error)


def end(_connection: Any, record: Any) -> None:
    """Restore the timeout. This handles the event ``checkin`` of the pool."""
    if (state := record.info.pop(_MIGRATING, None)) is not None:
        state.set_migrating(migrating=False)


def is_run_by_alembic(connection: Any) -> bool:
    """Return whether a command of Alembic is running its migrations on this ``Connection``."""
    operations = sys.modules.get("alembic.op")
    try:
        return operations is not None and operations.get_bind() is connection
    except (NameError, AttributeError):  # before the first command, and between two
        return False


def _keep_first_error(connection: Any, statement: Any, *_: Any) -> None:
    """Raise the error of a batch instead of that of its cleanup.

    Alembic drops the new table while it handles the error. That fails if the error has ended the
    transaction, and Alembic would report only the second failure.
    """
    handled = sys.exc_info()[1]
    if not isinstance(handled, exc.DBAPIError) or not isinstance(statement, DropTable):
        return

    table: Any = statement.element
    is_cleanup = table.name.startswith(_BATCH_PREFIX)
    if is_cleanup and (connection.invalidated or session_state(connection).broken):
        raise handled
