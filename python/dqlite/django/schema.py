# pyright: basic
"""The schema editor, which runs the operations of a migration."""

from __future__ import annotations

import copy
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from types import TracebackType
from typing import Any

from django.db import Error
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.backends.sqlite3 import schema as sqlite
from django.db.models.functions import Cast
from django.db.transaction import Atomic, atomic

from dqlite import _native
from dqlite.django._sql import decimals, letter_case, numeric

__all__ = ["DatabaseSchemaEditor"]


class _MigrationBlock(Atomic):
    """The block of `migration_transaction`."""


@contextmanager
def migration_transaction(wrapper: Any) -> Generator[None]:
    """Run a block in one transaction, which a schema editor joins instead of committing."""
    with wrapper.migrating():
        # SQLite cannot switch the foreign keys off inside a transaction.
        wrapper.disable_constraint_checking()
        try:
            with _MigrationBlock(wrapper.alias, savepoint=True, durable=False):
                yield
        finally:
            _enforce_foreign_keys(wrapper)


class DatabaseSchemaEditor(sqlite.DatabaseSchemaEditor):
    """SQLite's editor, without the default timeout. It keeps the first error of a migration.

    It checks the foreign keys only of the tables that the migration may have harmed.
    """

    def __enter__(self) -> Any:
        """Begin the migration."""
        wrapper: Any = self.connection
        with ExitStack() as stack:
            stack.callback(wrapper.indexes.forget)
            stack.enter_context(wrapper.migrating())
            try:
                editor = self._join() if self._may_join() else super().__enter__()
            except BaseException:
                # SQLite's editor switches the foreign keys off before it waits for the write lock.
                _enforce_foreign_keys(wrapper)
                raise
            self._harmed_tables = stack.enter_context(wrapper.watching_tables())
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
            # The check fails if the error has ended the transaction, which would hide that error.
            if exc_type is not None:
                self._abort(exc_type, exc_value, traceback)
                return

            # Django's editor stays in its atomic block if the deferred SQL fails. After a failover
            # there, each later query of the connection would fail.
            try:
                self._check_foreign_keys()
                BaseDatabaseSchemaEditor.__exit__(self, None, None, None)  # SQLite's checks all
                self.connection.enable_constraint_checking()
            except BaseException as error:
                self._abort(type(error), error, error.__traceback__)
                raise

    def db_default_sql(self, field: Any) -> Any:
        """Return the SQL of a column's default, without a function that other programs lack."""
        base: Any = super()
        return letter_case.for_schema(base.db_default_sql, field)

    def _column_generated_sql(self, field: Any) -> Any:
        """Round a generated number to the places of its column, as a write does."""
        field, places = copy.copy(field), numeric.places_of(field.output_field, self.connection)
        if places is None:
            field.expression = decimals.whole(field.output_field, field.expression)
        else:
            field.expression = Cast(field.expression, field.output_field)
        return super()._column_generated_sql(field)  # pyright: ignore[reportAttributeAccessIssue]

    def _check_foreign_keys(self) -> None:
        wrapper: Any = self.connection
        with wrapper.wrap_database_errors:
            tables = self._harmed_tables.names()

        if tables is None:
            wrapper.check_constraints()
        elif tables:
            # Django would not escape a quote in a name.
            wrapper.check_constraints([_native.quote_identifier(name) for name in tables])

    def _may_join(self) -> bool:
        blocks: list[Any] = self.connection.atomic_blocks
        return self.atomic_migration and bool(blocks) and isinstance(blocks[-1], _MigrationBlock)

    def _join(self) -> Any:
        """Begin without a savepoint, whose rollback could fail and hide the first error."""
        self.atomic_migration = False
        editor = super().__enter__()

        self.atomic_migration = True
        self.atomic = atomic(self.connection.alias, savepoint=False)
        self.atomic.__enter__()
        return editor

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
        _enforce_foreign_keys(wrapper)


def _enforce_foreign_keys(wrapper: Any) -> None:
    if wrapper.connection is None:
        return

    try:
        wrapper.enable_constraint_checking()
    except Error:
        # The next connection enforces foreign keys. But an outer block would end without an
        # exception on a closed connection, although its writes are lost.
        if not wrapper.in_atomic_block:
            wrapper.close()
