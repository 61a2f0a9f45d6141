# pyright: basic
"""The schema editor, which runs the operations of a migration."""

from __future__ import annotations

from contextlib import ExitStack
from types import TracebackType
from typing import Any

from django.db import Error
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.backends.sqlite3 import schema as sqlite


class DatabaseSchemaEditor(sqlite.DatabaseSchemaEditor):
    """SQLite's editor, without the default timeout. It keeps the first error of a migration."""

    def __enter__(self) -> Any:
        """Begin the migration."""
        wrapper: Any = self.connection
        with ExitStack() as stack:
            stack.enter_context(wrapper.migrating())
            editor = super().__enter__()
            self._migrating = stack.pop_all()
        return editor

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc_value: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Check the foreign keys and commit, or roll back after an error."""
        with self._migrating:
            if exc_type is None:
                super().__exit__(None, None, None)
                return

            # SQLite's editor would first check the foreign keys. That reads all tables, and fails
            # if the error has ended the transaction, which would hide that error.
            BaseDatabaseSchemaEditor.__exit__(self, exc_type, exc_value, traceback)
            try:
                self.connection.enable_constraint_checking()
            except Error:
                self.connection.close()  # the next connection enforces foreign keys
