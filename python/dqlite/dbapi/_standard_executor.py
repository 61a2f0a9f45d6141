"""The executor of a redirected connection: progress handlers, and tuning of local files."""

from __future__ import annotations

import threading
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from time import monotonic
from typing import Any, Final

from dqlite import _native, exceptions
from dqlite._blocking.executor import BlockingExecutor
from dqlite._core.cursor import leave
from dqlite._sql.text import pragma

_MIN_INTERVAL_S: Final = 0.05
"""Longer than a round trip, so that a handler does not take the network for SQLite's work."""
_INSTRUCTIONS_PER_SECOND: Final = 10_000_000

_NO_RESULT: Final = "PRAGMA fullfsync = 0"
_FILE_TUNING: Final = {
    "data_store_directory": _NO_RESULT,
    "journal_mode": "SELECT 'wal' AS journal_mode",
    "locking_mode": "SELECT 'normal' AS locking_mode",
    "page_size": _NO_RESULT,
    "soft_heap_limit": "SELECT 0 AS soft_heap_limit",
    "temp_store_directory": _NO_RESULT,
}
"""PRAGMAs that nodes refuse and that only tune a local file, with what runs in their place."""


class ProgressHandler:
    """Calls a function at intervals of the time for which a statement waits for its node."""

    def __init__(self, function: Callable[[], object], instructions: int) -> None:
        """Estimate the interval from a number of SQLite's instructions."""
        self._function = function
        self._interval = max(instructions / _INSTRUCTIONS_PER_SECOND, _MIN_INTERVAL_S)
        self.restart()

    def restart(self) -> None:
        """Begin the first interval of a statement."""
        self._left = self._interval
        self.has_interrupted = False

    @contextmanager
    def watching(self, interrupt: Callable[[], None]) -> Generator[None]:
        """Call the function in another thread, while this thread is blocked in a native call."""
        done = threading.Event()
        thread = threading.Thread(
            target=self._watch, args=(done, interrupt), name="dqlite-progress", daemon=True
        )
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def _watch(self, done: threading.Event, interrupt: Callable[[], None]) -> None:
        while not self.has_interrupted:
            due = monotonic() + self._left
            if self._left > 0 and done.wait(self._left):
                self._left = due - monotonic()
                return
            self._left = self._interval
            try:
                self.has_interrupted = bool(self._function())
            except Exception:  # noqa: BLE001 - it interrupts the statement, as in sqlite3
                self.has_interrupted = True
        interrupt()
        while not done.wait(_MIN_INTERVAL_S):  # a wait discards interrupts from before its start
            interrupt()


class StandardExecutor(BlockingExecutor):
    """Accepts what programs for ``sqlite3`` set on each connection."""

    progress: ProgressHandler | None = None

    def can_send_at_once(self, *, calls_loggers: bool = False) -> bool:
        """Return False if there is a progress handler, which only `send` calls."""
        return self.progress is None and super().can_send_at_once(calls_loggers=calls_loggers)

    def replace_pragma(self, error: exceptions.Error, sql: str) -> str | None:
        """Ignore the tuning of a file. As in SQLite, the answer has the setting that applies."""
        found = pragma(sql) if error.sqlite_errorname == "SQLITE_AUTH" else None
        if found is not None and found.name in _FILE_TUNING:
            return _FILE_TUNING[found.name]
        return super().replace_pragma(error, sql)

    def read_on(self, session: _native.Connection, stream: _native.Stream) -> None:
        """Wait until a stream has more rows or ends. The caller has the lock."""
        progress = self.progress
        try:
            if progress is not None and progress.has_interrupted:  # just as the last wait ended
                self.interrupt()
                self.check_interrupt(None)
            with nullcontext() if progress is None else progress.watching(self.interrupt):
                super().read_on(session, stream)
        except exceptions.StatementTimeoutError:
            leave(stream, session)  # the next statement would buffer the rest
            raise

    async def send(
        self,
        session: _native.Connection,
        projection: _native.Projection,
        sql: str,
        *args: Any,
        **options: Any,
    ) -> Any:
        with self._watching(sql):
            return await super().send(session, projection, sql, *args, **options)

    async def _send_sets(
        self,
        session: _native.Connection,
        projection: _native.Projection,
        sql: str,
        *args: Any,
        **options: Any,
    ) -> Any:
        with self._watching(sql):
            return await super()._send_sets(session, projection, sql, *args, **options)

    def _watching(self, sql: str) -> AbstractContextManager[None]:
        # An interrupt would leave the outcome of a COMMIT unknown.
        if self.progress is None or _native.statement_kind(sql) in {"begin", "commit", "rollback"}:
            return nullcontext()
        self.progress.restart()
        return self.progress.watching(self.interrupt)
