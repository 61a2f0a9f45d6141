"""`DqliteConnection`: a connection to the leader, for one event loop."""

from __future__ import annotations

import contextlib
import os
import warnings
from collections.abc import AsyncGenerator, Awaitable, Sequence
from functools import partial
from types import TracebackType
from typing import Any, NoReturn, TypeVar

from dqlite import exceptions as canonical
from dqlite._core.finalizer import skipped_at_exit
from dqlite._core.options import options
from dqlite.aio._discovery.dial_bridge import DialBridge, reject_all
from dqlite.aio._discovery.leader_request import DialFunc
from dqlite.aio._executor import Executor
from dqliteclient._errors import connect_errors, is_no_transaction_error, no_raw_message
from dqliteclient._guards import LoopAffinity, ResultLimits
from dqliteclient._redirect_policy import RedirectPolicy, check_leader
from dqliteclient._statements import DICTS, LISTS, Statements
from dqliteclient._validate import (
    DEFAULT_CLOSE_TIMEOUT_SECONDS,
    DEFAULT_MAX_CONTINUATION_FRAMES,
    DEFAULT_MAX_TOTAL_ROWS,
    DEFAULT_TIMEOUT_SECONDS,
    parse_address,
    validate_limits,
    validate_timeouts,
)
from dqliteclient.exceptions import DqliteConnectionError, InterfaceError
from dqlitewire import ValueType

__all__ = ["DialFunc", "DqliteConnection", "is_no_transaction_error"]

T = TypeVar("T")


class DqliteConnection:
    """A connection to the leader, which is found through one address of the cluster.

    It runs one operation at a time, and follows the leader where nothing is lost. After an error
    that has ended the session, call `connect` again. Rows are dicts (`fetch`) or lists
    (`fetchall`). DATE, DATETIME and TIMESTAMP values are text or numbers, as the server sends them.
    """

    def __init__(
        self,
        address: str,
        *,
        database: str = "default",
        timeout: float = DEFAULT_TIMEOUT_SECONDS,
        dial_timeout: float | None = None,
        attempt_timeout: float | None = None,
        max_total_rows: int | None = DEFAULT_MAX_TOTAL_ROWS,
        max_continuation_frames: int | None = DEFAULT_MAX_CONTINUATION_FRAMES,
        trust_server_heartbeat: bool = False,  # noqa: ARG002 - every wait has a deadline
        close_timeout: float = DEFAULT_CLOSE_TIMEOUT_SECONDS,
        dial_func: DialFunc | None = None,
        max_message_size: int | None = None,
    ) -> None:
        """Check the arguments; `connect` or ``async with`` opens the connection.

        `timeout` limits each wait for the server, in seconds. The shorter of `dial_timeout` and
        `attempt_timeout` limits `connect`. A result above one of the limits raises ProtocolError
        and closes the connection.
        """
        validate_timeouts(timeout, dial_timeout, attempt_timeout, close_timeout)
        validate_limits(
            max_total_rows=max_total_rows,
            max_continuation_frames=max_continuation_frames,
            max_message_size=max_message_size,
        )
        parse_address(address)

        self._set_up(
            address,
            database,
            timeout=timeout,
            limits=ResultLimits(max_total_rows, max_continuation_frames, max_message_size),
        )
        self._dial_func = dial_func
        self._dial_timeout = dial_timeout or timeout
        self._attempt_timeout = min(dial_timeout or timeout, attempt_timeout or timeout)

    def _set_up(self, address: str, database: str, *, timeout: float, limits: ResultLimits) -> None:
        self._address = address
        self._database = database
        self._timeout = self._dial_timeout = self._attempt_timeout = timeout
        self._limits = limits
        self._dial_func: DialFunc | None = None
        self.redirect_policy: RedirectPolicy | None = None
        """Decides about addresses that a node reports; `ClusterClient.connect` sets it."""
        self._bridge: DialBridge | None = None
        self._executor: Executor | None = None
        self._borrowed: Executor | None = None
        """The session of a pool, which `connect` may replace with one of its own."""
        self._affinity = LoopAffinity("Connection", type(self).__name__, os.getpid())
        self._closed = False
        self._has_reported_loss = False
        """Whether an operation has failed and has left no session."""
        self._busy = False
        self._in_block = False

    @classmethod
    def over(
        cls,
        core: Executor,
        *,
        timeout: float,
        limits: ResultLimits,
        dial_func: DialFunc | None = None,
    ) -> DqliteConnection:
        """Return a connection that uses a session of a pool, which has checked the arguments."""
        config = core.options.config
        connection = cls.__new__(cls)
        connection._set_up(  # noqa: SLF001 - of this class
            core.address or config.hosts[0], config.database, timeout=timeout, limits=limits
        )
        connection._executor = connection._borrowed = core  # noqa: SLF001 - of this class
        connection._dial_func = dial_func  # noqa: SLF001 - of this class
        limits.apply(core)
        return connection

    def give_back(self) -> None:
        """Detach from the session, which returns to its pool."""
        # The pool does not know a session that `connect` has opened. It may hold the write lock.
        if self._executor is not None and self._executor is not self._borrowed:
            self._executor.close()
        self._close_bridge()
        self._executor = self._borrowed = None

    @property
    def address(self) -> str:
        """The address that was passed to the constructor."""
        return self._address

    @property
    def is_connected(self) -> bool:
        """True if the connection is open."""
        session = None if self._executor is None else self._executor.session
        return session is not None and not session.closed

    @property
    def closed(self) -> bool:
        """True after `close` or `terminate`."""
        return self._closed

    @property
    def in_transaction(self) -> bool:
        """True if a transaction is open, according to the server's last response."""
        return self._executor is not None and not self._is_lost() and self._executor.in_transaction

    async def connect(self) -> None:
        """Find the leader and open the database; does nothing if connected."""
        self._check_usable()
        if self.is_connected:
            return
        with no_raw_message():
            await self._open()

    async def _open(self) -> None:
        self._close_bridge()
        if self._dial_func is not None:
            self._bridge = await DialBridge.open(
                self._dial_func, self._dial_timeout, [self._address], self.redirect_policy
            )

        checked = options(
            self._address if self._bridge is None else self._bridge,
            database=self._database,
            timeout=self._timeout,
            connect_timeout=self._attempt_timeout,
            types="raw",
            redirect_policy=self.redirect_policy if self._bridge is None else reject_all,
        ).without_busy_retries()

        executor = Executor(checked)
        executor.setup.on_connect = partial(check_leader, self.redirect_policy)
        with connect_errors(self._address, self._attempt_timeout):
            await executor.open(self._attempt_timeout)

        self._limits.apply(executor)
        self._executor, self._has_reported_loss = executor, False

    def terminate(self) -> None:
        """Close the socket immediately; idempotent."""
        self._closed = True
        if self._executor is not None:
            self._executor.close()
        self._close_bridge()

    async def close(self) -> None:
        """Close the connection; the server rolls back an open transaction. Idempotent."""
        self.terminate()

    async def execute(self, sql: str, params: Sequence[Any] | None = None) -> tuple[int, int]:
        """Run one or more statements; return ``(last_insert_id, rows_affected)`` of the last.

        The first statement gets the parameters. If one fails, the earlier ones are not undone.
        """
        return await self._finish(self._start_operation().execute(sql, params))

    async def query_raw(
        self, sql: str, params: Sequence[Any] | None = None
    ) -> tuple[list[str], list[list[Any]]]:
        """Return column names and rows."""
        return await self._finish(self._start_operation().table(LISTS, sql, params))

    async def query_raw_typed(
        self, sql: str, params: Sequence[Any] | None = None
    ) -> tuple[list[str], list[int], list[list[int]], list[list[Any]]]:
        """Return column names, wire types of the first row, those of each row, and rows."""
        result = await self._finish(self._start_operation().typed(sql, params))
        if result is None:
            return [], [], [], []
        tags: list[list[int]] = [[ValueType(tag) for tag in row] for row in result.tags]
        return result.columns or [], result.tags[0] if tags else [], tags, result.rows

    async def fetch(self, sql: str, params: Sequence[Any] | None = None) -> list[dict[str, Any]]:
        """Return all rows as dicts; for duplicate column names the last value is kept."""
        return await self._finish(self._start_operation().rows(DICTS, sql, params))

    async def fetchall(self, sql: str, params: Sequence[Any] | None = None) -> list[list[Any]]:
        """Return all rows as lists."""
        return await self._finish(self._start_operation().rows(LISTS, sql, params))

    async def fetchone(
        self, sql: str, params: Sequence[Any] | None = None
    ) -> dict[str, Any] | None:
        """Return the first row as a dict, or None."""
        return await self._finish(self._start_operation().first_row(sql, params))

    async def fetchval(self, sql: str, params: Sequence[Any] | None = None) -> Any:
        """Return the first cell of the first row, or None."""
        return await self._finish(self._start_operation().first_value(sql, params))

    @contextlib.asynccontextmanager
    async def transaction(self) -> AsyncGenerator[None, None]:
        """Run the block in a transaction; roll back if it raises. Other tasks wait for its end."""
        executor = self._session()
        with no_raw_message():
            block = await executor.enter_block(...)

        try:
            if block is None or executor.in_transaction:
                text = "Nested transactions are not supported; use SAVEPOINT"
                raise InterfaceError(text)
            self._in_block = True
            await self.execute("BEGIN")
            try:
                yield
                await self.execute("COMMIT")
            except BaseException:
                await self._roll_back_block(executor)
                raise
        finally:
            if block is not None:
                self._in_block = False
                executor.leave_block(block)

    async def _roll_back_block(self, executor: Executor) -> None:
        try:
            with contextlib.suppress(canonical.Error):
                if self.in_transaction:
                    await self.execute("ROLLBACK")
        finally:
            if executor.in_transaction:
                executor.abort_transaction()

    async def __aenter__(self) -> DqliteConnection:
        """Connect."""
        await self.connect()
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc_val: BaseException | None,
        exc_tb: TracebackType | None,
    ) -> None:
        """Close."""
        await self.close()

    def __repr__(self) -> str:
        """Show the address, the database and the state."""
        state = "closed" if self._closed else "connected" if self.is_connected else "disconnected"
        details = f"address={self._address!r} database={self._database!r} {state}"
        return f"<DqliteConnection {details} at {id(self):#x}>"

    def __reduce__(self) -> NoReturn:
        """Raise TypeError: a socket cannot be pickled."""
        text = "cannot pickle 'DqliteConnection': it owns a socket"
        raise TypeError(text)

    @skipped_at_exit
    def __del__(self) -> None:
        """Warn if the connection was not closed."""
        executor = getattr(self, "_executor", None)
        if executor is None or executor.closed or self._affinity.is_forked():
            return
        executor.discard()
        self._close_bridge()
        text = f"DqliteConnection(address={self._address!r}) was garbage-collected open; close it"
        warnings.warn(text, ResourceWarning, source=self, stacklevel=1)

    def _start_operation(self) -> Statements:
        """Reject concurrent operations; in a transaction block its tasks take turns instead."""
        executor = self._session()
        if self._busy and not self._in_block:
            text = "Cannot perform operation: another operation is in progress on this connection"
            raise InterfaceError(text)
        self._busy = True
        return Statements(executor, self._limits, self._timeout)

    async def _finish(self, operation: Awaitable[T]) -> T:
        try:
            return await operation
        except BaseException:
            self._has_reported_loss = not self.is_connected
            raise
        finally:
            self._busy = False

    def _is_lost(self) -> bool:
        """Return whether only `connect` gives this connection a session again."""
        executor = self._executor
        if executor is None or self.is_connected:
            return executor is None
        return self._has_reported_loss or executor.closed or executor.broken

    def _close_bridge(self) -> None:
        bridge, self._bridge = self._bridge, None
        if bridge is not None:
            bridge.close()

    def _session(self) -> Executor:
        self._check_usable()
        if self._executor is None or self._is_lost():
            text = "Not connected"
            raise DqliteConnectionError(text)
        return self._executor

    def _check_usable(self) -> None:
        self._affinity.check()
        if self._closed:
            text = f"Connection is closed (id={id(self)})"
            raise InterfaceError(text)
