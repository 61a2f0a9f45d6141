"""The asyncio connection."""

from __future__ import annotations

import asyncio
import contextlib
import warnings
import weakref
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from types import TracebackType
from typing import Any, NoReturn

from dqlite import _native
from dqlite._discovery.dial_bridge import DialBridge
from dqlite._sql import scripts
from dqlite.aio._executor import Executor
from dqlite.exceptions import (
    InterfaceError,
    NotSupportedError,
)
from dqliteclient import DEFAULT_CLOSE_TIMEOUT_SECONDS, DEFAULT_TIMEOUT_SECONDS, DialFunc
from dqliteclient._validate import DEFAULT_MAX_CONTINUATION_FRAMES, DEFAULT_MAX_TOTAL_ROWS
from dqlitedbapi._connection_base import TYPED, ConnectionBase
from dqlitedbapi._cursor_base import StatementResult
from dqlitedbapi._unsupported import UnsupportedMethods
from dqlitedbapi.aio.cursor import AsyncCursor
from dqlitedbapi.exceptions import (
    connect_errors,
)

__all__ = ["AsyncConnection"]


class AsyncConnection(UnsupportedMethods, ConnectionBase):
    """A connection to the leader, for the tasks of one event loop.

    It is opened by its first use and not reopened after a loss. Concurrent statements run one after
    the other. Each is committed automatically unless BEGIN was executed.
    """

    Cursor = AsyncCursor
    AsyncCursor = AsyncCursor

    def __init__(
        self,
        address: str,
        *,
        database: str = "default",
        timeout: float = DEFAULT_TIMEOUT_SECONDS,
        max_total_rows: int | None = DEFAULT_MAX_TOTAL_ROWS,
        max_continuation_frames: int | None = DEFAULT_MAX_CONTINUATION_FRAMES,
        max_message_size: int | None = None,
        trust_server_heartbeat: bool = False,  # noqa: ARG002 - every wait has a deadline
        close_timeout: float = DEFAULT_CLOSE_TIMEOUT_SECONDS,
        dial_timeout: float | None = None,
        attempt_timeout: float | None = None,
        dial_func: DialFunc | None = None,
        busy_timeout: float = 5.0,
        session_mode: str | None = None,
    ) -> None:
        """Check the arguments; nothing is sent. Timeouts are in seconds."""
        super().__init__(
            address,
            database=database,
            timeout=timeout,
            max_total_rows=max_total_rows,
            max_continuation_frames=max_continuation_frames,
            max_message_size=max_message_size,
            close_timeout=close_timeout,
            dial_timeout=dial_timeout,
            attempt_timeout=attempt_timeout,
            dial_func=dial_func,
            busy_timeout=busy_timeout,
            session_mode=session_mode,
        )
        self._executor: Executor | None = None
        self._bridge: DialBridge | None = None
        self._opening: asyncio.Lock | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._cursors: weakref.WeakSet[AsyncCursor] = weakref.WeakSet()

    async def connect(self) -> None:
        """Find the leader and open the database now."""
        await self._session()

    async def close(self) -> None:
        """Close the connection; the server rolls back an open transaction. Idempotent."""
        self.force_close_transport()

    async def aclose(self) -> None:
        """Close it, as `close` does."""
        self.force_close_transport()

    def force_close_transport(self) -> None:
        """Close the socket from any thread; a running statement raises InterfaceError."""
        self._closed = True
        for cursor in list(self._cursors):
            cursor.let_go()
        if self._executor is not None:
            self._executor.discard()
        self._close_bridge()

    async def commit(self) -> None:
        """Commit the open transaction; nothing happens without one."""
        await self._end("commit")

    async def rollback(self) -> None:
        """Roll the open transaction back; nothing happens without one."""
        await self._end("rollback")

    @contextlib.asynccontextmanager
    async def transaction(self) -> AsyncGenerator[None, None]:
        """Run the block in a transaction; roll back if it raises."""
        self._check_not_nested()
        await self.execute("BEGIN")
        self._in_block = True
        try:
            yield
        except BaseException:
            if not await self._abort_block():
                self.force_close_transport()
            raise
        self._in_block = False
        await self.commit()

    async def set_session_mode(self, mode: str) -> None:
        """Change the mode of later transactions; with ``read_only`` the server rejects writes."""
        await self._set_session_mode(mode)

    def cursor(self, **unsupported: object) -> AsyncCursor:
        """Return a new cursor."""
        self.refuse_keywords(unsupported)
        self.check_usable()
        cursor = AsyncCursor(self)
        self._cursors.add(cursor)
        return cursor

    async def execute(
        self, operation: str, parameters: Sequence[Any] | None = None, /
    ) -> AsyncCursor:
        """Run one statement on a new cursor and return it."""
        return await self.cursor().execute(operation, parameters)

    async def executemany(
        self, operation: str, seq_of_parameters: Iterable[Sequence[Any]], /
    ) -> AsyncCursor:
        """Run a statement once for each parameter set, on a new cursor."""
        return await self.cursor().executemany(operation, seq_of_parameters)

    async def executescript(self, sql_script: str, /) -> AsyncCursor:
        """Run the statements of a script in order; their rows are discarded."""
        return await self.cursor().executescript(sql_script)

    def set_trace_callback(self, trace_callback: Callable[[str], object] | None, /) -> None:
        """Call the function with each statement before it is sent; None removes it."""
        self._trace = trace_callback
        if self._executor is not None:
            self._executor.trace = trace_callback

    def iterdump(self, *_args: Any, **_options: Any) -> NoReturn:
        """Raise NotSupportedError: it would block the event loop; use `dqlite.dbapi`."""
        _blocks("iterdump")

    def backup(self, *_args: Any, **_options: Any) -> NoReturn:
        """Raise NotSupportedError: it would block the event loop; use `dqlite.dbapi`."""
        _blocks("backup")

    def serialize(self, *_args: Any, **_options: Any) -> NoReturn:
        """Raise NotSupportedError: it would block the event loop; use `dqlite.dbapi`."""
        _blocks("serialize")

    def interrupt(self) -> NoReturn:
        """Raise NotSupportedError: cancel the task to end a statement."""
        text = "interrupt() is not supported: cancel the task, or use asyncio.timeout()"
        raise NotSupportedError(text)

    async def __aenter__(self) -> AsyncConnection:
        """Connect."""
        await self._session()
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc_val: BaseException | None,
        exc_tb: TracebackType | None,
    ) -> None:
        """Commit, or roll back after an exception. The connection stays open."""
        if self.closed:
            return
        if exc_type is None:
            await self.commit()
        else:
            await self.rollback()

    def __repr__(self) -> str:
        """Show the address, the database and the state."""
        state = self._state_name()
        return f"<AsyncConnection address={self._address!r} database={self._database!r} {state}>"

    def __del__(self) -> None:
        """Warn if the connection was not closed."""
        executor = getattr(self, "_executor", None)
        if executor is None or executor.closed or executor.address is None:
            return
        session = executor.session
        if session is not None and session.foreign:  # forked: the parent process closes it
            return
        executor.discard()
        text = f"AsyncConnection to {self._address!r} was garbage-collected open; close it"
        warnings.warn(text, ResourceWarning, source=self, stacklevel=1)

    # Used by cursors.

    async def run(self, verb: str, sql: str, values: tuple[Any, ...]) -> StatementResult:
        """Run one statement; wait up to `busy_timeout` for the write lock."""
        return await self._run(await self._session(), verb, sql, values)

    async def run_script(self, script: str) -> None:
        """Run the statements of a script."""
        for index, (line, sql) in enumerate(scripts.statements(script)):
            with scripts.placed(index, line):
                await self.run(_native.statement_verb(sql), sql, ())

    @contextlib.asynccontextmanager
    async def alone(self) -> AsyncGenerator[None, None]:
        """Make other tasks wait until the end of the block."""
        executor = await self._session()
        block = await executor.enter_block(self._timeout)
        try:
            yield
        finally:
            if block is not None:
                executor.leave_block(block)

    async def _session(self) -> Executor:
        self.check_usable()
        loop = asyncio.get_running_loop()
        if self._loop not in {None, loop}:
            text = (
                "AsyncConnection is bound to a different event loop; it cannot be shared "
                "across loops or asyncio.run() calls"
            )
            raise InterfaceError(text)
        self._loop = loop
        if self._executor is not None:
            return self._executor
        if self._opening is None:
            self._opening = asyncio.Lock()
        async with self._opening:
            if self._executor is None:
                self.check_usable()
                executor = Executor(self._options(await self._open_bridge() or self._address))
                with connect_errors():
                    await self._open(executor)
                executor.trace = self._trace
                self._executor = self._core = executor
        return self._executor

    async def _open_bridge(self) -> DialBridge | None:
        if self._dial_func is None:
            return None
        self._close_bridge()
        with connect_errors():
            self._bridge = await DialBridge.open(
                self._dial_func, self._connect_timeout, [self._address]
            )
        return self._bridge

    def _close_bridge(self) -> None:
        bridge, self._bridge = self._bridge, None
        if bridge is not None and self._loop is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(bridge.close)

    async def _open(self, executor: Executor) -> None:
        try:
            await executor.open(self._connect_timeout)
            if self._session_mode == "read_only":
                await executor.perform(TYPED, "PRAGMA query_only = 1", ())
        except BaseException:
            executor.close()
            raise


def _blocks(method: str) -> NoReturn:
    text = f"{method}() is not supported: it would block the event loop; use dqlite.dbapi"
    raise NotSupportedError(text)
