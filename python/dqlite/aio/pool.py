"""`Pool` and `create_pool`: connections that stay open and are shared by tasks."""

from __future__ import annotations

import warnings
from collections.abc import (
    AsyncIterable,
    Generator,
    Iterable,
)
from types import EllipsisType, TracebackType
from typing import Any, Final

from dqlite import _native
from dqlite._connect_options import TLS, Options, Secret, Target, Timeout, Types, options_among
from dqlite._core.consistency import Consistency
from dqlite._core.pool_state import PoolLimits
from dqlite._sql.parameters import Params
from dqlite.aio._executor import Executor
from dqlite.aio._executor_pool import ExecutorPool
from dqlite.aio._pool_calls import PoolCalls
from dqlite.aio._pool_hooks import Hook, PoolHooks
from dqlite.aio.connection import Connection
from dqlite.aio.cursor import Cursor, gathered
from dqlite.rows import RowFactory, record_row, shape_of

CHECK_TIMEOUT_S: Final = 2.0


class Pool(PoolCalls):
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
        super().__init__(lender, acquire_timeout)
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
        core = connection.give_back()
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

    async def expire_connections(self) -> None:
        """Replace all sessions: idle ones at their next use, borrowed ones at their return."""
        self._lender.expire()

    def is_closed(self) -> bool:
        """Whether `close` or `terminate` was called."""
        return self._lender.closed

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

    def _unpooled(self) -> Connection:
        core, hooks = Executor(self._lender.options), self._lender.hooks
        core.on_connect = None if hooks is None else hooks.started
        return Connection(core, row_factory=self._row_factory)

    def _like(self, checked: Options, limits: PoolLimits) -> Pool:
        lender = ExecutorPool(checked, limits, self._lender.hooks)
        return Pool(lender, self._acquire_timeout, self._row_factory)

    async def _open(self) -> Pool:
        await self._lender.open()
        return self

    def __await__(self) -> Generator[Any, Any, Pool]:
        """Open `min_size` connections in parallel, and return the pool."""
        return self._open().__await__()

    async def __aenter__(self) -> Pool:
        """Open the pool."""
        return await self._open()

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
    checked = options_among(locals(), target)
    hooked = any(hook is not None for hook in (init, check, setup, reset))
    hooks = PoolHooks(init, check, setup, reset, row_factory) if hooked else None
    return Pool(ExecutorPool(checked, limits, hooks), acquire_timeout, row_factory)
