"""`Connection` and `connect`: the synchronous API."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterable, Sequence
from copy import copy
from types import EllipsisType, TracebackType
from typing import TYPE_CHECKING, Any, TypeVar

from dqlite import _native, exceptions
from dqlite._blocking.connection_base import ConnectionBase
from dqlite._blocking.executor import finish
from dqlite._connect_options import (
    BYTES_MAX,
    TLS,
    Options,
    Secret,
    Target,
    Timeout,
    Types,
    deadline_after,
    options,
)
from dqlite._core import transaction_retry as _transaction_retry
from dqlite._core.batch import LAST_ROWID, execute_batch
from dqlite._core.consistency import Consistency, ReadLevel
from dqlite._core.cursor import BatchResult
from dqlite._core.executor import RUN
from dqlite._core.transaction_control import SessionMode, TransactionControl
from dqlite._sql import scripts
from dqlite._sql.parameters import Params
from dqlite._sql.text import CHANGING
from dqlite._statement_batch import Statement, StatementResult
from dqlite.cursor import Cursor
from dqlite.rows import RowFactory, Shape, record_row
from dqlite.statement import PreparedStatement
from dqlite.transaction import Mode, Transaction, begin

if TYPE_CHECKING:
    from dqlite import bulk

T = TypeVar("T")


class Connection(ConnectionBase):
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
        self._begun = False
        self._others: dict[ReadLevel, Connection] = {}
        """The connections that `with_consistency` has made."""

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
        if was_manual and not self._control.manual and self.in_transaction:
            self._end("COMMIT")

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

    def execute_batch(
        self, statements: Iterable[Statement], /, *, timeout: Timeout = ...
    ) -> list[StatementResult]:
        """Run a whole transaction in one call, and return the result of each statement::

            order, line = conn.execute_batch([
                ("INSERT INTO orders (customer) VALUES (?)", ["ann"]),
                ("INSERT INTO lines (order_id, item) VALUES (last_insert_rowid(), ?)", ["tea"]),
            ])
            print(order.lastrowid)

        All statements take effect or none. An error has the number of the statement in `.index`,
        and its outcome is that of a single write. Our nodes get all statements at once, so that
        this takes one round trip. Inside a transaction, the statements become part of it.
        """
        core = self._core
        with self.one_call(deadline_after(core.seconds(timeout))):
            results = finish(execute_batch(core, statements, timeout, self._control))
        self._total_changes += sum(max(result.rowcount, 0) for result in results)
        return results

    def executescript(self, script: str, /, *, timeout: Timeout = ...) -> Cursor:
        """Run the statements of a script one after the other, and ignore their rows.

        An error has the number of the statement in `.index` (from 0) and its line in `.line`.
        Earlier statements stay in effect. With `LEGACY_TRANSACTION_CONTROL`, an open transaction is
        committed first. `timeout` limits each statement.
        """
        split, is_legacy = scripts.statements(script), self._control.is_legacy
        with self.one_call():
            if is_legacy:
                self.commit()
            for index, (line, sql) in enumerate(split):
                with scripts.placed(index, line, sql):
                    # As in sqlite3, a script has its own BEGIN.
                    self.run_line(sql, timeout, begins=not is_legacy)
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

    def prepare(self, sql: str) -> PreparedStatement:
        """Return a statement that can be run many times; ProgrammingError if it is invalid."""
        return PreparedStatement(self, sql)

    def with_row_factory(self, row_factory: RowFactory | None) -> Connection:
        """Set the type of rows that cursors return, and return this connection."""
        self.row_factory = row_factory
        return self

    def with_consistency(
        self,
        consistency: Consistency,
        *,
        max_staleness: float | None = None,
        leader_fallback: bool = False,
    ) -> Connection:
        """Return a connection like this one with another consistency level::

            conn.with_consistency("linearizable").fetchval("SELECT total FROM accounts")

        It has a separate session, so it is not part of this connection's transactions. It is cached
        for later calls, and closed with this connection.
        """
        self._core.check()
        level = ReadLevel(consistency, max_staleness, leader_fallback)
        if level not in self._others:
            self._others[level] = self._like(self._core.options.at_level(level))
        return self._others[level]

    def _like(self, checked: Options) -> Connection:
        """Return a connection without a session that differs only in its options."""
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

    def transaction(
        self,
        mode: Mode = "immediate",
        *,
        readonly: bool = False,
        savepoint_name: str | None = None,
        force_rollback: bool = False,
        timeout: Timeout = ...,
    ) -> Transaction:
        """Return a block that commits at its end, and rolls back after an exception.

        `mode` is that of BEGIN: ``"immediate"`` takes the write lock at once, ``"deferred"`` at the
        first write. Inside another block this is a savepoint with the name `savepoint_name`. With
        `readonly` the transaction is deferred, and a write is a ProgrammingError.
        """
        return Transaction(
            self,
            "deferred" if readonly else mode,
            readonly=readonly,
            savepoint_name=savepoint_name,
            force_rollback=force_rollback,
            timeout=timeout,
        )

    def run_transaction(
        self,
        fn: Callable[..., T],
        /,
        *args: Any,
        mode: Mode = "immediate",
        attempts: int = 8,
        timeout: float = 30.0,
        token: str | bytes | None = None,
        if_applied: Any = _transaction_retry.UNSET,
    ) -> T:
        """Run ``fn(connection, *args)`` in a transaction and return its result.

        `fn` may run several times, so it must have no side effects outside the database. It is
        retried after BUSY, a failover or a lost session, with at most `attempts` attempts in
        `timeout` seconds.

        If the response to COMMIT is lost, the call raises AmbiguousCommitError. To avoid this, pass
        a unique idempotency `token` (see `dqlite.new_token`): the transaction is then retried if
        necessary, and applied exactly once. If an earlier call has used the token, this returns
        `if_applied`, or raises AlreadyAppliedError if that is not given.
        """

        async def work() -> T:
            return fn(self, *args)

        limits = _transaction_retry.TransactionAttempts(attempts, timeout, token, if_applied)
        done: T = finish(_transaction_retry.run_transaction(self._core, work, mode, limits))
        return done

    def begin(self, mode: Mode = "immediate") -> None:
        """Begin a transaction that `commit` or `rollback` ends."""
        self._end(begin(mode))
        self._begun = True

    def commit(self) -> None:
        """Commit the open transaction; nothing happens without one.

        Raises AmbiguousCommitError if the response is lost.
        """
        if self._has_own_transaction():
            self._end("COMMIT")
            self._begun = False

    def rollback(self) -> None:
        """Roll back the open transaction; nothing happens without one."""
        if self._has_own_transaction():
            finish(self._core.rollback())
            self._begun = False

    def ping(self, timeout: Timeout = ...) -> bool:
        """Return whether the node of this connection is the live leader; False after `close`."""
        return not self.closed and finish(self._ping(timeout, self._control))

    def close(self) -> None:
        """Close the session, which rolls back an open transaction. Idempotent."""
        self._core.closed = True
        if self._core.session is not None:
            self._core.session.terminate()
        self.close_others()

    def close_others(self) -> None:
        """Close the connections that `with_consistency` has made."""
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

    # For transactions, cursors, nodes and subclasses.

    def _has_own_transaction(self) -> bool:
        """Return whether a transaction is open that `commit` and `rollback` end."""
        return self.in_transaction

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

    def _end(self, sql: str) -> None:
        """Run a statement that begins or ends a transaction."""
        self.perform(RUN, sql, ())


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
    connection = Connection(
        options(
            hosts if target is None else target,
            database=database,
            timeout=timeout,
            tls=tls,
            secret=secret,
            connect_timeout=connect_timeout,
            busy_timeout=busy_timeout,
            types=types,
            reconnect=reconnect,
            name=name,
            statement_cache_size=statement_cache_size,
            max_rows=max_rows,
            max_frame_bytes=max_frame_bytes,
            max_buffered_bytes=max_buffered_bytes,
            foreign_keys=foreign_keys,
            consistency=consistency,
            max_staleness=max_staleness,
            leader_fallback=leader_fallback,
        ),
        TransactionControl(autocommit, isolation_level),
    )
    connection.row_factory = row_factory
    connection.on_connect = on_connect
    connection.open()
    return connection
