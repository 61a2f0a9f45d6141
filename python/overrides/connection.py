"""What `dqlite.connection` has in place of `dqlite.aio.connection`; see tools/generate-python."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterable, Sequence
from copy import copy
from functools import partial
from typing import Any

from dqlite import _compat, _native, exceptions
from dqlite._blocking.executor import BlockingExecutor, finish
from dqlite._connect_options import (
    Options,
    Timeout,
    deadline_after,
    seconds_left,
)
from dqlite._core.batch import LAST_ROWID
from dqlite._core.cursor import BatchResult
from dqlite._core.transaction_control import SessionMode, TransactionControl
from dqlite._sql.parameters import Params
from dqlite._sql.text import CHANGING
from dqlite.cursor import Cursor
from dqlite.rows import RowFactory, Shape, record_row


class Connection:
    """A connection to the leader of a cluster; threads may share it.

    Threads run their statements one after the other. If the session is lost outside a transaction,
    the next call opens another one and retries a read. A write that may have taken effect is never
    retried; it raises OutcomeUnknownError.

    Statements commit on their own, unless a `transaction` groups them. `timeout` limits a whole
    call, in seconds; None means no limit, and the default is the timeout of the connection.
    `dqlite.exceptions` lists the errors.
    """

    def __init__(self, checked: Options, control: TransactionControl | None = None) -> None:
        """Made by `connect`; nothing is sent."""
        super().__init__(self._executor(checked))
        self._control = TransactionControl() if control is None else control
        self._on_connect: Callable[[Any], object] | None = None
        self._others: dict[ReadLevel, Connection] = {}
        """The connections that `with_consistency` has made."""
        self._row_factory: RowFactory | None = record_row

    @property
    def on_connect(self) -> Callable[[Any], object] | None:
        """The function that is called for each new session; see `connect`."""
        return self._on_connect

    @on_connect.setter
    def on_connect(self, callback: Callable[[Any], object] | None) -> None:
        self._on_connect = callback
        self._core.on_connect = None if callback is None else partial(self._greet, callback)

    @property
    def statements(self) -> int:
        """The number of statements so far. For cursors."""
        return self._core.statements

    @property
    def readonly(self) -> int:
        """The number of read-only blocks around the running code. Private."""
        return self._core.readonly

    @property
    def transaction_broken(self) -> bool:
        """Whether the open transaction can only be rolled back."""
        return self._core.broken

    @property
    def autocommit(self) -> bool | int:
        """Whether each statement commits on its own; see `dqlite.dbapi.connect` for other values.

        Changing it from False to True commits an open transaction.
        """
        return self._control.autocommit

    @autocommit.setter
    def autocommit(self, value: bool | int) -> None:
        was_manual = self._control.manual
        self._control.autocommit = value
        if was_manual and not self._control.manual:
            finish(self._core.commit())

    @property
    def isolation_level(self) -> str | None:
        """The mode of implicit transactions, or None for no implicit transactions.

        Setting None commits an open transaction, as in ``sqlite3``.
        """
        return self._control.isolation_level

    @isolation_level.setter
    def isolation_level(self, value: str | None) -> None:
        self._control.isolation_level = value
        if value is None and self._control.manual:
            self.commit()

    @property
    def session_mode(self) -> SessionMode:
        """How transactions begin under ``autocommit=False``."""
        return self._control.session_mode

    @session_mode.setter
    def session_mode(self, value: SessionMode) -> None:
        self._control.session_mode = value

    @property
    def timeout(self) -> float | None:
        """The default timeout of a call in seconds; None for no limit."""
        return self._core.options.timeout

    @timeout.setter
    def timeout(self, value: float | None) -> None:
        self._core.options = self._core.options._replace(timeout=value)

    @property
    def busy_timeout(self) -> float:
        """How long a statement waits for the write lock, in seconds."""
        return self._core.options.busy_timeout

    @busy_timeout.setter
    def busy_timeout(self, value: float) -> None:
        self._core.set_busy_timeout(value)

    @property
    def server_version(self) -> tuple[int, ...]:
        """The SQLite version of the server. Each session asks for it once."""
        return finish(self._server_version())

    @property
    def row_factory(self) -> RowFactory | None:
        """The type of rows that cursors return: see `dqlite.rows`; None for tuples."""
        return self._row_factory

    @row_factory.setter
    def row_factory(self, value: RowFactory | None) -> None:
        self._row_factory = value

    def fetch(self, sql: str, *args: Any, timeout: Timeout = ...) -> list[_native.Record]:
        """Return all rows::

        rows = conn.fetch("SELECT id, name FROM users WHERE age > ?", 30)
        """
        rows: list[_native.Record] = self.perform(self._core.projections.all, sql, args, timeout)
        return rows

    def fetchrow(self, sql: str, *args: Any, timeout: Timeout = ...) -> _native.Record | None:
        """Return the first row, or None if there is none."""
        row: _native.Record | None = self.perform(self._core.projections.first, sql, args, timeout)
        return row

    def fetchval(self, sql: str, *args: Any, column: int = 0, timeout: Timeout = ...) -> Any:
        """Return one cell of the first row, or None if there is no row."""
        return self.perform(self._core.projections.cell(column), sql, args, timeout)

    def fetchmany(
        self, sql: str, sets: Iterable[Params], *, timeout: Timeout = ...
    ) -> list[_native.Record]:
        """Run a statement with each set of parameters, and return all rows of its RETURNING clause.

        All sets take effect or none, as with `executemany`.
        """
        cursor = self.cursor().with_row_factory(record_row)
        return cursor.executemany(sql, sets, timeout=timeout).fetchall()

    def execute(
        self, sql: str, params: Params | Any = (), /, *more: Any, timeout: Timeout = ...
    ) -> Cursor:
        """Run one statement and return its `Cursor`::

            conn.execute("INSERT INTO users(name) VALUES (?)", ["ann"]).lastrowid

        Parameters are one sequence or mapping, or separate values: ``execute(sql, 1, 2)``.
        """
        return self.cursor().execute(sql, params, *more, timeout=timeout)

    def executemany(self, sql: str, sets: Iterable[Params], /, *, timeout: Timeout = ...) -> Cursor:
        """Run a statement once for each set of parameters; `rowcount` is the sum.

        All sets take effect or none: outside a transaction, this call begins one. An error has the
        number of its set in `.index`. `timeout` limits each statement.
        """
        return self.cursor().executemany(sql, sets, timeout=timeout)

    def bulk_load(
        self,
        table: str,
        source: bulk.Source,
        *,
        columns: Sequence[str] | None = None,
        progress: bulk.Progress | None = None,
        atomic: bool = False,
        timeout: Timeout = ...,
    ) -> int:
        """Insert many rows as fast as possible, and return their number::

            conn.bulk_load("orders", rows, columns=["id", "total"])
            conn.bulk_load("orders", polars_frame, progress=print)

        `source` is an iterable of sequences or dicts, all of the same form, or an object with
        ``__arrow_c_stream__``, such as a table of pyarrow, polars, pandas or duckdb. `columns`
        names the columns of the table in the order of the source. The default is the keys or the
        schema of the source, or else all columns.

        Rows are committed in transactions of 4 to 8 MiB, as much larger ones take longer than an
        election timeout. After an error, earlier transactions stay: ``.rows_loaded`` is the number
        of committed rows, and ``.index`` is close to the failed row. With `atomic` there is one
        transaction; inside an open transaction, the rows become part of it. `progress` is called
        after about each MiB with the number of inserted rows; an exception of it ends the load.
        `timeout` limits each MiB.
        """
        from dqlite import bulk  # noqa: PLC0415 - few programs need it

        strict = self._core.options.types == "strict"
        plan = bulk.Plan(table, source, columns, strict=strict, progress=progress)
        commits = not self._control.manual
        with self._core.one_call():
            return bulk.bulk_load(self, plan, commits=commits, atomic=atomic, timeout=timeout)

    def cursor(self) -> Cursor:
        """Return a new cursor without a result."""
        return Cursor(self)

    def staleness(self, timeout: Timeout = ...) -> float | None:
        """Return the maximum staleness of the next read, in seconds.

        The read includes all writes older than that. Returns None if the node cannot tell, because
        it has lost contact with the leader.
        """
        seconds = self._core.seconds(timeout)
        deadline = deadline_after(seconds)
        with self._core.connected(seconds, deadline) as session:
            return session.staleness(seconds_left(deadline))

    def interrupt(self) -> None:
        """End the call that is running in another thread; nothing happens if there is none.

        This also ends calls of several statements, such as `executemany`, `executescript`,
        `bulk_load` and `run_transaction`, but not a `transaction` block. The call raises
        StatementTimeoutError with the text "interrupted", the code of SQLITE_INTERRUPT, and the
        same outcome as after a timeout. Our nodes also stop the statement; other servers finish it
        first. The connection stays usable; an open transaction can only be rolled back.
        """
        self._core.interrupt()

    def close(self) -> None:
        """Close the session, which rolls back an open transaction. Idempotent."""
        self._core.closed = True
        if self._core.session is not None:
            self._core.session.terminate()
        self.close_others()

    def close_others(self) -> None:
        """Close the connections of `with_consistency`, of leases and of queues."""
        self._close_companions()
        while self._others:
            self._others.popitem()[1].close()

    def __del__(self) -> None:
        """Warn if the connection was not closed."""
        state = getattr(self, "_lent", None)
        if state is None or state.closed or state.session is None:
            return
        self.close()
        if state.session.foreign:  # a copy made by fork: the parent closes the session
            return
        warnings.warn(
            f"{state.options.name!r} was garbage-collected open; use close() or 'with'",
            ResourceWarning,
            source=self,
            stacklevel=1,
        )

    def open(self) -> None:
        """Find the leader and open the database, unless there is a session. Private."""
        with self._core.connected(None, None):
            pass

    def perform(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        timeout: Timeout = ...,
        *,
        begins: bool = True,
    ) -> Any:
        """Run one statement and return its result in the shape of `projection`. Private."""
        return self._core.run(projection, sql, args, timeout, self._control if begins else None)

    def run(
        self, sql: str, params: tuple[Any, ...], shape: Shape, timeout: Timeout
    ) -> tuple[_native.Result | _native.Stream | None, _native.Connection | None]:
        """Run one statement; return the result and its session. For cursors."""
        core = self._core
        projection = core.projections.streamed(shape)
        answer = core.run(projection, sql, params, timeout, self._control)
        self.count_changes(answer)
        return answer, core.session

    def run_each(
        self, sql: str, sets: Iterable[Params], shape: Shape, timeout: Timeout
    ) -> BatchResult:
        """Run one statement with each set of parameters; all take effect or none. For cursors."""
        if _native.statement_verb(sql) not in CHANGING:
            text = "executemany() takes INSERT, REPLACE, UPDATE and DELETE"
            raise exceptions.ProgrammingError(text, outcome="not_sent")
        result, projection = BatchResult(), self._core.projections.shaped(shape)
        result.add(self._core.run_many(projection, sql, sets, timeout, self._control))
        self._total_changes += result.rowcount
        return result

    def last_insert_rowid(self, statement: int) -> int | None:
        """Return the last row id, if statement number `statement` was the last. For cursors."""
        if self.closed or statement != self.statements:
            return None
        cell = self._core.projections.cell(0)
        rowid: int | None = self.perform(cell, LAST_ROWID, (), begins=False)
        return rowid

    def read_on(self, session: _native.Connection, stream: _native.Stream) -> None:
        """Wait until a stream has more rows or ends. For cursors."""
        core = self._core
        with core.lock.turn(core.seconds(...)):
            core.read_on(session, stream)

    def reader(self, session: _native.Connection, stream: _native.Stream) -> Callable[[], None]:
        """Return `read_on` for other threads, also if this thread is in a block. For cursors."""
        if self._core.lock.is_inside():
            return lambda: self._core.read_on(session, stream)
        return partial(self.read_on, session, stream)

    break_transaction = _compat.break_transaction
    dump_files = _compat.dump_files
    dump_to = _compat.dump_to
    enter_block = _compat.enter_block
    leave_block = _compat.leave_block
    one_call = _compat.one_call
    pause = _compat.pause
    perform_many = _compat.perform_many
    run_line = _compat.run_line

    def _like(self, checked: Options) -> Connection:
        other = Connection(checked, copy(self._control))
        other.row_factory, other.on_connect = self._row_factory, self.on_connect
        return other

    def _implicit(self) -> TransactionControl:
        return self._control

    def _executor(self, checked: Options) -> BlockingExecutor:
        """Return the executor of a new connection."""
        return BlockingExecutor(checked)

    @classmethod
    async def _greet(cls, callback: Callable[[Any], object], core: BlockingExecutor) -> None:
        """Call `on_connect` with a temporary connection that uses a new session."""
        guest = cls(core.options)
        guest._lent = core
        try:
            callback(guest)
        finally:
            core.session, core.closed = None, True


def _connect(
    checked: Options,
    autocommit: bool | int,
    isolation_level: str | None,
    row_factory: RowFactory | None,
    on_connect: Callable[[Connection], object] | None,
) -> Connection:
    connection = Connection(checked, TransactionControl(autocommit, isolation_level))
    connection.row_factory, connection.on_connect = row_factory, on_connect
    connection.open()
    return connection
