"""Switches foreign keys off for a block, and guards DROP TABLE on a leader that does not.

With foreign keys enforced, SQLite deletes all rows of a table before it drops the table, and ON
DELETE CASCADE deletes the rows of child tables as well. Our nodes refuse such a drop. Upstream
nodes and those of version 0.4.0 run it.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager, suppress
from typing import Any, Final

from dqlite import _native, exceptions
from dqlite._core import foreign_keys
from dqlite._core.executor import RUN, Executor
from dqlite._sql.text import folded, unquoted, words
from dqlite.sqlalchemy import _migrations
from dqlite.sqlalchemy._connection import session_state
from dqlite.sqlalchemy._migrations import orphans

_CHANGING_ACTIONS: Final = frozenset({"CASCADE", "SET NULL", "SET DEFAULT"})


@contextmanager
def suspended(connection: Any) -> Generator[bool]:
    """Return a block in which a ``Connection`` enforces no keys. Yields whether it did before."""
    core = session_state(connection)
    with _migrations.errors_of_sqlalchemy():
        were_enforced = _migrations.run_unnoticed(connection, are_enforced(core))

    try:
        if were_enforced:
            with _migrations.errors_of_sqlalchemy():
                _migrations.run_unnoticed(connection, _switch(core, on=False))
        yield were_enforced
    finally:
        _restore(connection, core, on=were_enforced)


def _restore(connection: Any, core: Executor, *, on: bool) -> None:
    # The driver sends this before its next statement outside a transaction, on any session. So no
    # error or failover can leave a connection of the pool without its keys.
    core.switched_keys = on
    core.settings_changed()

    # The caller may go on in its transaction. If this fails, that transaction cannot commit.
    if core.in_transaction and not (core.broken or connection.closed or connection.invalidated):
        with suppress(exceptions.Error):
            _migrations.run_unnoticed(connection, _switch(core, on=on))


async def are_enforced(core: Executor) -> bool:
    """Return whether the session enforces foreign keys."""
    return await orphans.rows(core, foreign_keys.ARE_ENFORCED) == [(1,)]


async def switch_off(core: Executor) -> None:
    """Switch the keys off, unless they are off."""
    if await are_enforced(core):
        await _switch(core, on=False)


async def _switch(core: Executor, *, on: bool) -> None:
    if not core.in_transaction:
        await core.perform(RUN, foreign_keys.switch(on=on), ())
        return

    try:
        await core.perform(RUN, foreign_keys.switch_at_once(on=on), ())
    except exceptions.OperationalError as error:
        # An upstream leader cannot switch in a transaction. `check_drop` then keeps the rows.
        if error.code is not None or core.broken:
            raise
    core.switched_keys = on
    core.settings_changed()


def check_drop(connection: Any, statement: str) -> None:
    """Raise IntegrityError if the leader would let a drop delete or change other tables' rows."""
    if words(statement, 2) == ["drop", "table"]:
        table = unquoted(_native.tokens(statement)[-1])
        _migrations.run_unnoticed(connection, _check_children(session_state(connection), table))


async def _check_children(core: Executor, table: str) -> None:
    # The answer is not kept, because the leader can change in a rolling upgrade.
    leader_refuses = await orphans.rows(core, foreign_keys.GUARDS_DROPS) == [(1,)]
    if leader_refuses or not await are_enforced(core):
        return

    for key in await orphans.keys_of(core):
        is_child = key.parent == folded(table) and key.child != key.parent
        if is_child and key.on_delete in _CHANGING_ACTIONS and await orphans.is_used(core, key):
            text = (
                f"DROP TABLE {table} would delete or change rows of {key.child}, which refers to "
                "it. To keep these rows, run PRAGMA foreign_keys = OFF before the transaction's "
                "first write. Otherwise delete the rows of the table before you drop it"
            )
            raise exceptions.IntegrityError(text, outcome="not_sent", retry="no")
