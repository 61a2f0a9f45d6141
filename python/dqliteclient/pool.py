"""`ConnectionPool`: reusable connections to the leader."""

from __future__ import annotations

import asyncio
import contextlib
import os
import warnings
from collections.abc import AsyncGenerator, Sequence
from functools import partial
from types import TracebackType
from typing import Any, Final, NoReturn

from dqlite import exceptions as canonical
from dqlite._core.finalizer import skipped_at_exit
from dqlite._core.options import Options, options
from dqlite._core.pool_state import PoolLimits
from dqlite._exception_bridge import reclassify
from dqlite.aio._discovery.dial_bridge import DialBridge, is_accepted, reject_all
from dqlite.aio._discovery.leader_request import DialFunc
from dqlite.aio._executor import Executor
from dqlite.aio._executor_pool import ExecutorPool
from dqliteclient._errors import connect_errors, drop_raw_message, no_raw_message, package_errors
from dqliteclient._guards import LoopAffinity, ResultLimits
from dqliteclient._redirect_policy import check_leader
from dqliteclient._statements import DICTS, LISTS, Statements
from dqliteclient._validate import (
    DEFAULT_CLOSE_TIMEOUT_SECONDS,
    DEFAULT_MAX_CONTINUATION_FRAMES,
    DEFAULT_MAX_TOTAL_ROWS,
    DEFAULT_TIMEOUT_SECONDS,
    is_int,
    validate_max_attempts,
    validate_timeouts,
)
from dqliteclient.cluster import ClusterClient, RedirectPolicy
from dqliteclient.connection import DqliteConnection
from dqliteclient.exceptions import DqliteConnectionError
from dqliteclient.node_store import MemoryNodeStore, NodeStore

__all__ = ["ConnectionPool"]

_NO_LIMIT_S: Final = float("inf")


class ConnectionPool:
    """A pool of up to `max_size` connections to the leader, for one event loop.

    It keeps at least `min_size` open. After a leader change the old connections are replaced.
    """

    def __init__(
        self,
        addresses: Sequence[str] | None = None,
        *,
        database: str = "default",
        min_size: int = 1,
        max_size: int = 10,
        timeout: float = DEFAULT_TIMEOUT_SECONDS,
        dial_timeout: float | None = None,
        attempt_timeout: float | None = None,
        cluster: ClusterClient | None = None,
        node_store: NodeStore | None = None,
        max_total_rows: int | None = DEFAULT_MAX_TOTAL_ROWS,
        max_continuation_frames: int | None = DEFAULT_MAX_CONTINUATION_FRAMES,
        trust_server_heartbeat: bool = False,
        close_timeout: float = DEFAULT_CLOSE_TIMEOUT_SECONDS,
        max_message_size: int | None = None,
        max_attempts: int | None = None,
        max_elapsed_seconds: float | None = None,
        dial_func: DialFunc | None = None,
        concurrent_leader_conns: int | None = None,
        redirect_policy: RedirectPolicy | None = None,
    ) -> None:
        """Check the arguments; `initialize` or ``async with`` opens the pool."""
        validate_timeouts(timeout, dial_timeout, attempt_timeout, close_timeout)
        validate_max_attempts(max_attempts)
        _check_sizes(min_size, max_size)
        if sum(given is not None for given in (addresses, node_store, cluster)) > 1:
            text = "pass at most one of addresses, node_store, or cluster"
            raise ValueError(text)
        of_cluster = (concurrent_leader_conns, redirect_policy, dial_func)
        if cluster is not None and any(given is not None for given in of_cluster):
            text = (
                "dial_func, concurrent_leader_conns and redirect_policy cannot be combined with "
                "cluster=; pass them to the ClusterClient"
            )
            raise ValueError(text)

        self._cluster = cluster or ClusterClient(
            MemoryNodeStore(addresses) if node_store is None else node_store,
            timeout=timeout,
            dial_timeout=dial_timeout,
            attempt_timeout=attempt_timeout,
            concurrent_leader_conns=concurrent_leader_conns or 10,
            redirect_policy=redirect_policy,
            max_total_rows=max_total_rows,
            max_continuation_frames=max_continuation_frames,
            max_message_size=max_message_size,
            trust_server_heartbeat=trust_server_heartbeat,
            dial_func=dial_func,
        )

        self._bridge: DialBridge | None = None
        self._database = database
        self._sizes = (min_size, max_size)
        self._timeout = timeout
        self._limits = ResultLimits(max_total_rows, max_continuation_frames, max_message_size)
        self._max_attempts = max_attempts
        self._max_elapsed_seconds = max_elapsed_seconds
        self._executors: ExecutorPool | None = None
        self._opening = asyncio.Lock()
        self._affinity = LoopAffinity("Pool", type(self).__name__, os.getpid())
        self._closed = False

    @property
    def closed(self) -> bool:
        """True after `close`."""
        return self._closed

    async def initialize(self) -> None:
        """Open `min_size` connections in parallel; does nothing if the pool is open."""
        await self._opened()

    @contextlib.asynccontextmanager
    async def acquire(self) -> AsyncGenerator[DqliteConnection, None]:
        """Yield a connection for a block. A transaction that is still open is then rolled back."""
        executors, (executor, limits, timeout) = await self._borrow()
        connection = DqliteConnection.over(
            executor, timeout=timeout, limits=limits, dial_func=self._cluster.dial_func
        )
        connection.redirect_policy = self._cluster.redirect_policy
        try:
            yield connection
        finally:
            connection.give_back()
            executors.take_back(executor)

    async def execute(self, sql: str, params: Sequence[Any] | None = None) -> tuple[int, int]:
        """Call `DqliteConnection.execute` on a connection of the pool."""
        executors, statements = await self._borrow()
        try:
            return await statements.execute(sql, params)
        finally:
            executors.take_back(statements.executor)

    async def fetch(self, sql: str, params: Sequence[Any] | None = None) -> list[dict[str, Any]]:
        """Call `DqliteConnection.fetch` on a connection of the pool."""
        executors, statements = await self._borrow()
        try:
            return await statements.rows(DICTS, sql, params)
        finally:
            executors.take_back(statements.executor)

    async def fetchone(
        self, sql: str, params: Sequence[Any] | None = None
    ) -> dict[str, Any] | None:
        """Call `DqliteConnection.fetchone` on a connection of the pool."""
        executors, statements = await self._borrow()
        try:
            return await statements.first_row(sql, params)
        finally:
            executors.take_back(statements.executor)

    async def fetchall(self, sql: str, params: Sequence[Any] | None = None) -> list[list[Any]]:
        """Call `DqliteConnection.fetchall` on a connection of the pool."""
        executors, statements = await self._borrow()
        try:
            return await statements.rows(LISTS, sql, params)
        finally:
            executors.take_back(statements.executor)

    async def fetchval(self, sql: str, params: Sequence[Any] | None = None) -> Any:
        """Call `DqliteConnection.fetchval` on a connection of the pool."""
        executors, statements = await self._borrow()
        try:
            return await statements.first_value(sql, params)
        finally:
            executors.take_back(statements.executor)

    async def close(self) -> None:
        """Close the pool, and each connection when it is returned; idempotent."""
        executors, self._executors = self._executors, None
        self._closed = True
        if executors is not None and not self._affinity.is_forked():
            await executors.close()
        self._close_bridge()

    async def __aenter__(self) -> ConnectionPool:
        """Open the pool."""
        await self.initialize()
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc_val: BaseException | None,
        exc_tb: TracebackType | None,
    ) -> None:
        """Close the pool."""
        await self.close()

    def __repr__(self) -> str:
        """Show the sizes and the state."""
        size = (
            "closed" if self._closed else f"size={self._executors.size if self._executors else 0}"
        )
        return f"<ConnectionPool max_size={self._sizes[1]} {size}>"

    def __reduce__(self) -> NoReturn:
        """Raise TypeError: sockets cannot be pickled."""
        text = "cannot pickle 'ConnectionPool': it owns sockets"
        raise TypeError(text)

    @skipped_at_exit
    def __del__(self) -> None:
        """Warn if the pool was not closed."""
        executors = getattr(self, "_executors", None)
        if executors is None or self._affinity.is_forked():
            return
        executors.discard()
        self._close_bridge()
        text = "ConnectionPool was garbage-collected open; close it"
        warnings.warn(text, ResourceWarning, source=self, stacklevel=1)

    async def _borrow(self) -> tuple[ExecutorPool, Statements]:
        """Return a connection, and the pool that takes it back."""
        executors = self._executors
        if executors is None:
            executors = await self._opened_in_time()
        else:
            self._check_usable()

        try:
            executor = await self._acquire(executors)
        except canonical.PoolTimeoutError as error:
            text = (
                "Timed out waiting for a connection from the pool "
                f"(max_size={self._sizes[1]}, checked_out={executors.sizes()['in_use']}, "
                f"timeout={self._timeout}s)"
            )
            raise _timed_out(text) from error
        except canonical.InterfaceError as error:
            raise self._is_closed() from error
        except canonical.Error as error:
            with package_errors(None):
                raise error  # noqa: TRY201 - for the context manager

        self._limits.apply(executor)
        return executors, Statements(executor, self._limits, self._timeout)

    async def _acquire(self, executors: ExecutorPool) -> Executor:
        """Borrow a connection. With a `dial_func`, follow a leader that has no socket yet."""
        try:
            return await executors.acquire(self._timeout)
        except canonical.NoLeaderError as error:
            bridge = self._bridge
            if bridge is None or all(kind != "rejected" for _, kind, _, _ in error.attempts):
                raise

        async with self._opening:  # two tasks would open the same socket
            try:
                await bridge.add_leader()
            finally:
                if self._bridge is None:  # the pool was closed meanwhile
                    bridge.close()
                    executors.check_open()

        executors.options = self._options(bridge)
        for member in executors.idle.values():
            member.connection.options = executors.options
        return await executors.acquire(self._timeout)

    async def _opened_in_time(self) -> ExecutorPool:
        try:
            return await asyncio.wait_for(self._opened(), self._timeout)
        except (TimeoutError, asyncio.TimeoutError) as error:
            if isinstance(error, canonical.Error):
                raise
            text = f"Timed out creating a fresh connection from the pool (timeout={self._timeout}s)"
            raise _timed_out(text) from error

    async def _opened(self) -> ExecutorPool:
        self._check_usable()
        async with self._opening:
            if self._executors is None:
                with no_raw_message():
                    self._executors = await self._cluster.retried(
                        self._open, self._max_attempts, self._max_elapsed_seconds
                    )
        return self._executors

    async def _open(self) -> ExecutorPool:
        leader = await self._cluster.find_leader()
        known = [node.address for node in await self._cluster.nodes()]
        min_size, max_size = self._sizes
        addresses = [leader, *(address for address in known if address != leader)]

        self._close_bridge()
        if self._cluster.dial_func is not None:
            seconds, policy = self._cluster.attempt_timeout, self._cluster.redirect_policy
            addresses += await self._members()
            self._bridge = await DialBridge.open(
                self._cluster.dial_func, seconds, addresses, policy
            )

        checked = self._options(addresses if self._bridge is None else self._bridge)
        executors = ExecutorPool(
            checked, PoolLimits(min_size, max_size, 0, _NO_LIMIT_S, _NO_LIMIT_S)
        )
        executors.on_connect = partial(check_leader, self._cluster.redirect_policy)
        with connect_errors(leader, self._cluster.attempt_timeout):
            await executors.open()
        return executors

    async def _members(self) -> list[str]:
        """Return the addresses under which nodes can name their next leader.

        The store may lack these, or spell them differently, as with ``localhost``.
        """
        accepts = partial(is_accepted, self._cluster.redirect_policy)
        try:
            members = await self._cluster.cluster_info(policy=accepts)
        except canonical.Error:
            return []  # `_acquire` adds each of them once it leads
        return [member.address for member in members]

    def _options(self, target: list[str] | DialBridge) -> Options:
        return options(
            target,
            database=self._database,
            timeout=self._timeout,
            connect_timeout=self._cluster.attempt_timeout,
            types="raw",
            reconnect=True,
            redirect_policy=self._cluster.redirect_policy if self._bridge is None else reject_all,
        ).without_busy_retries()

    def _close_bridge(self) -> None:
        bridge, self._bridge = self._bridge, None
        if bridge is not None:
            bridge.close()

    def _check_usable(self) -> None:
        self._affinity.check()
        if self._closed:
            raise self._is_closed()

    def _is_closed(self) -> DqliteConnectionError:
        return DqliteConnectionError(f"Pool is closed (id={id(self)})")


def _timed_out(text: str) -> DqliteConnectionError:
    error = reclassify(canonical.PoolTimeoutError(text), DqliteConnectionError)
    drop_raw_message(error)
    return error


def _check_sizes(min_size: int, max_size: int) -> None:
    for name, size in (("min_size", min_size), ("max_size", max_size)):
        if not is_int(size):
            text = f"{name} must be int, got {type(size).__name__}"
            raise TypeError(text)
    if max_size < 1:
        text = f"max_size must be >= 1, got {max_size}"
        raise ValueError(text)
    if not 0 <= min_size <= max_size:
        text = f"min_size must be between 0 and max_size, got {min_size}"
        raise ValueError(text)
