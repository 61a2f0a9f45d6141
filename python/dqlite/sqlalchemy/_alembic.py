"""Registers the dialect with Alembic, and lets its migrations run once.

Alembic tells a dialect neither when a run ends nor whether it writes, and it uses SQLite's own
implementation for ``sqlite+dqlite://``. So this module wraps ``MigrationContext.run_migrations``.
For other dialects and in offline mode, the wrapper only calls the original.
"""

from __future__ import annotations

from contextlib import nullcontext
from functools import wraps
from typing import Any, Final

from alembic.ddl.sqlite import SQLiteImpl
from alembic.runtime.migration import MigrationContext

from dqlite.sqlalchemy import _foreign_keys, _migrations
from dqlite.sqlalchemy.base import BaseDialect

_ORIGINAL_RUN: Final = MigrationContext.run_migrations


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


@wraps(_ORIGINAL_RUN)
def _run_migrations(self: MigrationContext, **kw: Any) -> None:
    if self.as_sql or not isinstance(self.dialect, BaseDialect):
        _ORIGINAL_RUN(self, **kw)
        return

    _migrations.begin(self.connection)
    with nullcontext() if _only_reads(self.opts) else _migrations.running_alone(self.connection):
        _ORIGINAL_RUN(self, **kw)


def _only_reads(options: dict[str, Any]) -> bool:
    """Return whether a run applies no revision, as those of ``current`` and ``check``.

    Among Alembic's commands, ``upgrade``, ``downgrade`` and ``stamp`` have a destination. A
    program's own function may apply revisions without one.
    """
    if options.get("dont_mutate"):
        return True

    is_command = getattr(options.get("fn"), "__module__", None) == "alembic.command"
    return is_command and "destination_rev" not in options


MigrationContext.run_migrations = _run_migrations  # type: ignore[method-assign]
