"""Registers the dialect with Alembic."""

from __future__ import annotations

from typing import Any

from alembic.ddl.sqlite import SQLiteImpl

from dqlite.sqlalchemy import _foreign_keys, _migrations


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
