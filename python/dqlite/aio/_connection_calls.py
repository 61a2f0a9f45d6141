"""The calls of a connection that are the same in both APIs."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import TYPE_CHECKING, Any, TypeVar, cast

from dqlite._connect_options import Options, Timeout
from dqlite._core import batch, changes, watch
from dqlite._core import transaction_retry as _transaction_retry
from dqlite._core.consistency import Consistency, ReadLevel
from dqlite._core.executor import RUN, Executor
from dqlite._core.transaction import Mode, begin
from dqlite._core.transaction_retry import UNSET
from dqlite._statement_batch import Statement, StatementResult
from dqlite.aio._connection_base import ConnectionBase
from dqlite.aio._coordination import Coordination
from dqlite.aio.changes import ChangeFeed
from dqlite.aio.statement import PreparedStatement
from dqlite.aio.transaction import Transaction
from dqlite.aio.watch import Watch
from dqlite.rows import RowFactory  # sync: from dqlite.rows import record_row

if TYPE_CHECKING:
    from dqlite.aio.connection import Connection

T = TypeVar("T")


class ConnectionCalls(Coordination, ConnectionBase):
    """Transactions, batches and consistency levels of `Connection`."""

    _factory: RowFactory | None  # async only
    _others: dict[ReadLevel, Connection]
    """The connections that `with_consistency` has made."""

    async def execute_batch(
        self,
        statements: Iterable[Statement],  # sync too: /,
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
        """
        results = await batch.execute_batch(self._core, statements, timeout, self._implicit())
        self._total_changes += sum(max(result.rowcount, 0) for result in results)
        return results

    def prepare(self, sql: str) -> PreparedStatement:
        """Return a statement that can be run many times; ProgrammingError if it is invalid."""
        return PreparedStatement(self, sql)

    def watch(self, sql: str, *args: Any) -> Watch:
        """Return a live query: its result at once, and again whenever that has changed::

            async for rows in conn.watch("SELECT name FROM users WHERE age > ?", 30):
                print(rows)

        It opens a connection of its own at the same consistency level, and outlives this one.
        """
        factory = self._factory  # sync: factory = record_row
        return Watch(self._core, sql, args, factory)

    async def position(self) -> str:
        """Return a position that includes all that this connection has written or read.

        Another process can give it to `wait_for_position`. NotSupportedError on upstream servers
        and older nodes.
        """
        return await watch.position(self._core)

    async def wait_for_position(self, position: str, *, timeout: Timeout = ...) -> None:
        """Wait until the node has reached `position`, for at most 5 seconds.

        Later reads see the commits up to there, also those of connections from
        `with_consistency`. StatementTimeoutError if the node lags, ProgrammingError if the text is
        no position.
        """
        await watch.wait_for_position(self._core, position, timeout)

    async def track_changes(self, table: str) -> None:
        """Make the leader record the changes of a table from now on, whichever client makes them.

        Nothing happens if it does so already. NotSupportedError on upstream servers and older
        nodes.
        """
        await changes.track(self._core, table, self._implicit())

    async def untrack_changes(self, table: str) -> None:
        """Stop recording the changes of a table. Those in the feed stay."""
        await changes.untrack(self._core, table, self._implicit())

    async def set_change_retention(self, size: int) -> None:
        """Set how many bytes of the newest changes the database keeps; 64 MiB by default."""
        await changes.retain(self._core, size, self._implicit())

    async def change_cursor(self) -> str:
        """Return the end of the change feed, as this connection or its transaction sees it."""
        return await changes.cursor(self._core)

    def changes(self, after: str | None = None, *, follow: bool = False) -> ChangeFeed:
        """Return the transactions after a cursor, or all that are retained::

            async for transaction in conn.changes(after=cursor):
                for change in transaction.changes:
                    print(change.operation, change.table, change.old, change.new)
                cursor = transaction.cursor

        The loop ends when it has caught up; with `follow` it waits for more. The feed opens a
        connection of its own at the same consistency level, and outlives this one.
        """
        return ChangeFeed(self._core, after, follow=follow)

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
            self._others[level] = self._like(self._core.options.at_level(level))
            self._share_functions(self._others[level])
        return self._others[level]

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
            self._core,  # sync: self,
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
        if_applied: Any = UNSET,  # sync: if_applied: Any = _transaction_retry.UNSET,
    ) -> T:
        """Run ``await fn(connection, *args)`` in a transaction and return its result.

        `fn` may run several times, so it must have no side effects outside the database. It is
        retried after BUSY, a failover or a lost session, with at most `attempts` attempts in
        `timeout` seconds.

        If the response to COMMIT is lost, the call raises AmbiguousCommitError. To avoid this, pass
        a unique idempotency `token` (see `dqlite.new_token`): the transaction is then retried if
        necessary, and applied exactly once. If an earlier call has used the token, this returns
        `if_applied`, or raises AlreadyAppliedError if that is not given.
        """

        async def work() -> T:
            return await fn(self, *args)

        limits = _transaction_retry.TransactionAttempts(attempts, timeout, token, if_applied)
        done: T = await _transaction_retry.run_transaction(self._core, work, mode, limits)
        return done

    async def begin(self, mode: Mode = "immediate") -> None:
        """Begin a transaction that `commit` or `rollback` ends; all callers take part in it."""
        await self._core.perform(RUN, begin(mode), ())
        self._begun = True

    async def commit(self) -> None:
        """Commit the open transaction; nothing happens without one.

        Raises AmbiguousCommitError if the response is lost.
        """
        if self._has_own_transaction():
            await self._core.commit()
            self._begun = False

    async def rollback(self) -> None:
        """Roll back the open transaction; nothing happens without one."""
        if self._has_own_transaction():
            await self._core.rollback()
            self._begun = False

    async def ping(self, timeout: Timeout = ...) -> bool:
        """Return whether the node of this connection is the live leader; False after `close`."""
        return not self.closed and await self._ping(timeout)

    def _open_options(self) -> Options:
        if self._core.closed:
            self._core.check()
        return self._core.options

    def _own_executor(self) -> Executor | None:
        return self._core

    def _any_connection(self) -> AbstractAsyncContextManager[Connection]:
        return nullcontext(cast("Connection", self))

    def _like(self, checked: Options) -> Connection:
        """Return a connection without a session that differs only in its options."""
        raise NotImplementedError
