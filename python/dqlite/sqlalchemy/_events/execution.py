"""Prepares connections for statements that need the write lock or drop a table."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

from sqlalchemy.dialects.sqlite.base import SQLiteExecutionContext
from sqlalchemy.util import memoized_property

from dqlite import _native
from dqlite._core.consistency import ReadLevel, connection_for
from dqlite._core.coordination.migration_lease import ON_LEADER
from dqlite._core.executor import Executor
from dqlite._core.session.session_state import confirming
from dqlite._core.transaction_control import TAKE_WRITE_LOCK, check_read_only_mode
from dqlite._frameworks.locking import Lock
from dqlite.sqlalchemy import _errors, _locking, _migrations, _transactions
from dqlite.sqlalchemy._connection import executor_of, fetch
from dqlite.sqlalchemy._events import read_committed
from dqlite.sqlalchemy._migrations import foreign_keys
from dqlite.sqlalchemy._transactions import connection_options


class DqliteExecutionContext(SQLiteExecutionContext):
    """Prepares the connection for SELECT ... FOR UPDATE and for DROP TABLE."""

    _has_lock_calls = False

    def create_cursor(self) -> Any:
        """Return the cursor for this statement."""
        connection_options.restore(self.root_connection)
        return super().create_cursor()

    def pre_exec(self) -> None:
        """Let a query with FOR UPDATE lock its rows, if the transaction has such locks."""
        locks = self._locks
        if not locks:
            return

        if self._core.locks_rows or _transactions.locks_rows(self._driver):
            self.statement = _locking.with_locks(self.statement, locks)
            self._has_lock_calls = True
        else:
            self.statement = _locking.without_marks(self.statement, locks)

    def create_default_cursor(self) -> Any:
        """Return a cursor of the connection that answers this statement."""
        return self.answering_connection().cursor()

    def answering_connection(self) -> Any:
        """Return the connection, or the one for its consistency level if the statement reads."""
        own = self.root_connection.connection
        level = self._read_level()
        if level.consistency in {"leader", self._core.options.consistency}:
            return own
        if _transactions.begins_at_read(self._driver):
            return own
        if self._locks:
            return own

        found = connection_for(self._driver, level, self.unicode_statement or "")
        return own if found is self._driver else found

    def run(self, execute: Callable[..., object], statement: str, *parameters: Any) -> None:
        """Call a cursor's `execute`, where SQLAlchemy handles the errors of the driver."""
        with self.at_level():
            self._prepare_connection()
            with _migrations.guarding(self, statement):
                execute(statement, *parameters)

    def _prepare_connection(self) -> None:
        read_committed.note_statement(self._driver)
        if self._locks:
            self._prepare_locks()
        elif _native.statement_verb(self.statement or "") == "drop":
            foreign_keys.check_drop(self.root_connection, self.statement or "")

    def at_level(self) -> AbstractContextManager[None]:
        """Return the block in which the statement runs, with the BEGIN that may precede it."""
        # In autocommit mode, the driver does not look at its session mode.
        if self._driver.autocommit is True and self._driver.session_mode == "read_only":
            check_read_only_mode(self.unicode_statement or "")

        core = self._core
        core.is_managed = True
        return confirming(core, self._read_level())

    def handle_dbapi_exception(self, e: BaseException) -> None:
        """Run after a failed statement, even if a listener has hidden the error from ours."""
        _errors.note_error(self.root_connection)

    def _read_level(self) -> ReadLevel:
        if _migrations.has_lease(self.root_connection):
            return ON_LEADER

        dialect: Any = self.dialect
        level: ReadLevel = dialect.read_level
        options: Any = self.execution_options
        if "dqlite_consistency" in options:
            level = level._replace(consistency=options["dqlite_consistency"])
        if "dqlite_max_staleness" in options:
            level = level._replace(max_staleness=options["dqlite_max_staleness"])
        return level

    def _prepare_locks(self) -> None:
        _migrations.commit_delayed(self.root_connection)

        # The driver sends the BEGIN together with the query. But a program can send its own.
        may_lock_rows = self._core.locks_rows or not self._driver.in_transaction
        if not (self._has_lock_calls and may_lock_rows):
            self._take_write_lock()

    def _take_write_lock(self) -> None:
        driver = self._driver
        if not driver.in_transaction:
            if _transactions.begins_at_write(driver):
                fetch(driver, "BEGIN IMMEDIATE")
                self._core.fate.is_implied = True
        elif not self._core.holds_write_lock and driver.session_mode != "read_only":
            fetch(driver, TAKE_WRITE_LOCK)

    @memoized_property
    def _locks(self) -> tuple[Lock, ...]:
        return getattr(self.compiled, "locks", ())

    @memoized_property
    def _driver(self) -> Any:
        return self.root_connection.connection.dbapi_connection

    @memoized_property
    def _core(self) -> Executor:
        return executor_of(self._driver)
