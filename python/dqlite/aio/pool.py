# Generated from python/templates/dqlite/pool.py by tools/generate-python. Do not edit.
# ruff: noqa: SLF001
# pyright: reportPrivateUsage=false
"""`Pool`: connections that stay open and are shared."""

from __future__ import annotations

import warnings
from collections.abc import (
    AsyncGenerator,
    AsyncIterable,
    Awaitable,
    Callable,
    Generator,
    Iterable,
)
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from time import monotonic
from types import EllipsisType, TracebackType
from typing import Any, Final, TypeVar, cast

from dqlite import _native
from dqlite._connect_options import TLS
from dqlite._core import enclosing
from dqlite._core.consistency import Consistency, ReadLevel
from dqlite._core.coordination.companions import Companions
from dqlite._core.coordination.lease import LeaseCore
from dqlite._core.coordination.queue import QueueCore
from dqlite._core.finalizer import skipped_at_exit
from dqlite._core.options import Options, Secret, Target, Timeout, Types, options_among
from dqlite._core.pool import SharedPool
from dqlite._core.pool_state import MIN_TIMEOUT_S, PoolLimits, shorter
from dqlite._core.transaction import Mode
from dqlite._core.transaction_retry import UNSET
from dqlite._sql.parameters import Params, Statement
from dqlite._statement_batch import StatementResult
from dqlite.aio._executor import Executor
from dqlite.aio._executor_pool import ExecutorPool
from dqlite.aio._pool_hooks import Hook, PoolHooks
from dqlite.aio.changes import ChangeFeed
from dqlite.aio.connection import Connection
from dqlite.aio.cursor import Cursor, gathered
from dqlite.aio.leases import Lease
from dqlite.aio.queues import Queue
from dqlite.aio.watch import Watch
from dqlite.rows import RowFactory, record_row, shape_of

__all__ = ["Pool", "create_pool"]

T = TypeVar("T")

CHECK_TIMEOUT_S: Final = 2.0


class Pool(SharedPool[ExecutorPool]):
    """Up to `max_size` connections; each is used by one task at a time::

        pool = await dqlite.create_pool("dqlite://h1:9001,h2:9001/app", max_size=20)
        async with pool.acquire() as conn, conn.transaction():
            await conn.execute("INSERT INTO log(text) VALUES (?)", "hello")
        print(await pool.fetchval("SELECT count(*) FROM log"))
        await pool.close()

    Waiting tasks are served in the order of their calls. After a leader change, idle sessions
    with the old leader are closed, and replaced when they are needed.

    ``close()`` waits for all borrowed connections, because a task may have passed its
    connection on. So return yours first, best with ``async with pool.acquire()``, or give
    ``close`` a timeout.
    """

    def __init__(
        self,
        lender: ExecutorPool,
        acquire_timeout: float | None,
        row_factory: RowFactory | None = record_row,
    ) -> None:
        """Made by `create_pool`; opened by ``await`` or ``async with``."""
        super().__init__(lender, acquire_timeout)
        self._others: dict[ReadLevel, Pool] = {}
        """The pools that `with_consistency` has made."""
        self._row_factory = row_factory
        shape, types = shape_of(row_factory), lender.options.types
        self._made = None if shape else row_factory
        self._all = _native.Projection("all" if shape else "result", shape or "tuple", types)
        self._first = _native.Projection("first" if shape else "result", shape or "tuple", types)
        self._cell = _native.Projection("value", types=types)
        self._result = _native.Projection("result", shape or "tuple", types)

    def acquire(self, *, timeout: Timeout = ...) -> Acquisition:
        """Borrow a connection: ``async with pool.acquire() as conn``, or ``await`` and `release`.

        Raises PoolTimeoutError if none is free within `timeout` seconds (default: the pool's).
        """
        seconds = self._acquire_timeout if timeout is ... else timeout
        return Acquisition(self._lender, seconds, self._row_factory)

    connection = acquire

    async def release(self, connection: Connection) -> None:
        """Return a borrowed connection; an open transaction in it is rolled back."""
        core = connection._give_back()
        if core is not None:
            self._lender.take_back(core)

    async def fetch(self, sql: str, *args: Any, timeout: Timeout = ...) -> list[Any]:
        """Call `Connection.fetch` on a connection of the pool."""
        rows = await self._lender.run((self._all, sql, args, timeout), self._acquire_timeout)
        return rows if self._made is None else list(gathered(rows, self._made))

    async def fetchrow(self, sql: str, *args: Any, timeout: Timeout = ...) -> Any:
        """Call `Connection.fetchrow` on a connection of the pool."""
        row = await self._lender.run((self._first, sql, args, timeout), self._acquire_timeout)
        return row if self._made is None else next(iter(gathered(row, self._made)), None)

    async def fetchval(self, sql: str, *args: Any, column: int = 0, timeout: Timeout = ...) -> Any:
        """Call `Connection.fetchval` on a connection of the pool."""
        types = self._lender.options.types
        cell = _native.Projection("value", types=types, column=column) if column else self._cell
        return await self._lender.run((cell, sql, args, timeout), self._acquire_timeout)

    async def fetchmany(
        self,
        sql: str,
        sets: Iterable[Params] | AsyncIterable[Params],
        *,
        timeout: Timeout = ...,
    ) -> list[Any]:
        """Call `Connection.fetchmany` on a connection of the pool."""
        async with self.acquire() as connection:
            return await connection.fetchmany(sql, sets, timeout=timeout)

    async def execute(self, sql: str, *args: Any, timeout: Timeout = ...) -> Cursor:
        """Call `Connection.execute` on a connection of the pool; the cursor has all rows.

        It gives no Arrow data, and raises NotSupportedError; use a connection from `acquire`.
        ``bulk_load`` takes the cursor all the same.
        """
        request = (self._result, sql, args, timeout)
        return gathered(await self._lender.run(request, self._acquire_timeout), self._made)

    async def executemany(
        self,
        sql: str,
        sets: Iterable[Params] | AsyncIterable[Params],
        *,
        timeout: Timeout = ...,
    ) -> int:
        """Call `Connection.executemany` on a connection of the pool."""
        async with self.acquire() as connection:
            return await connection.executemany(sql, sets, timeout=timeout)

    async def execute_batch(
        self,
        statements: Iterable[Statement],
        *,
        timeout: Timeout = ...,
    ) -> list[StatementResult]:
        """Call `Connection.execute_batch` on a connection of the pool."""
        async with self.acquire() as connection:
            return await connection.execute_batch(statements, timeout=timeout)

    @asynccontextmanager
    async def transaction(
        self, mode: Mode = "immediate", *, timeout: Timeout = ...
    ) -> AsyncGenerator[Connection]:
        """Borrow a connection for one transaction::

        async with pool.transaction() as conn:
            await conn.execute("DELETE FROM log")
        """
        async with self.acquire() as connection, connection.transaction(mode, timeout=timeout):
            yield connection

    async def run_transaction(
        self,
        fn: Callable[..., Awaitable[T]],
        /,
        *args: Any,
        mode: Mode = "immediate",
        attempts: int = 8,
        timeout: float = 30.0,
        token: str | bytes | None = None,
        if_applied: Any = UNSET,
    ) -> T:
        """Call `Connection.run_transaction` on a connection of the pool.

        `timeout` includes the wait for the connection.
        """
        enclosing.check_pool(self._lender, mode)

        started = monotonic()
        async with self.acquire(timeout=shorter(timeout, self._acquire_timeout)) as connection:
            timeout = max(timeout - (monotonic() - started), MIN_TIMEOUT_S)
            return await connection.run_transaction(
                fn,
                *args,
                mode=mode,
                attempts=attempts,
                timeout=timeout,
                token=token,
                if_applied=if_applied,
            )

    def with_consistency(
        self,
        consistency: Consistency,
        *,
        max_staleness: float | None = None,
        leader_fallback: bool = False,
    ) -> Pool:
        """Return a pool like this one with another consistency level::

            await pool.with_consistency("linearizable").fetchval("SELECT total FROM accounts")

        It opens up to `max_size` separate connections on demand. It is cached for later calls, and
        closed with this pool.
        """
        lender = self._lender
        lender.check_open()
        level = ReadLevel(consistency, max_staleness, leader_fallback)
        if level not in self._others:
            other = self._like(lender.options.at_level(level), lender.limits._replace(min_size=0))
            self._others.setdefault(level, other)  # another thread may have been faster
        return self._others[level]

    async def position(self) -> str:
        """Call `Connection.position`, for all connections of the pool."""
        async with self.acquire() as connection:
            return await connection.position()

    async def wait_for_position(self, position: str, *, timeout: Timeout = ...) -> None:
        """Call `Connection.wait_for_position`, for all connections of the pool."""
        async with self.acquire() as connection:
            await connection.wait_for_position(position, timeout=timeout)

    def watch(self, sql: str, *args: Any) -> Watch:
        """Call `Connection.watch`. Its connection gets `init`, but is not one of the pool."""
        self._lender.check_open()
        return self._unpooled().watch(sql, *args)

    async def track_changes(self, table: str) -> None:
        """Call `Connection.track_changes` on a connection of the pool."""
        async with self.acquire() as connection:
            await connection.track_changes(table)

    async def untrack_changes(self, table: str) -> None:
        """Call `Connection.untrack_changes` on a connection of the pool."""
        async with self.acquire() as connection:
            await connection.untrack_changes(table)

    async def set_change_retention(self, size: int) -> None:
        """Call `Connection.set_change_retention` on a connection of the pool."""
        async with self.acquire() as connection:
            await connection.set_change_retention(size)

    async def change_cursor(self) -> str:
        """Call `Connection.change_cursor` on a connection of the pool."""
        async with self.acquire() as connection:
            return await connection.change_cursor()

    def changes(
        self, after: str | None = None, *, follow: bool = False, accept_altered: bool = False
    ) -> ChangeFeed:
        """Call `Connection.changes`. Its connection gets `init`, but is not one of the pool."""
        self._lender.check_open()
        return self._unpooled().changes(after, follow=follow, accept_altered=accept_altered)

    def lease(self, name: str, ttl: float = 10.0, *, timeout: float | None = None) -> Lease:
        """Return a lease that borrows connections of the pool; see `Connection.lease`."""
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
        """Return a job queue that borrows connections of the pool; see `Connection.queue`."""
        holder = _native.Holder.of_job(name, (ttl, backoff, timeout), (attempts, history, max_dead))
        return Queue(self, QueueCore(self._companions(), name, holder))

    async def expire_connections(self) -> None:
        """Replace all sessions: idle ones at their next use, borrowed ones at their return."""
        self._lender.expire()

    def resize(self, min_size: int, max_size: int | None = None) -> None:
        """Change the sizes; missing connections are opened soon, surplus ones closed when idle."""
        self._lender.resize(min_size, max_size)

    async def wait(self, timeout: float = 30.0) -> None:
        """Wait until `min_size` connections are open; PoolTimeoutError after `timeout` seconds."""
        await self._lender.fill(timeout)

    @staticmethod
    async def check_ping(connection: Connection) -> None:
        """Raise ConnectionFailedError unless the node of a connection answers::

        pool = await dqlite.create_pool(url, check=dqlite.Pool.check_ping)
        """
        await connection.fetchval("SELECT 1", timeout=CHECK_TIMEOUT_S)

    def is_closed(self) -> bool:
        """Whether `close` or `terminate` was called."""
        return self._lender.closed

    async def close(self, timeout: float | None = None) -> None:
        """Refuse further use, wait for borrowed connections, close everything; idempotent.

        After `timeout` seconds, connections that are still borrowed are closed as well. Without a
        timeout, a `ConnectionPool` does not wait for those that the calling thread has borrowed or
        used last. They stay usable, and are closed at their return.
        """
        for other in list(self._others.values()):
            await other.close(timeout)
        await self._lender.close(timeout)
        self._close_companions()

    def terminate(self) -> None:
        """Close everything at once, including borrowed connections."""
        for other in list(self._others.values()):
            other.terminate()
        self._lender.terminate()
        self._close_companions()

    def __await__(self) -> Generator[Any, Any, Pool]:
        """Open `min_size` connections in parallel, and return the pool."""
        return self._open().__await__()

    async def __aenter__(self) -> Pool:
        """Return the pool, which is then open."""
        return await self._open()

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Close the pool."""
        await self.close()

    @skipped_at_exit
    def __del__(self) -> None:
        """Warn if the pool was not closed."""
        lender = getattr(self, "_lender", None)
        if lender is not None and not lender.closed and lender.size:
            lender.discard()
            warnings.warn(
                "a dqlite pool was garbage-collected open; use close() or 'async with'",
                ResourceWarning,
                source=self,
                stacklevel=1,
            )

    async def _open(self) -> Pool:
        await self._lender.open()
        return self

    def _unpooled(self) -> Connection:
        core, hooks = Executor(self._lender.options), self._lender.hooks
        core.setup.on_connect = None if hooks is None else hooks.call_init
        return Connection(core, row_factory=self._row_factory)

    def _like(self, checked: Options, limits: PoolLimits) -> Pool:
        lender = ExecutorPool(checked, limits, self._lender.hooks)
        return Pool(lender, self._acquire_timeout, self._row_factory)

    def _any_connection(self) -> AbstractAsyncContextManager[Connection]:
        return self.acquire()

    def _companions(self) -> Companions:
        if self._made_companions is None:
            self._lender.check_open()

            companions = Companions(Executor, self._lender.options)
            # `setdefault` keeps the companions of a thread that was faster.
            vars(self).setdefault("_made_companions", companions)
        return cast("Companions", self._made_companions)


class Acquisition:
    """The result of `Pool.acquire`: ``await`` it, or enter it with ``async with``."""

    __slots__ = ("_connection", "_lender", "_row_factory", "_timeout")

    def __init__(
        self, lender: ExecutorPool, timeout: float | None, row_factory: RowFactory | None
    ) -> None:
        """Made by `Pool.acquire`."""
        self._row_factory = row_factory
        self._lender = lender
        self._timeout = timeout
        self._connection: Connection | None = None

    async def _acquire(self) -> Connection:
        core = await self._lender.acquire(self._timeout)
        return Connection(core, row_factory=self._row_factory, on_lost=self._lender.forget)

    def __await__(self) -> Generator[Any, Any, Connection]:
        """Borrow the connection; return it with `Pool.release`."""
        return self._acquire().__await__()

    async def __aenter__(self) -> Connection:
        """Borrow the connection until the end of the block."""
        self._connection = await self._acquire()
        return self._connection

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Return the connection."""
        connection, self._connection = self._connection, None
        core = None if connection is None else connection._give_back()
        if core is not None:
            self._lender.take_back(core)


def create_pool(
    target: Target | None = None,
    /,
    *,
    min_size: int = 1,
    max_size: int = 10,
    acquire_timeout: float | None = 30.0,
    max_waiting: int = 0,
    max_idle: float = 300.0,
    max_lifetime: float = 3600.0,
    check: Hook | None = None,
    setup: Hook | None = None,
    init: Hook | None = None,
    reset: Hook | None = None,
    database: str | None = None,
    timeout: Timeout = ...,
    tls: TLS | bool | None = None,
    secret: Secret | None = None,
    connect_timeout: float | EllipsisType = ...,
    busy_timeout: float = 5.0,
    row_factory: RowFactory | None = record_row,
    types: Types = "auto",
    reconnect: bool = True,
    name: str | None = None,
    foreign_keys: bool = True,
    consistency: Consistency | EllipsisType = ...,
    max_staleness: float | None = None,
    leader_fallback: bool = False,
) -> Pool:
    """Return a `Pool`; ``await`` it or enter it with ``async with`` to open it.

    The pool keeps `min_size` connections open and grows up to `max_size`. If all are in use, a
    caller waits for up to `acquire_timeout` seconds; `max_waiting` limits the number of waiting
    callers (0: no limit). Connections above `min_size` are closed after `max_idle` seconds without
    use. Sessions are renewed after `max_lifetime` seconds.

    Callbacks are functions or coroutine functions: `init` receives each connection that has a new
    session, `check` and then `setup` each connection that is borrowed, and `reset` each connection
    that is returned, after an open transaction was rolled back. If `check` raises an Error, the
    connection gets a new session; `Pool.check_ping` is such a function. The other options are those
    of `dqlite.aio.connect`.
    """
    limits = PoolLimits(min_size, max_size, max_waiting, max_idle, max_lifetime).checked()
    checked = options_among(locals(), target)
    hooked = any(hook is not None for hook in (init, check, setup, reset))
    hooks = PoolHooks(init, check, setup, reset, row_factory) if hooked else None
    return Pool(ExecutorPool(checked, limits, hooks), acquire_timeout, row_factory)
