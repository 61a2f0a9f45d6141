"""`Connection` and `connect` for asyncio and trio."""

from __future__ import annotations

import warnings
from collections.abc import (
    AsyncIterable,
    Awaitable,
    Callable,
    Iterable,
    Sequence,
)
from functools import partial
from types import EllipsisType, TracebackType
from typing import TYPE_CHECKING, Any, Final, cast

from dqlite import _native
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
from dqlite._core.consistency import Consistency
from dqlite._core.script import run_script
from dqlite._core.session_state import refuse_released
from dqlite._sql.parameters import Params
from dqlite.aio import _event_loop
from dqlite.aio._connection_base import check_control
from dqlite.aio._connection_calls import ConnectionCalls
from dqlite.aio._executemany import perform_many
from dqlite.aio._executor import Executor
from dqlite.aio._pending import PendingResult
from dqlite.aio.cursor import Cursor, Execution, gathered
from dqlite.rows import RowFactory, Shape, record_row, shape_of

if TYPE_CHECKING:
    from dqlite import bulk

_CHANGED: Final = _native.Projection("all", "tuple", "raw")


class Connection(ConnectionCalls):
    """A connection to the leader of a cluster, for the tasks of one event loop or trio run.

    Statements run one after the other in the order of their calls; use a pool for parallel work. If
    the session is lost outside a transaction, the next call opens another one and retries a read. A
    write that may have taken effect is never retried; it raises OutcomeUnknownError.

    Parameters: ``fetch(sql, 1, 2)``, ``fetch(sql, [1, 2])`` or ``fetch(sql, {"id": 1})``. `timeout`
    limits a whole call, in seconds; None means no limit, and the default is the timeout of the
    connection. `dqlite.exceptions` lists the errors.
    """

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
        self._others = {}
        self.row_factory = row_factory

    @property
    def row_factory(self) -> RowFactory | None:
        """The type of rows; see `dqlite.rows`. None for tuples."""
        return self._factory

    @row_factory.setter
    def row_factory(self, value: RowFactory | None) -> None:
        shape, types = shape_of(value), self._core.options.types
        self._factory = value
        self._made = None if shape else value
        self._all = _native.Projection("all" if shape else "result", shape or "tuple", types)
        self._first = _native.Projection("first" if shape else "result", shape or "tuple", types)
        self._cell = _native.Projection("value", types=types)
        self._result = _native.Projection("stream", shape or "tuple", types)

    def with_row_factory(self, row_factory: RowFactory | None) -> Connection:
        """Set the type of rows, and return this connection."""
        self.row_factory = row_factory
        return self

    async def fetch(self, sql: str, *args: Any, timeout: Timeout = ...) -> list[Any]:
        """Return all rows::

        rows = await conn.fetch("SELECT id, name FROM users WHERE age > ?", 30)
        """
        future = self._submit(self._all, sql, args, timeout)
        if future is None:
            rows = await self._core.perform(self._all, sql, args, timeout)
        else:
            try:
                rows = await future
            except BaseException as error:  # noqa: BLE001 - continues or raises
                rows = await self._core.recover(error, future, self._all, sql, args, timeout)
        return rows if self._made is None else list(gathered(rows, self._made))

    fetchall = execute_fetchall = fetch

    async def fetchrow(self, sql: str, *args: Any, timeout: Timeout = ...) -> Any:
        """Return the first row, or None if there is none."""
        row = await self._perform(self._first, sql, args, timeout)
        return row if self._made is None else next(iter(gathered(row, self._made)), None)

    async def fetchval(self, sql: str, *args: Any, column: int = 0, timeout: Timeout = ...) -> Any:
        """Return one cell of the first row, or None if there is no row."""
        cell = self._cell
        if column:
            cell = _native.Projection("value", types=self._core.options.types, column=column)
        future = self._submit(cell, sql, args, timeout)
        if future is None:
            return await self._core.perform(cell, sql, args, timeout)
        try:
            return await future
        except BaseException as error:  # noqa: BLE001 - continues or raises
            return await self._core.recover(error, future, cell, sql, args, timeout)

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
        rows: Any = await perform_many(self._core, self._all, sql, sets, timeout)
        if isinstance(rows, int):
            self._total_changes += rows
            return []
        made: list[Any] = rows if self._made is None else list(gathered(rows, self._made))
        self._total_changes += len(made)
        return made

    async def _perform(
        self, projection: _native.Projection, sql: str, args: tuple[Any, ...], timeout: Timeout
    ) -> Any:
        future = self._submit(projection, sql, args, timeout)
        if future is None:
            return await self._core.perform(projection, sql, args, timeout)
        try:
            return await future
        except BaseException as error:  # noqa: BLE001 - continues or raises
            return await self._core.recover(error, future, projection, sql, args, timeout)

    def execute(self, sql: str, *args: Any, timeout: Timeout = ...) -> Execution:
        """Run one statement; ``await`` returns its `Cursor`, ``async with`` also closes it::

            cursor = await conn.execute("INSERT INTO users(name) VALUES (?)", "ann")
            print(cursor.lastrowid)

        The statement is sent when the result is awaited or entered.
        """
        return Execution(self._execute(sql, args, timeout))

    async def _execute(self, sql: str, args: tuple[Any, ...], timeout: Timeout) -> Cursor:
        cursor = Cursor(self, self._made)
        await self.run_into(cursor, sql, args, timeout)
        return cursor

    async def run_into(
        self, cursor: Cursor, sql: str, args: tuple[Any, ...], timeout: Timeout
    ) -> None:
        """Run one statement and pass the result to a cursor. For cursors."""
        projection = cursor.projection or self._result
        answer = await self._perform(projection, sql, args, timeout)
        self.count_changes(answer)
        cursor.receive(answer, self._core.session)

    def stream_of(self, shape: Shape) -> _native.Projection:
        """Return the shape of a streamed result. For cursors."""
        return _native.Projection("stream", shape, self._core.options.types)

    def cursor(self, sql: str | None = None, *args: Any, prefetch: int | None = None) -> Cursor:
        """Return a cursor. A statement runs when its first row is fetched::

            async for row in conn.cursor("SELECT * FROM log WHERE id > ?", 7):
                ...

        `prefetch` is the number of rows that are read ahead (1,000).
        """
        cursor = Cursor(self, self._made)
        return cursor if sql is None else cursor.defer(sql, args, prefetch)

    @property
    def loop(self) -> _event_loop.Loop | None:
        """The event loop of this connection, once it has been used."""
        return None if self._lent is None else self._lent.loop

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
        changed: Any = await perform_many(self._core, _CHANGED, sql, sets, timeout)
        count = changed if isinstance(changed, int) else len(changed)
        self._total_changes += count
        return count

    async def executescript(self, script: str, /, *, timeout: Timeout = ...) -> Cursor:
        """Run the statements of a script; see `dqlite.Connection.executescript`."""
        await run_script(self._core, script, timeout, None, self.count_changes)
        return self.cursor()

    def _like(self, checked: Options) -> Connection:
        other = Executor(checked)
        other.on_connect = self._core.on_connect
        return Connection(other, row_factory=self._factory)

    def _close_others(self) -> None:
        self._close_companions()
        while self._others:
            self._others.popitem()[1].terminate()

    async def bulk_load(
        self,
        table: str,
        source: bulk.AsyncSource,
        *,
        columns: Sequence[str] | None = None,
        progress: bulk.Progress | None = None,
        atomic: bool = False,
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

    async def close(self) -> None:
        """Close the session, which rolls back an open transaction. Idempotent."""
        self.terminate()

    def terminate(self) -> None:
        """Close the session without an event loop."""
        self._close_others()
        if self._lent is not None:
            self._lent.close()

    def give_back(self) -> Executor | None:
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
        """Close it."""
        await self.close()

    def __repr__(self) -> str:
        """Return the database and the node."""
        if self.is_closed():
            return "<dqlite.aio.Connection closed>"
        return f"<dqlite.aio.Connection {self.name!r} at {self.address}>"

    def __del__(self) -> None:
        """Warn if the connection was not closed."""
        core = getattr(self, "_lent", None)
        if core is None or core.closed:
            return
        core.discard(self._on_lost)
        if core.session is not None and not core.session.foreign:  # else a copy made by fork
            warnings.warn(
                f"{core.options.name!r} was garbage-collected open; use close() or 'async with'",
                ResourceWarning,
                source=self,
                stacklevel=1,
            )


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
    autocommit: bool = True,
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
) -> Connecting:
    """Find the leader, open the database, and return a `Connection`::

        conn = await dqlite.aio.connect("dqlite://h1:9001,h2:9001/app")
        async with dqlite.aio.connect(["h1:9001", "h2:9001"], database="app") as conn: ...

    `target` is a URL, ``host:port``, a list of these, a `Node` or a `Client`. Without it, `hosts`
    is used, then the environment (``DQLITE_URL``, ``DQLITE_HOSTS``), then ``localhost:9001``.

    Times are in seconds: `timeout` limits each call (default: that of the URL, or 60),
    `connect_timeout` the search for the leader (10), `busy_timeout` the wait for the write lock
    (5). `autocommit` and `isolation_level` accept only their defaults; `dqlite.aio.dbapi.connect`
    supports others. `row_factory` sets the type of rows. Without `reconnect`, the connection ends
    with its first session. `on_connect` is a function or coroutine function; it is called with a
    temporary connection for each new session, before other statements. Foreign keys are enforced,
    unless `foreign_keys` is off. `consistency` is the
    consistency level: ``"leader"``, ``"linearizable"`` or ``"local"``; `max_staleness` and
    `leader_fallback` are options of the last one.

    Statements that are used repeatedly stay prepared, up to `statement_cache_size` per session. A
    result of more than `max_rows` rows is a DataError. A message of more than `max_frame_bytes` is
    a ProtocolError and ends the session. If another statement needs the connection, an unread
    result is buffered; more than `max_buffered_bytes` are an OperationalError.

    Raises NoLeaderError if there is no leader, and ProgrammingError for an invalid argument.
    """
    check_control(autocommit, isolation_level)
    checked = options_among(locals(), hosts if target is None else target)
    return Connecting(_connect(checked, row_factory, on_connect))


async def _connect(
    checked: Options,
    row_factory: RowFactory | None,
    on_connect: Callable[[Connection], object] | None,
) -> Connection:
    core = Executor(checked)
    if on_connect is not None:
        core.on_connect = partial(call_with_connection, on_connect, row_factory)
    await core.open()
    return Connection(core, row_factory=row_factory)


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
        connection.give_back()
