# ruff: noqa: SLF001
# pyright: reportPrivateUsage=false
"""The synchronous connection."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Generator, Iterator
from typing import Any

from dqlite._blocking.connection_lock import ConnectionLock
from dqlite._blocking.executor import finish
from dqlite._core.functions import Callee
from dqlite.aio._discovery.dial_bridge import DialBridgeThread
from dqlite.connection import Connection as Native
from dqlite.exceptions import Error, ProgrammingError
from dqliteclient import DEFAULT_CLOSE_TIMEOUT_SECONDS, DEFAULT_TIMEOUT_SECONDS, DialFunc
from dqliteclient._validate import DEFAULT_MAX_CONTINUATION_FRAMES, DEFAULT_MAX_TOTAL_ROWS
from dqlitedbapi._calls import ConnectionCalls
from dqlitedbapi._connection_base import TYPED
from dqlitedbapi._cursor_base import StatementResult
from dqlitedbapi._unsupported import UnsupportedMethods
from dqlitedbapi.cursor import Cursor
from dqlitedbapi.exceptions import (
    connect_errors,
    raise_translated,
)

__all__ = ["Connection"]


class Connection(UnsupportedMethods, ConnectionCalls):
    """A connection to the leader, opened by its first use and not reopened after a loss.

    Each statement is committed automatically unless BEGIN was executed. ``with`` commits an open
    transaction, or rolls it back after an exception. It does not close the connection.
    """

    Cursor = Cursor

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
        check_same_thread: bool = True,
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
        same: Any = check_same_thread
        if not isinstance(same, bool):
            text = f"check_same_thread must be a bool, got {type(same).__name__}"
            raise ProgrammingError(text)
        self._thread = threading.get_ident() if same else None
        self._native: Native | None = None
        self._bridge: DialBridgeThread | None = None
        self._opening = ConnectionLock(self._database, Callee())

    def connect(self) -> None:
        """Find the leader and open the database now."""
        self.check_thread()
        self._session()

    def close(self) -> None:
        """Close the connection; the server rolls back an open transaction. Idempotent."""
        self.check_thread()
        self.force_close_transport()

    def interrupt(self) -> None:
        """Interrupt the running call of another thread; see `dqlite.Connection.interrupt`."""
        self.check_usable()
        if self._native is not None:
            self._native.interrupt()

    def set_trace_callback(self, trace_callback: Callable[[str], object] | None, /) -> None:
        """Call the function with each statement before it is sent; None removes it."""
        self.check_thread()
        self._trace = trace_callback
        if self._native is not None:
            self._native.set_trace_callback(trace_callback)

    def iterdump(self, *, filter: str | None = None) -> Iterator[str]:
        """Return the database as SQL statements; see `dqlite.Connection.iterdump`."""
        self.check_thread()
        return self._session().iterdump(filter=filter)

    def backup(self, target: Any, **options: Any) -> None:
        """Copy the database; see `dqlite.Connection.backup`."""
        self.check_thread()
        self._session().backup(target, **options)

    def serialize(self, *, name: str = "main") -> bytes:
        """Return the database file as bytes; see `dqlite.Connection.serialize`."""
        self.check_thread()
        return self._session().serialize(name=name)

    def __enter__(self) -> Connection:
        """Return the connection; no transaction begins."""
        return self

    # Used by cursors.

    def check_thread(self) -> None:
        """Raise ProgrammingError in another thread, InterfaceError in another process."""
        self._check_process()
        thread = threading.get_ident()
        if self._thread not in {None, thread}:
            text = (
                "dqlitedbapi objects created in a thread can only be used in that same thread. "
                f"The object was created in thread id {self._thread} "
                f"and this is thread id {thread}."
            )
            raise ProgrammingError(text)

    def run(self, verb: str, sql: str, values: tuple[Any, ...]) -> StatementResult:
        """Run one statement; wait up to `busy_timeout` for the write lock."""
        core = self._session()._core
        core.check_outside_call()
        return finish(self._run(core, verb, sql, values))

    def run_script(self, script: str) -> None:
        """Run the statements of a script."""
        native = self._session()
        try:
            native.executescript(script)
        except Error as error:
            self._invalidated |= native.address is None
            raise_translated(error)

    @contextlib.contextmanager
    def alone(self) -> Generator[None, None, None]:
        """Make other threads wait until the end of the block."""
        core = self._session()._core
        block = finish(core.enter_block(self._timeout))
        try:
            yield
        finally:
            if block is not None:
                core.leave_block(block)

    def _check_caller(self) -> None:
        self.check_thread()

    def _open_bridge(self) -> DialBridgeThread | None:
        if self._dial_func is None:
            return None
        self._close_bridge()
        with connect_errors():
            self._bridge = DialBridgeThread(self._dial_func, self._connect_timeout, [self._address])
        return self._bridge

    def _close_transport(self) -> None:
        if self._native is not None:
            self._native.close()
        self._close_bridge()

    def _close_bridge(self) -> None:
        bridge, self._bridge = self._bridge, None
        if bridge is not None:
            bridge.close()

    def _session(self) -> Native:
        self.check_usable()
        if self._native is not None:
            return self._native

        with self._opening.guard(), self._opening.turn(None):
            if self._native is None:
                native = Native(self._options(self._open_bridge() or self._address))
                native.set_trace_callback(self._trace)
                with connect_errors():
                    native._open_session()
                    if self._session_mode == "read_only":
                        native._perform(TYPED, "PRAGMA query_only = 1", ())
                self._core = native._core
                self._native = native
        return self._native
