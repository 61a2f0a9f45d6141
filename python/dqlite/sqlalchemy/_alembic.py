"""Registers the dialect with Alembic, and lets its migrations run once and without foreign keys.

Alembic tells a dialect neither when a run ends nor whether it writes, and it uses SQLite's own
implementation for ``sqlite+dqlite://``. So this module wraps ``MigrationContext.run_migrations``.
For other dialects, the wrapper only calls the original.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial
from typing import Any

from alembic.ddl.sqlite import SQLiteImpl
from alembic.runtime.migration import MigrationContext

from dqlite.sqlalchemy import _migrations, _private, _transactions
from dqlite.sqlalchemy._connection import session_state
from dqlite.sqlalchemy._migrations import foreign_keys
from dqlite.sqlalchemy._migrations.broken_keys import BrokenKeyCheck
from dqlite.sqlalchemy._migrations.orphans import OrphanCheck
from dqlite.sqlalchemy.base import BaseDialect


class DqliteImpl(SQLiteImpl):
    """SQLite's implementation; Alembic registers subclasses automatically.

    The connection of a migration has no default timeout until it is returned to its pool.
    """

    __dialect__ = "dqlite"

    def __init__(self, dialect: Any, connection: Any, *args: Any) -> None:
        """Create the implementation for a migration context."""
        super().__init__(dialect, connection, *args)
        if connection is not None and not self.as_sql:
            _migrations.begin(connection)


def _run_migrations(original: Any, context: MigrationContext, /, **kw: Any) -> None:
    if not isinstance(context.dialect, BaseDialect):
        original(context, **kw)
        return
    if context.as_sql:
        context.impl.static_output("PRAGMA foreign_keys = OFF;")
        original(context, **kw)
        return

    connection: Any = context.connection
    _migrations.begin(connection)
    if _private.only_reads(context):
        block = _transactions.without_write_lock(connection.connection.dbapi_connection)
    else:
        block = _migrating(context)
    with block:
        original(context, **kw)


@contextmanager
def _migrating(context: MigrationContext) -> Generator[None]:
    """Return the block of a run that may apply revisions, which rebuild tables by DROP TABLE."""
    connection: Any = context.connection
    core = session_state(connection)

    # The keys return last. Before the run has undone a failed revision, that would commit its DDL.
    with ExitStack() as after_run, _migrations.running_alone(connection):
        were_enforced = after_run.enter_context(foreign_keys.suspended(connection))

        # Many an env.py switches the keys off, and not on again. So the pool replaces its
        # connection. Switching them on would be wrong if a `connect` event has switched them off.
        if core.options.foreign_keys and not were_enforced:
            connection.connection.invalidate(soft=True)

        if were_enforced or core.options.foreign_keys:
            checking = partial(_checking_revision, connection, BrokenKeyCheck(core))
            after_run.enter_context(_private.wrapping_revisions(context, checking))
        yield


@contextmanager
def _checking_revision(
    connection: Any, keys: BrokenKeyCheck, revision: str, *, is_last: bool
) -> Generator[None]:
    core = session_state(connection)
    check = OrphanCheck(core)
    with _migrations.errors_of_sqlalchemy():
        # An earlier revision may have ended with `PRAGMA foreign_keys = ON`.
        _migrations.run_unnoticed(connection, foreign_keys.switch_off(core))
        _migrations.run_unnoticed(connection, check.begin())
        _migrations.run_unnoticed(connection, keys.before_revision())

    with core.announcing_to(check.before_statement):
        yield

    with _migrations.errors_of_sqlalchemy():
        _migrations.check_nothing_lost(connection)
        _migrations.run_unnoticed(connection, check.finish(revision))
        if is_last:
            _migrations.run_unnoticed(connection, keys.finish(revision))


def _rebuilding(context: MigrationContext) -> _private.Block:
    """Return the block of a batch. Programs also use ``Operations`` outside a run."""
    if context.as_sql or not isinstance(context.dialect, BaseDialect):
        return nullcontext()
    if _migrations.has_lease(context.connection):
        return nullcontext()
    return foreign_keys.suspended(context.connection)


_private.wrap_run_migrations(_run_migrations)
_private.wrap_batch(_rebuilding)
