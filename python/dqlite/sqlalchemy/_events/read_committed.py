"""The isolation level READ COMMITTED on a connection of an engine.

`dqlite._frameworks.read_committed` has the rule, and `EngineControl` says which statement begins.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy import exc

from dqlite._frameworks.read_committed import BUSY_TIMEOUT_S, ROW_TIMEOUT_S
from dqlite.sqlalchemy import _migrations
from dqlite.sqlalchemy._connection import control_of, executor_of, session_state
from dqlite.sqlalchemy._transactions import EngineControl, connection_options


def refuse_other_mode(mode: object) -> None:
    """Raise ArgumentError if settings with this level also name a session mode."""
    if str(mode).lower() != "auto":
        text = f"the isolation level READ COMMITTED cannot have session_mode={mode}; remove one"
        raise exc.ArgumentError(text)


def enter(dialect: Any, driver: Any) -> None:
    """Give a driver's connection this level."""
    control = control_of(driver)
    if not isinstance(control, EngineControl):
        text = "READ COMMITTED needs connections that the dialect opens; use a URL, not a creator"
        raise exc.ArgumentError(text)

    control.wants_read_committed = True
    driver.autocommit = dialect.default_autocommit
    executor_of(driver).belongs_to_thread = not dialect.is_async
    executor_of(driver).set_default_wait(ROW_TIMEOUT_S)


def leave(driver: Any) -> None:
    """End this level, if the connection has it. The caller restores ``autocommit``."""
    control = control_of(driver)
    if isinstance(control, EngineControl):
        control.wants_read_committed = False
        executor_of(driver).set_default_wait(BUSY_TIMEOUT_S)


def note_statement(driver: Any) -> None:
    """Take note that SQLAlchemy's transaction runs a statement."""
    control = control_of(driver)
    if isinstance(control, EngineControl):
        control.has_statements = True


def begin_early_savepoint(connection: Any, name: str) -> bool:
    """Note a savepoint before the first write. Return False if the savepoint must be sent."""
    connection_options.restore(connection)
    control = control_of(connection.connection.dbapi_connection)
    if not isinstance(control, EngineControl) or not control.is_read_committed:
        return False

    with _migrations.errors_of_sqlalchemy():
        _migrations.commit_delayed(connection)
    if session_state(connection).in_transaction:
        return False

    control.early_savepoints += (name,)
    return True


def end_early_savepoint(connection: Any, name: str) -> bool:
    """Forget a savepoint and the later ones. Return False if the savepoint was sent."""
    control = control_of(connection.connection.dbapi_connection)
    if not isinstance(control, EngineControl) or name not in control.early_savepoints:
        return False

    names = control.early_savepoints
    control.early_savepoints = names[: names.index(name)]
    return True


def undo_all_writes(connection: Any) -> None:
    """Roll back to a savepoint before the first write. The next write begins a transaction."""
    driver = connection.connection.dbapi_connection
    with _migrations.errors_of_sqlalchemy():
        driver.rollback()


def forget_transaction(driver: Any) -> None:
    """Take note that SQLAlchemy's transaction has ended."""
    control = control_of(driver)
    if isinstance(control, EngineControl):
        control.early_savepoints, control.first_savepoint = (), None
        control.has_statements = False
