"""Lets one ``create_all`` at a time look for tables and create them.

All machines wait for the first leader, and then find the same tables missing. SQLAlchemy has no
event before it looks, so this module wraps the call. For other dialects, the wrapper does nothing.

The call holds the lease of migrations. The write lock would not do: a listener of ``after_create``
may insert rows through another connection, which works with SQLite.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import AbstractContextManager, nullcontext
from functools import cache
from typing import Any, Final

from sqlalchemy import Index, MetaData, Table

from dqlite import exceptions
from dqlite._core.executor import Executor
from dqlite._core.transaction import Block
from dqlite.sqlalchemy import _migrations, _private
from dqlite.sqlalchemy._connection import control_of, session_state
from dqlite.sqlalchemy._events.execution import DqliteExecutionContext
from dqlite.sqlalchemy._transactions import EngineControl, connection_options

_NAMES: Final = "SELECT name FROM sqlite_master"


@cache
def install() -> None:
    """Wrap SQLAlchemy's creation of tables; idempotent."""
    _private.wrap_creation(_creating)


def _creating(connection: Any, item: Any, tables: Any) -> AbstractContextManager[None]:
    if not _may_take_lease(connection):
        return nullcontext()

    wait = _migrations.waiting_function(connection)
    with _migrations.errors_of_sqlalchemy():
        must_create = wait(_must_create(session_state(connection), _names_of(item, tables)))
    return _migrations.running_alone(connection) if must_create else nullcontext()


def _may_take_lease(connection: Any) -> bool:
    if not issubclass(connection.dialect.execution_ctx_cls, DqliteExecutionContext):
        return False

    # The lease adds tables. With a plain URL, a program gets exactly the schema of an SQLite file.
    connection_options.restore(connection)
    control = control_of(connection.connection.dbapi_connection)
    if not isinstance(control, EngineControl) or control.session_mode == "read_only":
        return False
    if not (connection.dialect.is_embedded or control.is_read_committed):
        return False

    # An open transaction may have the write lock, which the holder of the lease needs.
    return not (session_state(connection).in_transaction or _migrations.is_caller_migrating())


def _names_of(item: Any, tables: Iterable[Table] | None) -> set[str]:
    """Return the names that a call creates in the shared database, in lower case."""
    if isinstance(item, Index):
        return {str(item.name).lower()} if _is_shared(item.table) else set()

    wanted: Iterable[Any] = [item]
    if isinstance(item, MetaData):
        wanted = item.tables.values() if tables is None else tables
    return {table.name.lower() for table in wanted if _is_shared(table)}


def _is_shared(table: object) -> bool:
    if not isinstance(table, Table):
        return False
    return table.schema in {None, "main"} and not _private.is_temporary(table)


async def _must_create(core: Executor, names: set[str]) -> bool:
    """Return whether a name is missing. Otherwise a start neither writes nor waits."""
    rows = await core.perform(core.projections.all, _NAMES, ())
    if names <= {row[0].lower() for row in rows}:
        return False

    # The caller may keep the write lock in another session. The wait for the lease would then
    # take an hour, but this one ends after `busy_timeout`. As a part of a call, the block does not
    # begin the caller's transaction, which would keep the lock.
    try:
        async with Block(core, "immediate", force_rollback=True, timeout=..., is_part_of_call=True):
            return True
    except exceptions.ReadOnlyError:
        return False
