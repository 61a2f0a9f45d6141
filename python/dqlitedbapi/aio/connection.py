"""The asyncio connection."""

from __future__ import annotations

import asyncio
import contextlib
import warnings
from collections.abc import AsyncGenerator, Callable
from typing import Any, NoReturn

from dqlite import _native
from dqlite._core.finalizer import skipped_at_exit
from dqlite._core.script import placed, statements
from dqlite.aio._discovery.dial_bridge import DialBridge
from dqlite.aio._executor import Executor
from dqlite.exceptions import (
    InterfaceError,
    NotSupportedError,
)
from dqlitedbapi._connection_base import TYPED
from dqlitedbapi._cursor_base import StatementResult
from dqlitedbapi._unsupported import UnsupportedMethods
from dqlitedbapi.aio._calls import AsyncConnectionCalls
from dqlitedbapi.aio.cursor import AsyncCursor
from dqlitedbapi.exceptions import (
    connect_errors,
)

__all__ = ["AsyncConnection"]


class AsyncConnection(UnsupportedMethods, AsyncConnectionCalls):
    """A connection to the leader, for the tasks of one event loop.

    It is opened by its first use and not reopened after a loss. Concurrent statements run one after
    the other. Each is committed automatically unless BEGIN was executed.
    """

    Cursor = AsyncCursor
    AsyncCursor = AsyncCursor

    _executor: Executor | None = None
    _bridge: DialBridge | None = None
    _opening: asyncio.Lock | None = None
    _loop: asyncio.AbstractEventLoop | None = None

    async def connect(self) -> None:
        """Find the leader and open the database now."""
        await self._session()

    async def close(self) -> None:
        """Close the connection; the server rolls back an open transaction. Idempotent."""
        self.force_close_transport()

    async def aclose(self) -> None:
        """Close it, as `close` does."""
        self.force_close_transport()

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

    @skipped_at_exit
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
        for index, (line, sql) in enumerate(statements(script)):
            with placed(index, line):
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

    def _close_transport(self) -> None:
        if self._executor is not None:
            self._executor.discard()
        self._close_bridge()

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
