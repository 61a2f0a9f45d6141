"""The connection of a migration: its lease and transactions, its timeout, and its first error."""

from __future__ import annotations

import sys
import weakref
from collections.abc import Coroutine, Generator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any, Final, TypeVar

from sqlalchemy import event, exc
from sqlalchemy.schema import DropTable

from dqlite import exceptions
from dqlite._blocking.executor import finish
from dqlite._core.coordination.migration_lease import (
    ON_LEADER,
    MigrationLease,
    Wait,
    say_on_stderr,
    wait_for_write_lock,
)
from dqlite._core.delayed_commit import DelayedCommit, cannot_notice
from dqlite._core.enclosing import current_caller
from dqlite._core.executor import Executor
from dqlite._core.session.session_state import confirming
from dqlite._core.transaction_control import TransactionControl, is_transactional_write
from dqlite.sqlalchemy import _private
from dqlite.sqlalchemy._connection import control_of, session_state
from dqlite.sqlalchemy._transactions import begins_at_write

T = TypeVar("T")

_MIGRATING: Final = "dqlite_migrating"
_ENDING_RUN: Final = "dqlite_ending_run"

_NO_GUARD: Final = nullcontext()

_RUNS: Final[weakref.WeakKeyDictionary[Any, _Run]] = weakref.WeakKeyDictionary()
"""Each ``Connection`` that has the lease."""

_DELAYING_RUNS: Final[dict[Executor, _Run]] = {}
"""The runs that have a `DelayedCommit`. A rollback tells the dialect no ``Connection``."""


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
        _end_run(record.info)


@contextmanager
def running_alone(connection: Any) -> Generator[None]:
    """Wait for other runs of migrations, and keep them out until the block and its commit end."""
    with errors_of_sqlalchemy():
        run = _start_run(connection)
    if run is None:
        yield
        return

    try:
        yield
        with errors_of_sqlalchemy():
            run.succeed()
    except BaseException:
        run.fail()
        raise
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
    if not _RUNS:
        return

    try:
        info = pooled.info
    except NotImplementedError:
        return  # SQLAlchemy's stand-in during the first connect of an engine
    _end_run(info)


def _end_run(info: dict[Any, Any]) -> None:
    if (run := info.pop(_ENDING_RUN, None)) is not None:
        run.end()


def has_lease(connection: Any) -> bool:
    """Return whether a ``Connection`` is that of a run of migrations."""
    return bool(_RUNS) and connection in _RUNS


def guarding(context: Any, sql: str) -> AbstractContextManager[None]:
    """Return the block in which the dialect executes a statement."""
    if context is None or not has_lease(context.root_connection):
        return _NO_GUARD

    connection = context.root_connection
    return _RUNS[connection].guarding(connection, sql, may_delay=cannot_notice(sql))


def delay_commit(connection: Any) -> None:
    """Tell a run that its revision takes the open transaction for committed."""
    if has_lease(connection):
        _RUNS[connection].delay_commit(session_state(connection))


def commit_delayed(connection: Any) -> None:
    """Commit what a run has delayed, before the dialect asks whether a transaction is open."""
    if has_lease(connection):
        _RUNS[connection].commit_delayed()


def check_nothing_lost(connection: Any) -> None:
    """Raise if an error that a revision has caught has undone its DDL."""
    if has_lease(connection):
        _RUNS[connection].check_nothing_lost()


def run_unnoticed(connection: Any, work: Coroutine[Any, Any, T]) -> T:
    """Run the dialect's own statements on the leader. They commit nothing that a run delays."""
    passing = _RUNS[connection].passing() if has_lease(connection) else _NO_GUARD
    with passing, confirming(session_state(connection), ON_LEADER):
        result: T = waiting_function(connection)(work)
    return result


def is_caller_migrating() -> bool:
    """Return whether a run waits for this thread or task, which so must not wait for its lease."""
    thread, task = current_caller()
    return any(run.caller in {(thread, task), (thread, None)} for run in list(_RUNS.values()))


def waiting_function(connection: Any) -> Wait:
    """Return the function that runs a coroutine of this ``Connection``'s executor."""
    return _private.await_ if connection.dialect.is_async else finish


def roll_back_after_ddl(dialect: Any, pooled: Any) -> bool:
    """Roll back what follows the delayed DDL of a revision. Return False if there is no such DDL.

    The driver would commit the DDL. But Alembic also rolls back if the revision has failed, and
    only the end of the run tells whether it has.
    """
    if not _RUNS:
        return False

    core = dialect.get_driver_connection(pooled.dbapi_connection)._core  # noqa: SLF001 - ours
    run = _DELAYING_RUNS.get(core)
    return run is not None and run.roll_back_after_ddl()


class _Run:
    """A run of migrations that has the lease.

    Its first write begins a transaction, so that a revision commits together with its version. If
    the driver would have committed that write at once, the transaction is a `DelayedCommit`.
    """

    def __init__(self, connection: Any, lease: MigrationLease, wait: Wait) -> None:
        self._connection = weakref.ref(connection)
        self._lease = lease
        self._wait = wait
        self._delayed: DelayedCommit | None = None
        """The last one, which may have ended."""
        self._has_returned = False
        """Whether Alembic has returned, and only the transaction of its caller is left."""
        self.caller = current_caller()

    def passing(self) -> AbstractContextManager[None]:
        return _NO_GUARD if self._delayed is None else self._delayed.passing()

    @contextmanager
    def guarding(self, connection: Any, sql: str, *, may_delay: bool) -> Generator[None]:
        self.check_nothing_lost()
        if not may_delay and self._delayed is not None:
            self._wait(self._delayed.commit_before(sql))

        core = session_state(connection)
        if self._delayed is not None and self._delayed.state == "delayed":
            block = self._continuing_delay(self._delayed, _control(connection), sql)
        elif core.in_transaction or not is_transactional_write(sql):
            block = self._lease.guarding(core, sql, is_autocommit=False)
        else:
            block = self._first_write(connection, sql, may_delay=may_delay)
        with block:
            yield

    def delay_commit(self, core: Executor) -> None:
        self._forget_delayed()
        self._delayed = DelayedCommit(core, self._wait)
        _DELAYING_RUNS[core] = self

    def commit_delayed(self) -> None:
        if self._delayed is not None:
            self._wait(self._delayed.commit())

    def roll_back_after_ddl(self) -> bool:
        delayed = self._delayed
        if self._has_returned or delayed is None:
            return False
        if delayed.state not in {"delayed", "in_savepoint"}:
            return False

        try:
            self._wait(delayed.undo_savepoint())
        except exceptions.Error:
            delayed.forget()  # so the driver rolls back everything, and the run fails
            return False
        return True

    def succeed(self) -> None:
        self._has_returned = True
        self.check_nothing_lost()
        self.commit_delayed()

    def fail(self) -> None:
        self._has_returned = True
        if self._delayed is not None:
            with suppress(exceptions.Error):  # the first error says more
                self._wait(self._delayed.discard())
        self._forget_delayed()

    def end(self) -> None:
        self._forget_delayed()
        if (connection := self._connection()) is not None:
            del _RUNS[connection]
        self._lease.release()

    @contextmanager
    def _first_write(self, connection: Any, sql: str, *, may_delay: bool) -> Generator[None]:
        """Run a write outside a transaction. The guard begins one in place of the driver."""
        core, control = session_state(connection), _control(connection)
        driver_begins = control.implicit_begin(sql, in_transaction=False) is not None
        is_delayed = may_delay and not driver_begins and begins_at_write(control)

        with self._lease.guarding(core, sql, is_autocommit=not (driver_begins or is_delayed)):
            if driver_begins:
                core.fate.note_implicit_begin(control, sql)
            try:
                yield
            except Exception as error:
                if is_delayed or (driver_begins and control.withdraws_begin(error)):
                    with suppress(exceptions.Error):  # the first error says more
                        self._wait(core.rollback())
                raise

        if is_delayed:
            self.delay_commit(core)

    @contextmanager
    def _continuing_delay(
        self, delayed: DelayedCommit, control: TransactionControl, sql: str
    ) -> Generator[None]:
        """Run a statement after delayed ones, whose transaction has passed the guard."""
        if control.implicit_begin(sql, in_transaction=False) is not None:
            self._wait(delayed.begin_savepoint())
            delayed.core.fate.note_implicit_begin(control, sql)

        try:
            with delayed.passing():
                yield
        except exceptions.Error as error:
            if control.withdraws_begin(error):
                self._wait(delayed.undo_savepoint())
            raise

    def check_nothing_lost(self) -> None:
        """Keep a revision that has caught an error from recording its version without its DDL."""
        if self._delayed is not None and self._delayed.state == "lost":
            text = (
                "an earlier error has ended the transaction that had the DDL of this revision, so "
                "the run cannot go on. Do not catch that error, and run the migrations again"
            )
            raise exceptions.OperationalError(text, outcome="not_sent", retry="no")

    def _forget_delayed(self) -> None:
        if self._delayed is not None:
            self._delayed.forget()
            _DELAYING_RUNS.pop(self._delayed.core, None)
            self._delayed = None


def _start_run(connection: Any) -> _Run | None:
    """Wait until the connection may migrate. Return None if it does so without a new lease."""
    core = session_state(connection)
    wait = waiting_function(connection)

    if has_lease(connection) or connection.connection.dbapi_connection.session_mode == "read_only":
        return None
    if core.in_transaction:
        wait(wait_for_write_lock(core, say_on_stderr))
        return None

    lease = MigrationLease(core, wait)
    if not lease.acquire(say_on_stderr):
        return None
    _RUNS[connection] = _Run(connection, lease, wait)
    return _RUNS[connection]


def _control(connection: Any) -> TransactionControl:
    """Return the rules by which the driver of a ``Connection`` begins transactions."""
    control = control_of(connection.connection.dbapi_connection)
    assert control is not None  # noqa: S101 - an invariant
    return control


@contextmanager
def errors_of_sqlalchemy() -> Generator[None]:
    """Wrap the errors of a block that calls the driver outside a statement of SQLAlchemy."""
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
    has_ended = connection.invalidated or session_state(connection).broken
    if has_ended and _private.is_table_of_batch(table.name):
        raise handled
