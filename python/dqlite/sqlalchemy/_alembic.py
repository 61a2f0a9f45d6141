"""Registers the dialect with Alembic, and lets its migrations run once.

Alembic tells a dialect neither when a run ends nor whether it writes, and it uses SQLite's own
implementation for ``sqlite+dqlite://``. So this module wraps ``MigrationContext.run_migrations``.
For other dialects and in offline mode, the wrapper only calls the original.
"""

from __future__ import annotations

from contextlib import nullcontext
from typing import Any

from alembic.ddl.sqlite import SQLiteImpl
from alembic.runtime.migration import MigrationContext

from dqlite.sqlalchemy import _foreign_keys, _migrations, _private
from dqlite.sqlalchemy.base import BaseDialect


class DqliteImpl(SQLiteImpl):
    """SQLite's implementation; Alembic registers subclasses automatically.

    Batch mode rebuilds tables with DROP TABLE. Therefore the connection of a migration does not
    enforce foreign keys until it is returned to its pool. Nor does it have the default timeout.
    """

    __dialect__ = "dqlite"

    def __init__(self, dialect: Any, connection: Any, *args: Any) -> None:
        """Create the implementation for a migration context."""
        super().__init__(dialect, connection, *args)
        if connection is not None and not self.as_sql:
            _foreign_keys.suspend(connection.connection.dbapi_connection, "checkin")
            _migrations.begin(connection)

    def start_migrations(self) -> None:
        """Begin a script of ``alembic upgrade --sql`` with the same setting."""
        super().start_migrations()
        if self.as_sql:
            self.static_output("PRAGMA foreign_keys = OFF;")


def _run_migrations(original: Any, context: MigrationContext, /, **kw: Any) -> None:
    if context.as_sql or not isinstance(context.dialect, BaseDialect):
        original(context, **kw)
        return

    connection: Any = context.connection
    _migrations.begin(connection)
    with _migrations.errors_of_sqlalchemy():
        _foreign_keys.keep_for_next_borrower(connection.connection.dbapi_connection)

    with nullcontext() if _private.only_reads(context) else _migrations.running_alone(connection):
        original(context, **kw)


_private.wrap_run_migrations(_run_migrations)
