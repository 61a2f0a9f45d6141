"""Lets ``drop_all`` remove tables that refer to each other.

In a cycle, a parent precedes its child. With foreign keys enforced, that drop would be refused. So
the call switches them off, unless a table that stays has rows which refer to one of its tables.
For other dialects, the wrapper does nothing.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import nullcontext
from functools import cache
from typing import Any

from sqlalchemy import MetaData, Table

from dqlite import exceptions
from dqlite._core.executor import Executor
from dqlite._sql.text import folded
from dqlite.sqlalchemy import _migrations, _private
from dqlite.sqlalchemy._connection import session_state
from dqlite.sqlalchemy._events.execution import DqliteExecutionContext
from dqlite.sqlalchemy._migrations import foreign_keys, orphans
from dqlite.sqlalchemy._transactions import connection_options


@cache
def install() -> None:
    """Wrap SQLAlchemy's ``drop_all``; idempotent."""
    _private.wrap_dropping(_dropping)


def _dropping(connection: Any, item: Any, tables: Iterable[Table] | None) -> _private.Block:
    is_ours = issubclass(connection.dialect.execution_ctx_cls, DqliteExecutionContext)
    if not is_ours or not isinstance(item, MetaData):
        return nullcontext()

    connection_options.restore(connection)
    core = session_state(connection)
    wanted = item.tables.values() if tables is None else tables
    dropped = {folded(table.name) for table in wanted}
    with _migrations.errors_of_sqlalchemy():
        if not _migrations.run_unnoticed(connection, foreign_keys.are_enforced(core)):
            return nullcontext()
        _migrations.run_unnoticed(connection, _refuse_other_children(core, dropped))
    return foreign_keys.suspended(connection)


async def _refuse_other_children(core: Executor, dropped: set[str]) -> None:
    existing = {folded(name) for (name,) in await orphans.rows(core, orphans.TABLES)}
    for key in await orphans.keys_of(core):
        is_left_behind = key.parent in dropped and key.child not in dropped
        if is_left_behind and key.parent in existing and await orphans.is_used(core, key):
            text = (
                f"drop_all would drop {key.parent}, but rows of {key.child} refer to it. Nothing "
                f"was dropped. Delete these rows first, or drop {key.child} too"
            )
            raise exceptions.IntegrityError(text, outcome="not_sent", retry="no")
