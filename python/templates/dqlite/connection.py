# ruff: noqa: SLF001
# pyright: reportPrivateUsage=false
"""`Connection` and `connect`."""

from __future__ import annotations

import warnings
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from copy import copy
from functools import partial
from types import EllipsisType, TracebackType
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeVar, cast

from dqlite import _native, exceptions
from dqlite._blocking.executor import BlockingExecutor, finish
from dqlite._connect_options import TLS
from dqlite._core import batch, changes, watch
from dqlite._core import transaction_retry as _transaction_retry
from dqlite._core.batch import LAST_ROWID
from dqlite._core.connection import SharedConnection
from dqlite._core.consistency import Consistency, ReadLevel
from dqlite._core.coordination.companions import Companions
from dqlite._core.coordination.lease import LeaseCore
from dqlite._core.coordination.queue import QueueCore
from dqlite._core.cursor import BatchResult
from dqlite._core.executor import PING, RUN, Allowed
from dqlite._core.finalizer import skipped_at_exit
from dqlite._core.options import (
    BYTES_MAX,
    Options,
    Secret,
    Target,
    Timeout,
    Types,
    deadline_after,
    options_among,
    seconds_left,
)
from dqlite._core.script import run_script
from dqlite._core.session.session_state import refuse_released
from dqlite._core.transaction import Mode, begin, send_unsent_begin
from dqlite._core.transaction_control import SessionMode, TransactionControl
from dqlite._core.transaction_retry import UNSET
from dqlite._sql.parameters import Params, Statement, arguments
from dqlite._sql.text import CHANGING
from dqlite._statement_batch import StatementResult
from dqlite.aio import _event_loop
from dqlite.aio._event_loop import in_thread
from dqlite.aio._executemany import perform_many
from dqlite.aio._executor import Executor
from dqlite.aio._pending import PendingResult
from dqlite.aio.changes import ChangeFeed
from dqlite.aio.cursor import Cursor, Execution, gathered
from dqlite.aio.leases import Lease
from dqlite.aio.queues import Queue
from dqlite.aio.statement import PreparedStatement
from dqlite.aio.transaction import Transaction
from dqlite.aio.watch import Watch
from dqlite.rows import RowFactory, Shape, record_row, shape_of
from templates.marks import ASYNC, async_only, sync_only, sync_positional_only

if TYPE_CHECKING:
    from dqlite import bulk
    from dqlite._core.backup.copies import BackupTarget

__all__ = ["Connection", "connect"]

T = TypeVar("T")

if ASYNC:
    _CHANGED: Final = _native.Projection("all", "tuple", "raw")


class Connection(SharedConnection[Executor if ASYNC else BlockingExecutor]):
    if ASYNC:
        """A connection to the leader of a cluster, for the tasks of one event loop or trio run.

        Statements run one after the other in the order of their calls; use a pool for parallel
        work. If the session is lost outside a transaction, the connection opens another one with
        the same PRAGMAs, and retries a read. It asks the next leader for the reply to a write, and
        retries the write only if it had no effect. If no leader can tell, the call raises
        OutcomeUnknownError.

        Parameters: ``fetch(sql, 1, 2)``, ``fetch(sql, [1, 2])`` or ``fetch(sql, {"id": 1})``.
        `timeout` limits a whole call, in seconds; None means no limit, and the default is the
        timeout of the connection. `dqlite.exceptions` lists the errors.
        """
    else:
        """A connection to the leader of a cluster; threads may share it.

        Threads run their statements one after the other. If the session is lost outside a
        transaction, the connection opens another one with the same PRAGMAs, and retries a read. It
        asks the next leader for the reply to a write, and retries the write only if it had no
        effect. If no leader can tell, the call raises OutcomeUnknownError.

        Statements commit on their own, unless a `transaction` groups them. `timeout` limits a whole
        call, in seconds; None means no limit, and the default is the timeout of the connection.
        `dqlite.exceptions` lists the errors.

        .. rubric:: Sharing a connection

        - Threads that share a connection share its transaction. ``commit()`` commits the rows of
          all of them, and does nothing if another thread was faster. It raises ``OperationalError``
          if the transaction fails or is rolled back while it waits, but a later one may not notice.
          So give each thread a connection if it must know that its rows are stored.
        - Other threads and tasks wait while a ``transaction()`` block or ``run_transaction`` runs.
          But if a transaction is already open, the block is a savepoint in it, even if another
          thread or task has begun it. The end of the block then commits nothing, and a later
          ``rollback()`` of any caller undoes the block. So use only blocks on a shared connection,
          without ``begin()`` and implicit transactions, or use a pool.

        .. rubric:: Signal handlers, finalizers and callbacks

        Signal handlers and ``__del__`` also run in the middle of a call, so that Ctrl-C works. That
        call cannot finish before the handler returns. So in the handler:

        - A statement on the same connection, or the end of its transaction, raises
          ``InterfaceError`` at once. If the handler catches it, the interrupted call and its
          ``transaction()`` block go on.
        - A fetch from the cursor that waits for rows raises ``InterfaceError`` at once, also in
          another thread or task. The cursor keeps its rows.
        - ``interrupt()`` and ``close()`` let the interrupted call fail.

        ``executemany``, ``executescript``, ``execute_batch``, ``bulk_load`` and ``run_transaction``
        each count as one call. The function of ``run_transaction`` and the ``progress`` callback of
        ``bulk_load`` can use the connection, and so can a handler that interrupts them. Neither can
        end the transaction of a load with ``atomic=True``, or release or roll back to a savepoint
        from before the callback. If the transaction ends nevertheless, as with
        ``INSERT OR ROLLBACK``, the load stops with ``OperationalError``.

        A query logger or trace callback of a synchronous connection can run statements inside a
        ``transaction()`` block, and inside the transaction of a call such as ``execute_batch``. It
        cannot end the transaction during such a call. Elsewhere its statements raise
        ``InterfaceError``.

        An exception that leaves the handler cancels the interrupted statement. A write may then
        have taken effect, and an open transaction can only be rolled back.
        """

    @async_only
    def __init__(
        self,
        core: Executor,
        *,
        row_factory: RowFactory | None = record_row,
        on_lost: Callable[[Executor], None] | None = None,
    ) -> None:
        """Made by `connect` and by the pool."""
        super().__init__(core)
        self._on_lost = on_lost
        self._submit = core.lane.submit
        self._others: dict[ReadLevel, Connection] = {}
        """The connections that `with_consistency` has made."""
        self.row_factory = row_factory

    @sync_only
    def __init__(self, checked: Options, control: TransactionControl | None = None) -> None:
        """Made by `connect`; nothing is sent."""
        super().__init__(self._executor(checked))
        self._control = TransactionControl() if control is None else control
        self._on_connect: Callable[[Any], object] | None = None
        self._others: dict[ReadLevel, Connection] = {}
        """The connections that `with_consistency` has made."""
        self._row_factory: RowFactory | None = record_row

    @sync_only
    @property
    def on_connect(self) -> Callable[[Any], object] | None:
        """The function that is called for each new session; see `connect`."""
        return self._on_connect

    @sync_only
    @on_connect.setter
    def on_connect(self, callback: Callable[[Any], object] | None) -> None:
        self._on_connect = callback
        self._core.setup.on_connect = None if callback is None else partial(self._greet, callback)

    @sync_only
    @property
    def transaction_broken(self) -> bool:
        """Whether the open transaction can only be rolled back."""
        return self._core.broken

    @property
    def closed(self) -> bool:
        """Whether the connection is closed."""
        return self.is_closed() if ASYNC else self._core.closed

    @async_only
    def is_closed(self) -> bool:
        """Return whether `close` or `terminate` was called, or the pool has the connection back."""
        return self._lent is None or self._lent.closed

    @async_only
    def is_in_transaction(self) -> bool:
        """Return whether a transaction is open, according to the server's last response."""
        return self._core.in_transaction

    @async_only
    @property
    def loop(self) -> _event_loop.Loop | None:
        """The event loop of this connection, once it has been used."""
        return None if self._lent is None else self._lent.loop

    @async_only
    @property
    def autocommit(self) -> bool:
        """Always True; connections of `dqlite.aio.dbapi` support other values.

        Other values are a NotSupportedError. Several tasks may share this connection, and an
        implicit transaction of one task would include statements of the others.
        """
        return True

    @async_only
    @autocommit.setter
    def autocommit(self, value: bool | int) -> None:
        _check_control(value)

    @sync_only
    @property
    def autocommit(self) -> bool | int:
        """Whether each statement commits on its own; see `dqlite.dbapi.connect` for other values.

        Changing it from False to True commits an open transaction.
        """
        return self._control.autocommit

    @sync_only
    @autocommit.setter
    def autocommit(self, value: bool | int) -> None:
        was_manual = self._control.manual
        if was_manual and value is True and self.in_transaction:
            self._core.check_outside_call("COMMIT")  # before the setting changes
        self._control.autocommit = value
        if was_manual and not self._control.manual:
            finish(self._core.commit())

    @async_only
    @property
    def isolation_level(self) -> str | None:
        """Always ``"IMMEDIATE"``, the default mode of `begin` and `transaction`.

        Other values are a NotSupportedError.
        """
        return "IMMEDIATE"

    @async_only
    @isolation_level.setter
    def isolation_level(self, value: str | None) -> None:
        _check_control(True, value)

    @sync_only
    @property
    def isolation_level(self) -> str | None:
        """The mode of implicit transactions, or None for no implicit transactions.

        Setting None commits an open transaction, as in ``sqlite3``.
        """
        return self._control.isolation_level

    @sync_only
    @isolation_level.setter
    def isolation_level(self, value: str | None) -> None:
        if value is None and self._control.manual and self.in_transaction:
            self._core.check_outside_call("COMMIT")  # before the setting changes
        self._control.isolation_level = value
        if value is None and self._control.manual:
            self.commit()

    @sync_only
    @property
    def session_mode(self) -> SessionMode:
        """How transactions begin under ``autocommit=False``."""
        return self._control.session_mode

    @sync_only
    @session_mode.setter
    def session_mode(self, value: SessionMode) -> None:
        self._control.session_mode = value

    @property
    def timeout(self) -> float | None:
        """The default timeout of a call in seconds; None for no limit."""
        return self._core.options.timeout

    @sync_only
    @timeout.setter
    def timeout(self, value: float | None) -> None:
        self._core.options = self._core.options._replace(timeout=value)

    @property
    def busy_timeout(self) -> float:
        """How long a statement waits for the write lock, in seconds."""
        return self._core.options.busy_timeout

    @sync_only
    @busy_timeout.setter
    def busy_timeout(self, value: float) -> None:
        self._core.set_busy_timeout(value)

    @async_only
    @property
    def server_version(self) -> tuple[int, ...]:
        """The SQLite version of the server, after a call of `get_server_version`.

        InterfaceError if this session has not asked for it yet, as a property cannot wait.
        """
        known = self._core.server_version
        if known is None:
            text = "server_version is not known in this session: await get_server_version() first"
            raise exceptions.InterfaceError(text)
        return known

    @sync_only
    @property
    def server_version(self) -> tuple[int, ...]:
        """The SQLite version of the server. Each session asks for it once."""
        return finish(self._server_version())

    @async_only
    async def get_server_version(self) -> tuple[int, ...]:
        """Return the SQLite version of the server. Each session asks for it once."""
        return await self._server_version()

    @async_only
    @property
    def row_factory(self) -> RowFactory | None:
        """The type of rows; see `dqlite.rows`. None for tuples."""
        return self._factory

    @async_only
    @row_factory.setter
    def row_factory(self, value: RowFactory | None) -> None:
        shape, types = shape_of(value), self._core.options.types
        self._factory = value
        self._made = None if shape else value
        self._all = _native.Projection("all" if shape else "result", shape or "tuple", types)
        self._first = _native.Projection("first" if shape else "result", shape or "tuple", types)
        self._cell = _native.Projection("value", types=types)
        self._result = _native.Projection("stream", shape or "tuple", types)

    @sync_only
    @property
    def row_factory(self) -> RowFactory | None:
        """The type of rows that cursors return: see `dqlite.rows`; None for tuples."""
        return self._row_factory

    @sync_only
    @row_factory.setter
    def row_factory(self, value: RowFactory | None) -> None:
        self._row_factory = value

    def with_row_factory(self, row_factory: RowFactory | None) -> Connection:
        """Set `row_factory`, and return this connection."""
        self.row_factory = row_factory
        return self

    @async_only
    async def fetch(self, sql: str, *args: Any, timeout: Timeout = ...) -> list[Any]:
        """Return all rows::

        rows = await conn.fetch("SELECT id, name FROM users WHERE age > ?", 30)
        """
        future = self._submit(self._all, sql, args, timeout)
        if future is None:
            rows = await self._core.perform(self._all, sql, args, timeout, self._implicit())
        else:
            try:
                rows = await future
            except BaseException as error:  # noqa: BLE001 - continues or raises
                rows = await self._core.recover(error, future, self._all, sql, args, timeout)
        return rows if self._made is None else list(gathered(rows, self._made))

    @sync_only
    def fetch(self, sql: str, *args: Any, timeout: Timeout = ...) -> list[_native.Record]:
        """Return all rows::

        rows = conn.fetch("SELECT id, name FROM users WHERE age > ?", 30)
        """
        core, control = self._core, self._control
        rows: list[_native.Record] = core.run(core.projections.all, sql, args, timeout, control)
        return rows

    if ASYNC:
        fetchall = execute_fetchall = fetch

    @async_only
    async def fetchrow(self, sql: str, *args: Any, timeout: Timeout = ...) -> Any:
        """Return the first row, or None if there is none."""
        row = await self._perform(self._first, sql, args, timeout)
        return row if self._made is None else next(iter(gathered(row, self._made)), None)

    @sync_only
    def fetchrow(self, sql: str, *args: Any, timeout: Timeout = ...) -> _native.Record | None:
        """Return the first row, or None if there is none."""
        core, control = self._core, self._control
        row: _native.Record | None = core.run(core.projections.first, sql, args, timeout, control)
        return row

    @async_only
    async def fetchval(self, sql: str, *args: Any, column: int = 0, timeout: Timeout = ...) -> Any:
        """Return one cell of the first row, or None if there is no row."""
        cell = self._cell
        if column:
            cell = _native.Projection("value", types=self._core.options.types, column=column)
        future = self._submit(cell, sql, args, timeout)
        if future is None:
            return await self._core.perform(cell, sql, args, timeout, self._implicit())
        try:
            return await future
        except BaseException as error:  # noqa: BLE001 - continues or raises
            return await self._core.recover(error, future, cell, sql, args, timeout)

    @sync_only
    def fetchval(self, sql: str, *args: Any, column: int = 0, timeout: Timeout = ...) -> Any:
        """Return one cell of the first row, or None if there is no row."""
        core = self._core
        return core.run(core.projections.cell(column), sql, args, timeout, self._control)

    @async_only
    async def fetchmany(
        self,
        sql: str,
        sets: Iterable[Params] | AsyncIterable[Params],
        *,
        timeout: Timeout = ...,
    ) -> list[Any]:
        """Run a statement with each set of parameters, and return all rows of its RETURNING clause.

        All sets take effect or none, as with `executemany`.
        """
        rows: Any = await perform_many(self._core, self._all, sql, sets, timeout, self._implicit())
        if isinstance(rows, int):
            self._total_changes += rows
            return []
        made: list[Any] = rows if self._made is None else list(gathered(rows, self._made))
        self._total_changes += len(made)
        return made

    @sync_only
    def fetchmany(
        self, sql: str, sets: Iterable[Params], *, timeout: Timeout = ...
    ) -> list[_native.Record]:
        """Run a statement with each set of parameters, and return all rows of its RETURNING clause.

        All sets take effect or none, as with `executemany`.
        """
        cursor = self.cursor().with_row_factory(record_row)
        return cursor.executemany(sql, sets, timeout=timeout).fetchall()

    @async_only
    def execute(self, sql: str, *args: Any, timeout: Timeout = ...) -> Execution:
        """Run one statement; ``await`` returns its `Cursor`, ``async with`` also closes it::

            cursor = await conn.execute("INSERT INTO users(name) VALUES (?)", "ann")
            print(cursor.lastrowid)

        The statement is sent when the result is awaited or entered.
        """
        return Execution(self._execute(sql, args, timeout))

    @sync_only
    def execute(
        self, sql: str, params: Params | Any = (), /, *more: Any, timeout: Timeout = ...
    ) -> Cursor:
        """Run one statement and return its `Cursor`::

            conn.execute("INSERT INTO users(name) VALUES (?)", ["ann"]).lastrowid

        Parameters are one sequence or mapping, or separate values: ``execute(sql, 1, 2)``.
        """
        return self.cursor().execute(sql, params, *more, timeout=timeout)

    @async_only
    async def execute_insert(self, sql: str, params: Params | Any = (), *more: Any) -> int | None:
        """Run an INSERT and return the row id."""
        args = arguments(params, more)
        result: _native.Result = await self._core.perform(RUN, sql, args, ..., self._implicit())
        self._count_changes(result)
        return result.lastrowid

    @async_only
    async def executemany(
        self,
        sql: str,
        sets: Iterable[Params] | AsyncIterable[Params],
        *,
        timeout: Timeout = ...,
    ) -> int:
        """Run a statement once for each set of parameters; return the number of changed rows.

        The statement is an INSERT, REPLACE, UPDATE or DELETE. Sets are taken from the iterable
        while the server works. All take effect or none: outside a transaction, this call begins
        one. An error has the number of its set in `.index`.
        """
        control = self._implicit()
        changed: Any = await perform_many(self._core, _CHANGED, sql, sets, timeout, control)
        count = changed if isinstance(changed, int) else len(changed)
        self._total_changes += count
        return count

    @sync_only
    def executemany(self, sql: str, sets: Iterable[Params], /, *, timeout: Timeout = ...) -> Cursor:
        """Run a statement once for each set of parameters; `rowcount` is the sum.

        All sets take effect or none: outside a transaction, this call begins one. An error has the
        number of its set in `.index`. `timeout` limits each statement.
        """
        return self.cursor().executemany(sql, sets, timeout=timeout)

    async def executescript(self, script: str, /, *, timeout: Timeout = ...) -> Cursor:
        """Run the statements of a script one after the other, and ignore their rows.

        An error has the number of the statement in `.index` (from 0) and its line in `.line`.
        Earlier statements stay in effect. With `LEGACY_TRANSACTION_CONTROL`, an open transaction is
        committed first. `timeout` limits each statement. Other users of a shared connection can run
        their statements in between.
        """
        await run_script(self._core, script, timeout, self._implicit(), self._count_changes)
        return self.cursor()

    @sync_positional_only("statements")
    async def execute_batch(
        self,
        statements: Iterable[Statement],
        *,
        timeout: Timeout = ...,
    ) -> list[StatementResult]:
        """Run a whole transaction in one call, and return the result of each statement::

            order, line = await conn.execute_batch([
                ("INSERT INTO orders (customer) VALUES (?)", ["ann"]),
                ("INSERT INTO lines (order_id, item) VALUES (last_insert_rowid(), ?)", ["tea"]),
            ])
            print(order.lastrowid)

        All statements take effect or none. An error has the number of the statement in `.index`,
        and its outcome is that of a single write. Our nodes get all statements at once, so that
        this takes one round trip. Inside a transaction, the statements become part of it.

        The client sends the statements one by one, with the same results, if:

        - a statement fails, contains ``OR ROLLBACK``, needs a function of the client, or is not an
          INSERT, REPLACE, UPDATE, DELETE, SELECT or VALUES;
        - no statement writes, or the returned rows exceed 1 MiB;
        - SQL and parameters together exceed 64 KiB.
        """
        results = await batch.execute_batch(self._core, statements, timeout, self._implicit())
        self._total_changes += sum(max(result.rowcount, 0) for result in results)
        return results

    @async_only
    async def bulk_load(
        self,
        table: str,
        source: bulk.AsyncSource,
        *,
        columns: Sequence[str] | None = None,
        progress: bulk.Progress | None = None,
        atomic: bool = True,
        timeout: Timeout = ...,
    ) -> int:
        """Insert many rows, and return their number; see `dqlite.Connection.bulk_load`::

            await conn.bulk_load("orders", polars_frame)

        Rows may also come from an asynchronous iterable.
        """
        from dqlite import bulk  # noqa: PLC0415 - few programs need it

        strict = self._core.options.types == "strict"

        def plan(rows: bulk.Source, before: int = 0) -> bulk.Plan:
            return bulk.Plan(table, rows, columns, strict=strict, progress=progress, before=before)

        if isinstance(source, AsyncIterable):
            return await bulk.bulk_load_awaited(self, plan, source, atomic=atomic, timeout=timeout)
        return await bulk.bulk_load_async(self, plan(source), atomic=atomic, timeout=timeout)

    @sync_only
    def bulk_load(
        self,
        table: str,
        source: bulk.Source,
        *,
        columns: Sequence[str] | None = None,
        progress: bulk.Progress | None = None,
        atomic: bool = True,
        timeout: Timeout = ...,
    ) -> int:
        """Insert many rows as fast as possible, and return their number::

            conn.bulk_load("orders", rows, columns=["id", "total"])
            conn.bulk_load("orders", polars_frame, progress=print)

        `source` is an iterable of sequences or dicts, all of the same form, or an object with
        ``__arrow_c_stream__``, such as a table of pyarrow, polars, pandas or duckdb. `columns`
        names the columns of the table in the order of the source. The default is the keys or the
        schema of the source, or else all columns.

        All rows are inserted, or none; inside an open transaction, they become part of it. The
        ``.index`` of an error is close to the failed row. Other writers wait for the whole load.
        With ``atomic=False`` they take turns with it: rows are committed every 4 to 8 MiB, and the
        ``.rows_loaded`` of an error counts those that stay.

        A source that writes through another connection would wait for the load, so read it into a
        list first. For a very large load into a tracked table, pass ``atomic=False``: the change
        feed records at most 400 MiB of one transaction, and half of the node's memory limit.

        `progress` is called after about each MiB with the number of inserted rows; an exception of
        it ends the load. It may use the connection, but cannot end the transaction of an atomic
        load. `timeout` limits each MiB, and each commit.
        """
        from dqlite import bulk  # noqa: PLC0415 - few programs need it

        self._core.check_outside_call()
        strict = self._core.options.types == "strict"
        plan = bulk.Plan(table, source, columns, strict=strict, progress=progress)
        with self._core.one_call():
            # The block of the load must be a savepoint of the implicit transaction, or it commits.
            if atomic and self._control.manual:
                begin_implicitly = partial(self._core.imply_begin, "INSERT", self._control)
                finish(self._core.exclusively(begin_implicitly, timeout))

            has_blocks = atomic or not self._control.manual
            return bulk.bulk_load(self, plan, has_blocks=has_blocks, atomic=atomic, timeout=timeout)

    @async_only
    def cursor(self, sql: str | None = None, *args: Any, prefetch: int | None = None) -> Cursor:
        """Return a cursor. A statement runs when its first row is fetched::

            async for row in conn.cursor("SELECT * FROM log WHERE id > ?", 7):
                ...

        `prefetch` is the number of rows that are read ahead (1,000).
        """
        cursor = Cursor(self, self._made)
        return cursor if sql is None else cursor._defer(sql, args, prefetch)

    @sync_only
    def cursor(self) -> Cursor:
        """Return a new cursor without a result."""
        return Cursor(self)

    def prepare(self, sql: str) -> PreparedStatement:
        """Return a statement that can be run many times; ProgrammingError if it is invalid."""
        return PreparedStatement(self, sql)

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
        first write, and ``"concurrent"`` at the commit, which fails if a result has changed by
        then. ``"read_committed"`` locks only the rows that it writes, and each statement sees the
        newest commits. With `readonly` the transaction is deferred, and a write is a
        ProgrammingError.

        Inside an open transaction, also one that another thread or task has begun, the block is a
        savepoint with the name `savepoint_name`, and its end commits nothing.
        """
        return Transaction(
            self._core if ASYNC else self,
            "deferred" if readonly else mode,
            readonly=readonly,
            savepoint_name=savepoint_name,
            force_rollback=force_rollback,
            timeout=timeout,
        )

    async def run_transaction(
        self,
        fn: Callable[..., Awaitable[T]],
        /,
        *args: Any,
        mode: Mode = "immediate",
        attempts: int = 8,
        timeout: float = 30.0,
        token: str | bytes | None = None,
        # tools/check-python-api compares the text of a default with that of the release.
        if_applied: Any = UNSET if ASYNC else _transaction_retry.UNSET,
    ) -> T:
        """Run ``await fn(connection, *args)`` in a transaction and return its result.

        `fn` may run several times, so it must have no side effects outside the database. It is
        retried after BUSY, a deadlock, a failover or a lost session, with at most `attempts`
        attempts in `timeout` seconds. In the mode ``"concurrent"``, a retry holds the write lock.

        After a failover during COMMIT, the next leader tells whether it has taken effect. That
        stays unknown after a timeout, if only the connection breaks, and with upstream nodes. The
        call then raises AmbiguousCommitError, unless it has a unique idempotency `token` (see
        `dqlite.new_token`): the transaction is then retried if necessary, and applied exactly once.
        If an earlier call has used the token, this returns `if_applied`, or raises
        AlreadyAppliedError if that is not given.

        Inside an open transaction, also one that another thread or task has begun, `fn` runs in a
        savepoint, and this call commits nothing.

        If a ``transaction()`` block or ``run_transaction`` of the same thread or task holds the
        write lock on another connection, this call raises BusyError as soon as it needs that lock.
        It still waits if the caller runs in another thread or task, and it may wait if a deferred
        or concurrent transaction takes the lock for something other than a change of rows.
        """

        async def work() -> T:
            return await fn(self, *args)

        limits = _transaction_retry.TransactionAttempts(attempts, timeout, token, if_applied)
        await send_unsent_begin(self._core, mode, timeout)
        done: T = await _transaction_retry.run_transaction(self._core, work, mode, limits)
        return done

    async def begin(self, mode: Mode = "immediate") -> None:
        """Begin a transaction that `commit` or `rollback` ends; all callers take part in it."""
        self._core.check_outside_call()
        await self._core.perform(RUN, begin(mode), ())
        self._begun = True

    async def commit(self) -> None:
        """Commit the open transaction; nothing happens without one.

        Raises AmbiguousCommitError if the response is lost, and no leader can tell the result.
        """
        self._core.check_end("COMMIT")
        if self._has_own_transaction():
            await self._core.commit()
            self._begun = False

    async def rollback(self) -> None:
        """Roll back the open transaction; nothing happens without one."""
        self._core.check_end("ROLLBACK")
        if self._has_own_transaction():
            await self._core.rollback()
            self._begun = False

    def with_consistency(
        self,
        consistency: Consistency,
        *,
        max_staleness: float | None = None,
        leader_fallback: bool = False,
    ) -> Connection:
        """Return a connection like this one with another consistency level::

            await conn.with_consistency("linearizable").fetchval("SELECT total FROM accounts")

        It has a separate session, so it is not part of this connection's transactions. It is cached
        for later calls, and closed with this connection.
        """
        self._core.check()
        level = ReadLevel(consistency, max_staleness, leader_fallback)
        if level not in self._others:
            other = self._others[level] = self._like(self._core.options.at_level(level))
            other._core.callee.table = self._core.callee.table
        return self._others[level]

    @async_only
    async def staleness(self, timeout: Timeout = ...) -> float | None:
        """Return the maximum staleness of a read; see `dqlite.Connection.staleness`.

        This uses a separate, short-lived session.
        """
        options = self._core.options
        given = options.timeout if timeout is ... else timeout
        seconds = options.config.connect_timeout if given is None else given

        def ask() -> float | None:
            session = _native.dial(options.config, seconds)
            try:
                return session.staleness(seconds)
            finally:
                session.terminate()

        return await in_thread(ask)

    @sync_only
    def staleness(self, timeout: Timeout = ...) -> float | None:
        """Return the maximum staleness of the next read, in seconds.

        The read includes all writes older than that. Returns None if the node cannot tell, because
        it has lost contact with the leader.
        """
        seconds = self._core.seconds(timeout)
        deadline = deadline_after(seconds)
        with self._core.connected(seconds, deadline) as session:
            return session.staleness(seconds_left(deadline))

    async def position(self) -> str:
        """Return a position that includes all that this connection has written or read.

        Another process can give it to `wait_for_position`. NotSupportedError on upstream servers.
        """
        return await watch.position(self._core)

    async def wait_for_position(self, position: str, *, timeout: Timeout = ...) -> None:
        """Wait until the node has reached `position`, for at most 5 seconds.

        Later reads see the commits up to there, also those of connections from
        `with_consistency`. StatementTimeoutError if the node lags, ProgrammingError if the text is
        no position. A wrong position has no other effect.
        """
        await watch.wait_for_position(self._core, position, timeout)

    def watch(self, sql: str, *args: Any) -> Watch:
        """Return a live query: its result at once, and again whenever that has changed::

            async for rows in conn.watch("SELECT name FROM users WHERE age > ?", 30):
                print(rows)

        It opens a connection of its own at the same consistency level, and outlives this one.
        """
        if ASYNC:
            factory = _native.Record if self._factory is record_row else self._factory
            return Watch(self._core, sql, args, factory)
        else:
            return Watch(self._core, sql, args, _native.Record)

    async def track_changes(self, table: str) -> None:
        """Make the leader record the changes of a table from now on, whichever client makes them.

        Nothing happens if it does so already. NotSupportedError on upstream servers. Row counts and
        ``last_insert_rowid()`` ignore the feed's own writes.
        """
        await changes.track(self._core, table, self._implicit())

    async def untrack_changes(self, table: str) -> None:
        """Stop recording the changes of a table. Those in the feed stay."""
        await changes.untrack(self._core, table, self._implicit())

    async def set_change_retention(self, size: int) -> None:
        """Set how many bytes of the newest changes the database keeps; 64 MiB by default.

        The feed can exceed that by a 64th, plus two transactions.
        """
        await changes.retain(self._core, size, self._implicit())

    async def change_cursor(self) -> str:
        """Return the end of the change feed, as this connection or its transaction sees it."""
        return await changes.cursor(self._core)

    def changes(
        self, after: str | None = None, *, follow: bool = False, accept_altered: bool = False
    ) -> ChangeFeed:
        """Return the transactions after a cursor, or all that are retained::

            async for transaction in conn.changes(after=cursor):
                for change in transaction.changes:
                    print(change.operation, change.table, change.old, change.new)
                cursor = transaction.cursor

        The loop ends when it has caught up; with `follow` it waits for more. The feed opens a
        connection of its own at the same consistency level, and outlives this one.

        It raises ChangeCursorError at a transaction that has changed too many rows to record. Pass
        `accept_altered` to get that transaction, if you read each table in its ``altered`` again.
        """
        return ChangeFeed(self._core, after, follow=follow, accept_altered=accept_altered)

    def lease(self, name: str, ttl: float = 10.0, *, timeout: float | None = None) -> Lease:
        """Return a block that waits until this caller is the only holder of a lease::

            async with conn.lease("scheduler", ttl=10) as lease:
                async with lease.transaction():
                    await conn.execute("DELETE FROM sessions WHERE expired")

        The lease is renewed in the background. If the renewals stop, a waiter takes it over after
        `ttl` seconds. A wait of more than `timeout` seconds raises StatementTimeoutError, but the
        call waits at least 1 s for the write lock.
        """
        return Lease(self, LeaseCore(self._companions(), name, ttl), timeout)

    def queue(
        self,
        name: str,
        *,
        ttl: float = 30.0,
        attempts: int = 5,
        backoff: float = 1.0,
        history: int = 1000,
        max_dead: int | None = None,
        timeout: float | None = None,
    ) -> Queue:
        """Return the job queue with this name; nothing is sent.

        The options apply to the jobs that `Queue.get` returns. A job goes to another worker after
        `ttl` seconds without a renewal. After a failed attempt it waits for `backoff` seconds,
        which double each time; after `attempts` attempts it is a dead letter. The queue keeps
        `history` completed jobs, and all dead letters unless `max_dead` limits them. An attempt
        fails after `timeout` seconds.
        """
        holder = _native.Holder.of_job(name, (ttl, backoff, timeout), (attempts, history, max_dead))
        return Queue(self, QueueCore(self._companions(), name, holder))

    async def iterdump(self, *, filter: str | None = None) -> AsyncIterator[str]:
        """Yield the database as SQL text, line by line, as ``sqlite3`` does.

        All lines come from one consistent copy. `filter` is a LIKE pattern for names.
        """
        from dqlite._core.backup import copies  # noqa: PLC0415 - it imports sqlite3

        if ASYNC:
            lines = copies.iterdump(self._files(), filter)
            while some := await in_thread(partial(copies.next_lines, lines)):
                for line in some:
                    yield line
        else:
            return copies.iterdump(self._files(), filter)

    async def backup(
        self,
        target: BackupTarget,
        *,
        pages: int = -1,
        progress: Callable[[int, int, int], object] | None = None,
        name: str = "main",
        sleep: float = 0.25,
    ) -> None:
        """Copy the database into a ``sqlite3.Connection`` or a file.

        The committed state of the leader is fetched first, then copied by Python's own ``sqlite3``;
        `pages`, `progress` ``(status, remaining, total)`` and `sleep` (seconds) are options of its
        ``backup``. A file is written under a temporary name and renamed at the end. With asyncio
        or trio, another thread uses `target` and calls `progress`.

        ProgrammingError if the database was never written to; `iterdump` and `serialize` agree.
        """
        from dqlite._core.backup import copies  # noqa: PLC0415 - it imports sqlite3

        options: Any = {"pages": pages, "progress": progress, "name": name, "sleep": sleep}
        await in_thread(partial(copies.backup, self._files(), target, **options))

    async def serialize(self, *, name: str = "main") -> bytes:
        """Return the database file, ready for ``sqlite3.Connection.deserialize``."""
        from dqlite._core.backup import copies  # noqa: PLC0415 - it imports sqlite3

        return await in_thread(partial(copies.serialize, self._files(), name))

    async def ping(self, timeout: Timeout = ...) -> bool:
        """Return whether the node of this connection is the live leader; False after `close`."""
        if self.closed:
            return False
        cell, control = self._core.projections.cell(0), self._implicit()
        try:
            return bool(await self._core.perform(cell, PING, (), timeout, control) == 1)
        except (exceptions.OperationalError, exceptions.ProtocolError):
            return False

    @async_only
    def interrupt(self) -> NoReturn:
        """Raise NotSupportedError: cancel the task to end a statement."""
        text = "interrupt() is not available with asyncio: cancel the task, or use timeout="
        raise exceptions.NotSupportedError(text)

    @sync_only
    def interrupt(self) -> None:
        """End the call that is running in another thread; nothing happens if there is none.

        This also ends calls of several statements, such as `executemany`, `executescript`,
        `bulk_load` and `run_transaction`, but not a `transaction` block. The call raises
        StatementTimeoutError with the text "interrupted", the code of SQLITE_INTERRUPT, and the
        same outcome as after a timeout. Our nodes also stop the statement; other servers finish it
        first. The connection stays usable; an open transaction can only be rolled back.
        """
        self._core.interrupt()

    async def close(self) -> None:
        """Close the session, which rolls back an open transaction. Idempotent."""
        if ASYNC:
            self.terminate()
        else:
            self._core.close()
            self._close_others()

    @sync_only
    def _close_others(self) -> None:
        """Close the connections of `with_consistency`, of leases and of queues."""
        self._close_companions()
        while self._others:
            self._others.popitem()[1].close()

    @async_only
    def terminate(self) -> None:
        """Close the session without an event loop."""
        self._close_others()
        if self._lent is None:
            return

        self._lent.close()
        if self._on_lost is not None:
            self._lent.discard(self._on_lost)  # frees the place in the pool, from any thread

    @async_only
    def _give_back(self) -> Executor | None:
        """Return the executor to the pool; any further use of this object is an InterfaceError."""
        core, self._lent = self._lent, None
        self._close_others()
        if core is not None:
            core.forget_borrower()
        self._submit = refuse_released
        return core

    async def __aenter__(self) -> Connection:
        """Return the connection itself."""
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Close the connection."""
        await self.close()

    def __repr__(self) -> str:
        """Return the database and the node."""
        if self.closed:
            return "<dqlite.aio.Connection closed>"
        return f"<dqlite.aio.Connection {self.name!r} at {self.address}>"

    @skipped_at_exit
    def __del__(self) -> None:
        """Warn if the connection was not closed."""
        core = getattr(self, "_lent", None)
        if core is None or core.closed:
            return

        if ASYNC:
            core.discard(self._on_lost)
        elif core.session is not None:
            self.close()

        if core.session is not None and not core.session.foreign:  # else a copy made by fork
            warnings.warn(
                f"{core.options.name!r} was garbage-collected open; use close() or 'async with'",
                ResourceWarning,
                source=self,
                stacklevel=1,
            )

    @sync_only
    def _open_session(self) -> None:
        """Find the leader and open the database, unless there is a session."""
        with self._core.connected(None, None):
            pass

    @sync_only
    def _perform(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        timeout: Timeout = ...,
        *,
        begins: bool = True,
    ) -> Any:
        """Run one statement and return its result in the shape of `projection`."""
        return self._core.run(projection, sql, args, timeout, self._control if begins else None)

    @sync_only
    def _run_each(
        self, sql: str, sets: Iterable[Params], shape: Shape, timeout: Timeout
    ) -> BatchResult:
        """Run one statement with each set of parameters; all take effect or none."""
        if _native.statement_verb(sql) not in CHANGING:
            text = "executemany() takes INSERT, REPLACE, UPDATE and DELETE"
            raise exceptions.ProgrammingError(text, outcome="not_sent")
        result, projection = BatchResult(), self._core.projections.shaped(shape)
        result.add(self._core.run_many(projection, sql, sets, timeout, self._control))
        self._total_changes += result.rowcount
        return result

    @sync_only
    def _allowing(self, allowed: Allowed) -> AbstractContextManager[Allowed]:
        """Return a part of a call that limits signal handlers and callbacks."""
        return self._core.allowing(allowed)

    @sync_only
    def _transaction_of_call(self, timeout: Timeout) -> Transaction:
        """Return a transaction block that is a step of a call."""
        return Transaction(
            self, "immediate", force_rollback=False, timeout=timeout, is_part_of_call=True
        )

    @sync_only
    def _check_outside_read(self, stream: _native.Stream) -> None:
        """Raise InterfaceError while this thread waits for rows of a stream."""
        if self._core.awaited is stream:
            self._core.check_outside_call()

    @sync_only
    def _last_insert_rowid(self, statement: int) -> int | None:
        """Return the last row id, if statement number `statement` was the last."""
        if self.closed or statement != self._core.statements:
            return None
        cell = self._core.projections.cell(0)
        rowid: int | None = self._perform(cell, LAST_ROWID, (), begins=False)
        return rowid

    @sync_only
    def _read_on(self, session: _native.Connection, stream: _native.Stream) -> None:
        """Wait until a stream has more rows or ends."""
        core = self._core
        with core.guard(), core.lock.turn(core.seconds(...)):
            core.read_on(session, stream)

    @sync_only
    def _stream_reader(
        self, session: _native.Connection, stream: _native.Stream
    ) -> Callable[[], None]:
        """Return `_read_on` for other threads, even if this thread is in a block."""
        if self._core.lock.is_inside():
            return lambda: self._core.read_on(session, stream)
        return partial(self._read_on, session, stream)

    @async_only
    async def _run_into(
        self, cursor: Cursor, sql: str, args: tuple[Any, ...], timeout: Timeout
    ) -> None:
        """Run one statement and pass the result to a cursor."""
        projection = cursor._projection or self._result
        answer = await self._perform(projection, sql, args, timeout)
        self._count_changes(answer)
        cursor._receive(answer, self._core.session)

    @async_only
    def _stream_of(self, shape: Shape) -> _native.Projection:
        """Return the shape of a streamed result."""
        return _native.Projection("stream", shape, self._core.options.types)

    @async_only
    async def _perform(
        self, projection: _native.Projection, sql: str, args: tuple[Any, ...], timeout: Timeout
    ) -> Any:
        future = self._submit(projection, sql, args, timeout)
        if future is None:
            return await self._core.perform(projection, sql, args, timeout, self._implicit())
        try:
            return await future
        except BaseException as error:  # noqa: BLE001 - continues or raises
            return await self._core.recover(error, future, projection, sql, args, timeout)

    @async_only
    async def _execute(self, sql: str, args: tuple[Any, ...], timeout: Timeout) -> Cursor:
        cursor = Cursor(self, self._made)
        await self._run_into(cursor, sql, args, timeout)
        return cursor

    def _like(self, checked: Options) -> Connection:
        if ASYNC:
            other = Executor(checked)
            other.setup.on_connect = self._core.setup.on_connect
            return Connection(other, row_factory=self._factory)
        else:
            other = Connection(checked, copy(self._control))
            other.row_factory, other.on_connect = self._row_factory, self.on_connect
            return other

    @sync_only
    def _implicit(self) -> TransactionControl:
        return self._control

    @sync_only
    def _executor(self, checked: Options) -> BlockingExecutor:
        """Return the executor of a new connection."""
        return BlockingExecutor(checked)

    @sync_only
    @classmethod
    async def _greet(cls, callback: Callable[[Any], object], core: BlockingExecutor) -> None:
        """Call `on_connect` with a temporary connection that uses a new session."""
        guest = cls(core.options)
        guest._lent = core
        try:
            callback(guest)
        finally:
            core.session, core.closed = None, True

    @async_only
    def _close_others(self) -> None:
        self._close_companions()
        while self._others:
            self._others.popitem()[1].terminate()

    def _any_connection(self) -> AbstractAsyncContextManager[Connection]:
        return nullcontext(self)

    def _companions(self) -> Companions:
        if self._made_companions is None:
            if self._core.closed:
                self._core.check()

            companions = Companions(Executor if ASYNC else BlockingExecutor, self._core.options)
            # `setdefault` keeps the companions of a thread that was faster.
            vars(self).setdefault("_made_companions", companions)
        return cast("Companions", self._made_companions)


@async_only
class Connecting(PendingResult[Connection]):
    """The result of `connect`: ``await`` it, or enter it with ``async with``."""

    __slots__ = ()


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
    autocommit: bool if ASYNC else bool | int = True,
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
) -> Connecting if ASYNC else Connection:
    """Find the leader, open the database, and return a `Connection`::

        conn = await dqlite.aio.connect("dqlite://h1:9001,h2:9001/app")
        async with dqlite.aio.connect(["h1:9001", "h2:9001"], database="app") as conn: ...

    `target` is a URL, ``host:port``, a list of these, a `Node` or a `Client`. Without it, `hosts`
    is used, then the environment (``DQLITE_URL``, ``DQLITE_HOSTS``), then ``localhost:9001``.

    Times are in seconds: `timeout` limits each call (default: that of the URL, or 60),
    `connect_timeout` the search for the leader (10), `busy_timeout` the wait for the write lock
    (5). `row_factory` sets the type of rows. Without `reconnect`, the connection ends with its
    first session. `on_connect` is called with a temporary connection for each new session, before
    other statements. Foreign keys are enforced, unless `foreign_keys` is off. `consistency` is
    ``"leader"``, ``"fresh"``, ``"linearizable"`` or ``"local"``; `max_staleness` and
    `leader_fallback` are options of ``"local"``.

    `autocommit` and `isolation_level` are those of `dqlite.aio.dbapi.connect`. With asyncio or trio
    they accept only their defaults here, and `on_connect` may be a coroutine function.

    Statements that are used repeatedly stay prepared, up to `statement_cache_size` per session. A
    result of more than `max_rows` rows is a DataError. A message of more than `max_frame_bytes` is
    a ProtocolError and ends the session. If another statement needs the connection, an unread
    result is buffered. Above `max_buffered_bytes`, a synchronous connection uses a temporary file,
    and the cursor of an asynchronous connection raises OperationalError.

    Raises NoLeaderError if there is no leader, and ProgrammingError for an invalid argument.
    """
    if ASYNC:
        _check_control(autocommit, isolation_level)
    checked = options_among(locals(), hosts if target is None else target)

    if ASYNC:
        return Connecting(_connect(checked, row_factory, on_connect))
    else:
        connection = Connection(checked, TransactionControl(autocommit, isolation_level))
        connection.row_factory, connection.on_connect = row_factory, on_connect
        connection._open_session()
        return connection


@async_only
async def _connect(
    checked: Options,
    row_factory: RowFactory | None,
    on_connect: Callable[[Connection], object] | None,
) -> Connection:
    core = Executor(checked)
    if on_connect is not None:
        core.setup.on_connect = partial(call_with_connection, on_connect, row_factory)
    await core.open()
    return Connection(core, row_factory=row_factory)


@async_only
async def call_with_connection(
    callback: Callable[[Connection], object], row_factory: RowFactory | None, core: Executor
) -> None:
    """Call a function or coroutine function with a temporary connection that uses `core`."""
    connection = Connection(core, row_factory=row_factory)
    try:
        result = callback(connection)
        if isinstance(result, Awaitable):
            await cast("Awaitable[Any]", result)
    finally:
        connection._give_back()


@async_only
def _check_control(autocommit: bool | int, isolation_level: str | None = "IMMEDIATE") -> None:
    """Raise NotSupportedError for implicit transactions."""
    if autocommit is True and isolation_level == "IMMEDIATE":
        return
    name = "isolation_level" if autocommit is True else "autocommit"
    text = f"{name} is for dqlite.aio.dbapi.connect(); here begin(), or transaction()"
    raise exceptions.NotSupportedError(text, outcome="not_sent")
