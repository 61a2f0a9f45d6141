# Generated from dqlite/aio/_pool_calls.py by tools/generate-python. Do not edit.
"""The calls of a pool that are the same in both APIs."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from contextlib import AbstractContextManager, contextmanager
from time import monotonic
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar

from dqlite._blocking.coordination import Coordination
from dqlite._blocking.executor import finish
from dqlite._blocking.session_pool import SessionPool
from dqlite._connect_options import Options, Timeout
from dqlite._core.consistency import Consistency, ReadLevel
from dqlite._core.executor import Executor
from dqlite._core.pool_state import MIN_TIMEOUT_S, PoolLimits, shorter
from dqlite._core.transaction import Mode
from dqlite._core.transaction_retry import UNSET
from dqlite._statement_batch import Statement, StatementResult
from dqlite.changes import ChangeFeed
from dqlite.connection import Connection
from dqlite.watch import Watch

if TYPE_CHECKING:
    from dqlite.pool import ConnectionPool

T = TypeVar("T")


class PoolCalls(Coordination):
    """Transactions, batches, consistency levels and statistics of `ConnectionPool`."""

    def __init__(self, lender: SessionPool, acquire_timeout: float | None) -> None:
        """Lend the connections of `lender`."""
        self._lender = lender
        self._made_companions = None
        self._acquire_timeout = acquire_timeout
        self._others: dict[ReadLevel, ConnectionPool] = {}
        """The pools that `with_consistency` has made."""

    def acquire(
        self,
        timeout: Timeout = ...,
    ) -> AbstractContextManager[Connection, None]:
        """Borrow a connection."""
        raise NotImplementedError

    def watch(self, sql: str, *args: Any) -> Watch:
        """Call `Connection.watch`. Its connection gets `init`, but is not one of the pool."""
        self._lender.check_open()
        return self._unpooled().watch(sql, *args)

    def position(self) -> str:
        """Call `Connection.position`, for all connections of the pool."""
        with self.acquire() as connection:
            return connection.position()

    def wait_for_position(self, position: str, *, timeout: Timeout = ...) -> None:
        """Call `Connection.wait_for_position`, for all connections of the pool."""
        with self.acquire() as connection:
            connection.wait_for_position(position, timeout=timeout)

    def track_changes(self, table: str) -> None:
        """Call `Connection.track_changes` on a connection of the pool."""
        with self.acquire() as connection:
            connection.track_changes(table)

    def untrack_changes(self, table: str) -> None:
        """Call `Connection.untrack_changes` on a connection of the pool."""
        with self.acquire() as connection:
            connection.untrack_changes(table)

    def set_change_retention(self, size: int) -> None:
        """Call `Connection.set_change_retention` on a connection of the pool."""
        with self.acquire() as connection:
            connection.set_change_retention(size)

    def change_cursor(self) -> str:
        """Call `Connection.change_cursor` on a connection of the pool."""
        with self.acquire() as connection:
            return connection.change_cursor()

    def changes(self, after: str | None = None, *, follow: bool = False) -> ChangeFeed:
        """Call `Connection.changes`. Its connection gets `init`, but is not one of the pool."""
        self._lender.check_open()
        return self._unpooled().changes(after, follow=follow)

    def _unpooled(self) -> Connection:
        """Return a connection without a session that is like those of the pool."""
        raise NotImplementedError

    def with_consistency(
        self,
        consistency: Consistency,
        *,
        max_staleness: float | None = None,
        leader_fallback: bool = False,
    ) -> ConnectionPool:
        """Return a pool like this one with another consistency level::

            pool.with_consistency("linearizable").fetchval("SELECT total FROM accounts")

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

    def execute_batch(
        self,
        statements: Iterable[Statement],
        /,
        *,
        timeout: Timeout = ...,
    ) -> list[StatementResult]:
        """Call `Connection.execute_batch` on a connection of the pool."""
        with self.acquire() as connection:
            return connection.execute_batch(statements, timeout=timeout)

    @contextmanager
    def transaction(
        self, mode: Mode = "immediate", *, timeout: Timeout = ...
    ) -> Generator[Connection]:
        """Borrow a connection for one transaction::

        with pool.transaction() as conn:
            conn.execute("DELETE FROM log")
        """
        with self.acquire() as connection, connection.transaction(mode, timeout=timeout):
            yield connection

    def run_transaction(
        self,
        fn: Callable[..., T],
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
        started = monotonic()
        with self.acquire(timeout=shorter(timeout, self._acquire_timeout)) as connection:
            timeout = max(timeout - (monotonic() - started), MIN_TIMEOUT_S)
            return connection.run_transaction(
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
        return {**self._lender.sizes(), **vars(self._lender.counters)}

    def close(self, timeout: float | None = None) -> None:
        """Refuse further use, wait for borrowed connections, close everything; idempotent.

        After `timeout` seconds, connections that are still borrowed are closed as well.
        """
        for other in list(self._others.values()):
            other.close(timeout)
        finish(self._lender.close(timeout))
        self._close_companions()

    def terminate(self) -> None:
        """Close everything at once, including borrowed connections."""
        for other in list(self._others.values()):
            other.terminate()
        self._lender.terminate()
        self._close_companions()

    def __reduce__(self) -> Any:
        """Raise TypeError: sockets cannot be pickled."""
        text = "cannot pickle 'ConnectionPool': it owns sockets"
        raise TypeError(text)

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Close the pool."""
        self.close()

    def _open_options(self) -> Options:
        self._lender.check_open()
        return self._lender.options

    def _own_executor(self) -> Executor | None:
        return None

    def _any_connection(self) -> AbstractContextManager[Connection]:
        return self.acquire()

    def _like(self, checked: Options, limits: PoolLimits) -> ConnectionPool:
        """Return an empty pool that differs only in these options."""
        raise NotImplementedError
