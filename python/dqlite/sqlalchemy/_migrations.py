"""The connection of a migration: its lease and transactions, its timeout, and its first error."""

from __future__ import annotations

import sys
import weakref
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any, Final

from sqlalchemy import event, exc
from sqlalchemy.schema import DropTable

from dqlite import exceptions
from dqlite._blocking.executor import finish
from dqlite._core.executor import Fate
from dqlite._core.migration_lease import MigrationLease, Wait, say_on_stderr, wait_for_write_lock
from dqlite._native import statement_verb
from dqlite._sql.text import pragma
from dqlite.sqlalchemy._connection import await_, session_state
from dqlite.sqlalchemy._transactions import begins_at_write

_MIGRATING: Final = "dqlite_migrating"
_ENDING_RUN: Final = "dqlite_ending_run"
_BATCH_PREFIX: Final = "_alembic_tmp_"

_NO_GUARD: Final = nullcontext()

_RUNS: Final[weakref.WeakKeyDictionary[Any, _Run]] = weakref.WeakKeyDictionary()
"""Each ``Connection`` that has the lease."""


def begin(connection: Any) -> None:
    """Suspend the default timeout of a ``Connection`` until it returns to its pool."""
    state = session_state(connection)
    state.set_migrating(migrating=True)
    connection.connection.info[_MIGRATING] = state

    if not event.contains(connection, "before_execute", _keep_first_error):
        event.listen(connection, "before_execute", _keep_first_error)


def end(_connection: Any, record: Any) -> None:
    """Restore the timeout, and release the lease. This handles the event ``checkin``."""
    if (state := record.info.pop(_MIGRATING, None)) is not None:
        state.set_migrating(migrating=False)

    # The garbage collector cannot wait for an event loop. The lease then expires.
    with suppress(exc.MissingGreenlet):
        after_transaction(record)


@contextmanager
def running_alone(connection: Any) -> Generator[None]:
    """Wait for other runs of migrations, and keep them out until the block and its commit end."""
    with _errors_of_sqlalchemy():
        run = _start_run(connection)
    if run is None:
        yield
        return

    try:
        yield
        with _errors_of_sqlalchemy():
            run.commit_early_transaction(connection)
    finally:
        # The caller of Alembic commits, as with `engine.begin()`. The node would end that
        # transaction if the renewals stopped, and the release would wait for its write lock.
        is_connected = not (connection.closed or connection.invalidated)
        if is_connected and session_state(connection).in_transaction:
            connection.connection.info[_ENDING_RUN] = run
        else:
            run.end()


def after_transaction(pooled: Any) -> None:
    """Release the lease of a run that has left its transaction to this commit or rollback."""
    if _RUNS and (run := pooled.info.pop(_ENDING_RUN, None)) is not None:
        run.end()


def has_lease(connection: Any) -> bool:
    """Return whether a ``Connection`` is that of a run of migrations."""
    return bool(_RUNS) and connection in _RUNS


def guarding(context: Any, sql: str) -> AbstractContextManager[None]:
    """Return the block in which the dialect executes a statement."""
    if context is None or not has_lease(context.root_connection):
        return _NO_GUARD
    return _RUNS[context.root_connection].guarding(context.root_connection, sql)


class _Run:
    """A run of migrations that has the lease.

    Its first write begins a transaction, so that a revision commits together with its version.
    That transaction is *early* as long as the driver would have committed each statement or
    savepoint of it at once, as ``sqlite+dqlite://`` does with DDL.
    """

    def __init__(self, connection: Any, lease: MigrationLease) -> None:
        self._connection = weakref.ref(connection)
        self._lease = lease
        self._early: Fate | None = None
        """Identifies the last transaction that was early."""
        self._savepoints = 0
        """The number of open savepoints in that transaction."""

    @contextmanager
    def guarding(self, connection: Any, sql: str) -> Generator[None]:
        # Revisions for SQLite rely on DDL being committed at once. In a transaction, SQLite would
        # ignore `PRAGMA foreign_keys = OFF`, and the rebuild after it would delete child rows.
        if _needs_no_transaction(sql):
            self.commit_early_transaction(connection)

        core = session_state(connection)
        was_open = core.in_transaction
        is_autocommit = not begins_at_write(connection.connection.dbapi_connection)
        if not is_autocommit and statement_verb(sql) == "savepoint":
            self._lease.guard(core)  # else its RELEASE would commit

        with self._lease.guarding(core, sql, is_autocommit=is_autocommit):
            if core.in_transaction and not was_open:
                self._early, self._savepoints = core.fate, 0
            if self._savepoints == 0 and _driver_would_begin(connection, sql):
                self._early = None
            yield

        self._savepoints += {"savepoint": 1, "release": -1}.get(statement_verb(sql), 0)

    def commit_early_transaction(self, connection: Any) -> None:
        core = session_state(connection)
        if core.in_transaction and core.fate is self._early and self._savepoints == 0:
            connection.dialect.do_commit(connection.connection)

    def end(self) -> None:
        if (connection := self._connection()) is not None:
            del _RUNS[connection]
        self._lease.release()


def _start_run(connection: Any) -> _Run | None:
    """Wait until the connection may migrate. Return None if it does so without a new lease."""
    core = session_state(connection)
    wait: Wait = await_ if connection.dialect.is_async else finish

    if has_lease(connection) or connection.connection.dbapi_connection.session_mode == "read_only":
        return None
    if core.in_transaction:
        wait(wait_for_write_lock(core, say_on_stderr))
        return None

    lease = MigrationLease(core, wait)
    if not lease.acquire(say_on_stderr):
        return None
    _RUNS[connection] = _Run(connection, lease)
    return _RUNS[connection]


def _driver_would_begin(connection: Any, sql: str) -> bool:
    driver = connection.dialect.get_driver_connection(connection.connection.dbapi_connection)
    control = driver._implicit()  # noqa: SLF001 - of this package
    return control.implicit_begin(sql, in_transaction=False) is not None


def _needs_no_transaction(sql: str) -> bool:
    """Return whether a statement fails or has no effect inside a transaction."""
    if (found := pragma(sql)) is not None:
        return found.name == "foreign_keys" and found.value is not None
    return statement_verb(sql) in {"attach", "begin", "detach", "vacuum"}


@contextmanager
def _errors_of_sqlalchemy() -> Generator[None]:
    try:
        yield
    except exceptions.Error as error:
        raise exc.DBAPIError.instance(None, None, error, exceptions.Error) from error


def _keep_first_error(connection: Any, statement: Any, *_: Any) -> None:
    """Raise the error of a batch instead of that of its cleanup.

    Alembic drops the new table while it handles the error. That fails if the error has ended the
    transaction, and Alembic would report only the second failure.
    """
    handled = sys.exc_info()[1]
    if not isinstance(handled, exc.DBAPIError) or not isinstance(statement, DropTable):
        return

    table: Any = statement.element
    is_cleanup = table.name.startswith(_BATCH_PREFIX)
    if is_cleanup and (connection.invalidated or session_state(connection).broken):
        raise handled
