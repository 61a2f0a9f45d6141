"""`Connection` and `connect`: the synchronous API."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterable, Sequence
from copy import copy
from types import EllipsisType, TracebackType
from typing import TYPE_CHECKING, Any, TypeVar

from dqlite import _native, exceptions
from dqlite._blocking.connection_calls import ConnectionCalls
from dqlite._blocking.executor import finish
from dqlite._connect_options import (
    BYTES_MAX,
    TLS,
    Options,
    Secret,
    Target,
    Timeout,
    Types,
    options_among,
)
from dqlite._core.batch import LAST_ROWID
from dqlite._core.consistency import Consistency
from dqlite._core.cursor import BatchResult
from dqlite._core.executor import RUN
from dqlite._core.script import run_script
from dqlite._core.transaction_control import SessionMode, TransactionControl
from dqlite._sql.parameters import Params
from dqlite._sql.text import CHANGING
from dqlite.cursor import Cursor
from dqlite.rows import RowFactory, Shape, record_row

if TYPE_CHECKING:
    from dqlite import bulk

T = TypeVar("T")


class Connection(ConnectionCalls):
    """A connection to the leader of a cluster; threads may share it.

    Threads run their statements one after the other. If the session is lost outside a transaction,
    the next call opens another one and retries a read. A write that may have taken effect is never
    retried; it raises OutcomeUnknownError.

    Statements commit on their own, unless a `transaction` groups them. `timeout` limits a whole
    call, in seconds; None means no limit, and the default is the timeout of the connection.
    `dqlite.exceptions` lists the errors.
    """

    def __init__(self, checked: Options, control: TransactionControl | None = None) -> None:
        """Made by `connect`."""
        super().__init__(checked, control)
        self._row_factory: RowFactory | None = record_row
        self._others = {}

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
    def row_factory(self) -> RowFactory | None:
        """The type of rows that cursors return: see `dqlite.rows`; None for tuples."""
        return self._row_factory

    @row_factory.setter
    def row_factory(self, value: RowFactory | None) -> None:
        self._row_factory = value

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

    def executescript(self, script: str, /, *, timeout: Timeout = ...) -> Cursor:
        """Run the statements of a script one after the other, and ignore their rows.

        An error has the number of the statement in `.index` (from 0) and its line in `.line`.
        Earlier statements stay in effect. With `LEGACY_TRANSACTION_CONTROL`, an open transaction is
        committed first. `timeout` limits each statement.
        """
        finish(run_script(self._core, script, timeout, self._control, self.count_changes))
        return self.cursor()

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

    def with_row_factory(self, row_factory: RowFactory | None) -> Connection:
        """Set the type of rows that cursors return, and return this connection."""
        self.row_factory = row_factory
        return self

    def _like(self, checked: Options) -> Connection:
        other = Connection(checked, copy(self._control))
        other.row_factory, other.on_connect = self._row_factory, self.on_connect
        return other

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
        with self.one_call():
            return bulk.bulk_load(self, plan, commits=commits, atomic=atomic, timeout=timeout)

    def cursor(self) -> Cursor:
        """Return a new cursor without a result."""
        return Cursor(self)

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

    def __enter__(self) -> Connection:
        """Return the connection itself."""
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Close it."""
        self.close()

    def __repr__(self) -> str:
        """Return the database and the node."""
        if self.closed:
            return "<dqlite.Connection closed>"
        return f"<dqlite.Connection {self.name!r} at {self.address}>"

    def __del__(self) -> None:
        """Warn if the connection was not closed."""
        state = getattr(self, "_lent", None)
        if state is None or state.closed or state.session is None:
            return
        self.close()
        if state.session.foreign:  # a copy made by fork: the parent closes it
            return
        warnings.warn(
            f"{state.options.name!r} was garbage-collected open; use close() or 'with'",
            ResourceWarning,
            source=self,
            stacklevel=1,
        )

    # For cursors.

    def run(
        self, sql: str, params: tuple[Any, ...], shape: Shape, timeout: Timeout
    ) -> tuple[_native.Result | _native.Stream | None, _native.Connection | None]:
        """Run one statement; return the result and its session. For cursors."""
        core = self._core
        projection = core.projections.streamed(shape)
        answer = core.run(projection, sql, params, timeout, self._control)
        self.count_changes(answer)
        return answer, core.session

    def last_insert_rowid(self, statement: int) -> int | None:
        """Return the last row id, if statement number `statement` was the last. For cursors."""
        if self.closed or statement != self.statements:
            return None
        cell = self._core.projections.cell(0)
        rowid: int | None = self.perform(cell, LAST_ROWID, (), begins=False)
        return rowid

    def run_line(self, sql: str, timeout: Timeout, *, begins: bool) -> None:
        """Run one statement and ignore its rows. For scripts."""
        self.count_changes(self.perform(RUN, sql, (), timeout, begins=begins))

    def run_each(
        self, sql: str, sets: Iterable[Params], shape: Shape, timeout: Timeout
    ) -> BatchResult:
        """Run one statement with each set of parameters; all take effect or none. For cursors."""
        if _native.statement_verb(sql) not in CHANGING:
            text = "executemany() takes INSERT, REPLACE, UPDATE and DELETE"
            raise exceptions.ProgrammingError(text, outcome="not_sent")
        result = BatchResult()
        result.add(self.perform_many(self._core.projections.shaped(shape), sql, sets, timeout))
        self._total_changes += result.rowcount
        return result


def connect(
    target: Target | None = None,
    /,
    *,
    hosts: Sequence[str] | None = None,
    database: str | None = None,
    timeout: Timeout = ...,
    tls: TLS | bool | None = None,
    secret: Secret | None = None,
    connect_timeout: float | EllipsisType = ...,
    busy_timeout: float = 5.0,
    autocommit: bool | int = True,
    isolation_level: str | None = "IMMEDIATE",
    row_factory: RowFactory | None = record_row,
    types: Types = "auto",
    reconnect: bool = True,
    on_connect: Callable[[Connection], object] | None = None,
    name: str | None = None,
    statement_cache_size: int = 128,
    max_rows: int | None = None,
    max_frame_bytes: int = BYTES_MAX,
    max_buffered_bytes: int = BYTES_MAX,
    foreign_keys: bool = True,
    consistency: Consistency | EllipsisType = ...,
    max_staleness: float | None = None,
    leader_fallback: bool = False,
) -> Connection:
    """Find the leader, open the database, and return a `Connection`::

        conn = dqlite.connect("dqlite://h1:9001,h2:9001/app")
        with dqlite.connect(["h1:9001", "h2:9001"], database="app") as conn: ...

    `target` is a URL, ``host:port``, a list of these, a `Node` or a `Client`. Without it, `hosts`
    is used, then the environment (``DQLITE_URL``, ``DQLITE_HOSTS``), then ``localhost:9001``.

    Times are in seconds: `timeout` limits each call (default: that of the URL, or 60),
    `connect_timeout` the search for the leader (10), `busy_timeout` the wait for the write lock
    (5). `autocommit` and `isolation_level` are those of `dqlite.dbapi.connect`. `row_factory` sets
    the type of rows. Without `reconnect`, the connection ends with its first session. `on_connect`
    is called with a temporary connection for each new session, before other statements. Foreign
    keys are enforced, unless `foreign_keys` is off. `consistency` is the
    consistency level: ``"leader"``, ``"linearizable"`` or ``"local"``; `max_staleness` and
    `leader_fallback` are options of the last one.

    Statements that are used repeatedly stay prepared, up to `statement_cache_size` per session. A
    result of more than `max_rows` rows is a DataError. A message of more than `max_frame_bytes` is
    a ProtocolError and ends the session. If another statement needs the connection, an unread
    result is buffered; more than `max_buffered_bytes` are an OperationalError.

    Raises NoLeaderError if there is no leader, and ProgrammingError for an invalid argument.
    """
    checked = options_among(locals(), hosts if target is None else target)
    connection = Connection(checked, TransactionControl(autocommit, isolation_level))
    connection.row_factory = row_factory
    connection.on_connect = on_connect
    connection.open()
    return connection
