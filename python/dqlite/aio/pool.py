"""`Pool` and `create_pool`: connections that stay open and are shared by tasks."""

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
from contextlib import asynccontextmanager
from time import monotonic
from types import EllipsisType, TracebackType
from typing import Any, Final

from dqlite import _native
from dqlite._connect_options import TLS, Options, Secret, Target, Timeout, Types, options
from dqlite._core.consistency import Consistency, ReadLevel
from dqlite._core.pool_state import MIN_TIMEOUT_S, PoolLimits, shorter
from dqlite._core.transaction_retry import UNSET
from dqlite._sql.parameters import Params
from dqlite._statement_batch import Statement, StatementResult
from dqlite.aio._executor_pool import ExecutorPool
from dqlite.aio._pool_hooks import Hook, PoolHooks
from dqlite.aio.connection import Connection
from dqlite.aio.cursor import Cursor, gathered
from dqlite.rows import RowFactory, record_row, shape_of
from dqlite.transaction import Mode

CHECK_TIMEOUT_S: Final = 2.0


class Pool:
    """Up to `max_size` connections; each is used by one task at a time::

        pool = await dqlite.create_pool("dqlite://h1:9001,h2:9001/app", max_size=20)
        async with pool.acquire() as conn, conn.transaction():
            await conn.execute("INSERT INTO log(text) VALUES (?)", "hello")
        print(await pool.fetchval("SELECT count(*) FROM log"))
        await pool.close()

    Waiting tasks are served in the order of their calls. After a leader change, idle sessions with
    the old leader are closed, and replaced when they are needed.
    """

    def __init__(
        self,
        lender: ExecutorPool,
        acquire_timeout: float | None,
        row_factory: RowFactory | None = record_row,
    ) -> None:
        """Made by `create_pool`; opened by ``await`` or ``async with``."""
        self._lender = lender
        self._acquire_timeout = acquire_timeout
        self._row_factory = row_factory
        self._others: dict[ReadLevel, Pool] = {}
        """The pools that `with_consistency` has made."""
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
        core = connection.give_back()
        if core is not None:
            self._lender.take_back(core)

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
            checked = lender.options.at_level(level)
            other = ExecutorPool(checked, lender.limits._replace(min_size=0), lender.hooks)
            self._others[level] = Pool(other, self._acquire_timeout, self._row_factory)
        return self._others[level]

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
        """Call `Connection.execute` on a connection of the pool."""
        errand = (self._result, sql, args, timeout)
        return gathered(await self._lender.run(errand, self._acquire_timeout), self._made)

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
        self, statements: Iterable[Statement], *, timeout: Timeout = ...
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
        fn: Callable[..., Awaitable[Any]],
        /,
        *args: Any,
        mode: Mode = "immediate",
        attempts: int = 8,
        timeout: float = 30.0,
        token: str | bytes | None = None,
        if_applied: Any = UNSET,
    ) -> Any:
        """Call `Connection.run_transaction` on a connection of the pool.

        `timeout` includes the wait for the connection.
        """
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

    def get_size(self) -> int:
        """Return the number of connections, including those that are being opened."""
        return self._lender.size

    def get_idle_size(self) -> int:
        """Return the number of idle connections."""
        return self._lender.sizes()["idle"]

    def get_min_size(self) -> int:
        """Return the number of connections that stay open."""
        return self._lender.limits.min_size

    def get_max_size(self) -> int:
        """Return the largest number of connections."""
        return self._lender.limits.max_size

    def get_stats(self) -> dict[str, float]:
        """Return the current sizes, and counters since the pool was created."""
        return {**self._lender.sizes(), **self._lender.counters.stats()}

    async def expire_connections(self) -> None:
        """Replace all sessions: idle ones at their next use, borrowed ones at their return."""
        self._lender.expire()

    def is_closed(self) -> bool:
        """Whether `close` or `terminate` was called."""
        return self._lender.closed

    def resize(self, min_size: int, max_size: int | None = None) -> None:
        """Change the sizes; missing connections are opened soon, surplus ones closed when idle."""
        self._lender.resize(self._lender.limits.resized(min_size, max_size))

    async def wait(self, timeout: float = 30.0) -> None:
        """Wait until `min_size` connections are open; PoolTimeoutError after `timeout` seconds."""
        await self._lender.fill(timeout)

    @staticmethod
    async def check_ping(connection: Connection) -> None:
        """Raise ConnectionFailedError unless the node of a connection answers::

        pool = await dqlite.create_pool(url, check=dqlite.Pool.check_ping)
        """
        await connection.fetchval("SELECT 1", timeout=CHECK_TIMEOUT_S)

    async def close(self, timeout: float | None = None) -> None:
        """Refuse further use, wait for borrowed connections, close everything; idempotent.

        After `timeout` seconds, connections that are still borrowed are closed as well.
        """
        for other in list(self._others.values()):
            await other.close(timeout)
        await self._lender.close(timeout)

    def terminate(self) -> None:
        """Close everything at once, including borrowed connections."""
        for other in list(self._others.values()):
            other.terminate()
        self._lender.terminate()

    async def _open(self) -> Pool:
        await self._lender.open()
        return self

    def __await__(self) -> Generator[Any, Any, Pool]:
        """Open `min_size` connections in parallel, and return the pool."""
        return self._open().__await__()

    async def __aenter__(self) -> Pool:
        """Open the pool."""
        return await self._open()

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Close the pool."""
        await self.close()

    def __reduce__(self) -> Any:
        """Raise TypeError: sockets cannot be pickled."""
        text = "cannot pickle 'Pool': it owns sockets"
        raise TypeError(text)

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
        core = None if connection is None else connection.give_back()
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
    checked: Options = options(
        target,
        database=database,
        timeout=timeout,
        tls=tls,
        secret=secret,
        connect_timeout=connect_timeout,
        busy_timeout=busy_timeout,
        types=types,
        reconnect=reconnect,
        name=name,
        foreign_keys=foreign_keys,
        consistency=consistency,
        max_staleness=max_staleness,
        leader_fallback=leader_fallback,
    )
    hooked = any(hook is not None for hook in (init, check, setup, reset))
    hooks = PoolHooks(init, check, setup, reset, row_factory) if hooked else None
    return Pool(ExecutorPool(checked, limits, hooks), acquire_timeout, row_factory)
