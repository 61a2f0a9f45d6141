# pyright: basic
"""The schema editor, which runs the operations of a migration."""

from __future__ import annotations

from contextlib import ExitStack
from types import TracebackType
from typing import Any

from django.db import Error
from django.db.backends.sqlite3 import schema as sqlite


class DatabaseSchemaEditor(sqlite.DatabaseSchemaEditor):
    """SQLite's editor, without the default timeout. It keeps the first error of a migration."""

    def __enter__(self) -> Any:
        """Begin the migration."""
        wrapper: Any = self.connection
        with ExitStack() as stack:
            stack.enter_context(wrapper.migrating())
            try:
                editor = super().__enter__()
            except BaseException:
                # SQLite's editor switches the foreign keys off before it waits for the write lock.
                if wrapper.connection is not None:
                    self._enforce_foreign_keys()
                raise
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
            # SQLite's editor would first check the foreign keys. That reads all tables, and fails
            # if the error has ended the transaction, which would hide that error.
            if exc_type is not None:
                self._abort(exc_type, exc_value, traceback)
                return

            # It also stays in its atomic block if that check or the deferred SQL fails. After a
            # failover there, each later query of the connection would fail.
            try:
                super().__exit__(None, None, None)
            except BaseException as error:
                self._abort(type(error), error, error.__traceback__)
                raise

    def _abort(
        self,
        exc_type: type[BaseException],
        exc_value: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Roll back, unless a failed commit has done that, and enforce foreign keys again."""
        wrapper: Any = self.connection
        if self.atomic_migration and self.atomic in wrapper.atomic_blocks:
            self.atomic.__exit__(exc_type, exc_value, traceback)
        self._enforce_foreign_keys()

    def _enforce_foreign_keys(self) -> None:
        wrapper: Any = self.connection
        try:
            wrapper.enable_constraint_checking()
        except Error:
            # The next connection enforces foreign keys. But an outer block would end without an
            # exception on a closed connection, although its writes are lost.
            if not wrapper.in_atomic_block:
                wrapper.close()
