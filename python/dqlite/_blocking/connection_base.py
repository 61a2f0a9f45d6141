"""Properties, copies and single statements of a synchronous connection."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from functools import partial
from typing import TYPE_CHECKING, Any

from dqlite import _native
from dqlite._backup.database_files import DatabaseFiles, fetch
from dqlite._blocking.executor import BlockingExecutor, finish
from dqlite._connect_options import Options, Timeout, deadline_after, seconds_left
from dqlite._core.connection import SharedConnection
from dqlite._core.transaction import all_or_nothing
from dqlite._core.transaction_control import TransactionControl

if TYPE_CHECKING:
    from pathlib import Path

    from dqlite._backup.copies import BackupTarget


class ConnectionBase(SharedConnection[BlockingExecutor]):
    """The part of `Connection` that does not know cursors and transactions."""

    def __init__(self, checked: Options, control: TransactionControl | None = None) -> None:
        """Start without a session; nothing is sent."""
        super().__init__(self._executor(checked))
        self._control = TransactionControl() if control is None else control
        self._on_connect: Callable[[Any], object] | None = None

    @property
    def on_connect(self) -> Callable[[Any], object] | None:
        """The function that is called for each new session; see `connect`."""
        return self._on_connect

    @on_connect.setter
    def on_connect(self, callback: Callable[[Any], object] | None) -> None:
        self._on_connect = callback
        self._core.on_connect = None if callback is None else partial(self._greet, callback)

    @property
    def statements(self) -> int:
        """The number of statements so far. For cursors."""
        return self._core.statements

    @property
    def readonly(self) -> int:
        """The number of read-only blocks around the running code. Private."""
        return self._core.readonly

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self._core.closed

    @property
    def transaction_broken(self) -> bool:
        """Whether the open transaction can only be rolled back."""
        return self._core.broken

    @property
    def timeout(self) -> float | None:
        """The default timeout of a call in seconds; None for no limit."""
        return self._core.options.timeout

    @timeout.setter
    def timeout(self, value: float | None) -> None:
        self._core.options = self._core.options._replace(timeout=value)

    @property
    def busy_timeout(self) -> float:
        """How long a statement waits for the write lock, in seconds."""
        return self._core.options.busy_timeout

    @busy_timeout.setter
    def busy_timeout(self, value: float) -> None:
        self._core.options = self._core.options._replace(busy_timeout=value)

    def staleness(self, timeout: Timeout = ...) -> float | None:
        """Return the maximum staleness of the next read, in seconds.

        The read includes all writes older than that. Returns None if the node cannot tell, because
        it has lost contact with the leader.
        """
        seconds = self._core.seconds(timeout)
        deadline = deadline_after(seconds)
        with self._core.connected(seconds, deadline) as session:
            return session.staleness(seconds_left(deadline))

    @property
    def server_version(self) -> tuple[int, ...]:
        """The SQLite version of the server. Each session asks for it once."""
        return finish(self._server_version())

    def iterdump(self, *, filter: str | None = None) -> Iterator[str]:
        """Yield the database as SQL text, line by line, as ``sqlite3`` does.

        All lines come from one consistent copy. `filter` is a LIKE pattern for names.
        """
        from dqlite._backup import copies  # noqa: PLC0415 - it imports sqlite3

        return copies.iterdump(self, filter)

    def backup(
        self,
        target: BackupTarget,
        *,
        pages: int = -1,
        progress: Callable[[int, int, int], object] | None = None,
        name: str = "main",
        sleep: float = 0.25,
    ) -> None:
        """Copy the database into a ``sqlite3.Connection`` or a file.

        The committed state of the leader is fetched first, then copied by Python's own ``sqlite3``;
        `pages`, `progress` ``(status, remaining, total)`` and `sleep` (seconds) are options of its
        ``backup``. A file is written under a temporary name and renamed at the end.
        """
        from dqlite._backup import copies  # noqa: PLC0415 - it imports sqlite3

        copies.backup(self, target, pages=pages, progress=progress, name=name, sleep=sleep)

    def serialize(self, *, name: str = "main") -> bytes:
        """Return the database file, ready for ``sqlite3.Connection.deserialize``."""
        from dqlite._backup import copies  # noqa: PLC0415 - it imports sqlite3

        return copies.serialize(self, name)

    def interrupt(self) -> None:
        """End the call that is running in another thread; nothing happens if there is none.

        This also ends calls of several statements, such as `executemany`, `executescript`,
        `bulk_load` and `run_transaction`, but not a `transaction` block. The call raises
        StatementTimeoutError with the text "interrupted", the code of SQLITE_INTERRUPT, and the
        same outcome as after a timeout. Our nodes also stop the statement; other servers finish it
        first. The connection stays usable; an open transaction can only be rolled back.
        """
        self._core.interrupt()

    def open(self) -> None:
        """Find the leader and open the database, unless there is a session. Private."""
        with self._core.connected(None, None):
            pass

    def perform(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        timeout: Timeout = ...,
        *,
        begins: bool = True,
    ) -> Any:
        """Run one statement and return its result in the shape of `projection`. Private."""
        return self._core.run(projection, sql, args, timeout, self._control if begins else None)

    def perform_many(
        self, projection: _native.Projection, sql: str, sets: Iterable[Any], timeout: Timeout
    ) -> Any:
        """Run one statement with each set of parameters; all take effect or none. Private."""
        core = self._core

        def send() -> Awaitable[Any]:
            return core.perform_sets(projection, sql, sets, core.seconds(timeout))

        with self.one_call():
            return finish(all_or_nothing(core, sql, send, timeout, self._control))

    def one_call(self, deadline: float | None = None) -> AbstractContextManager[object]:
        """Return a block whose statements end together, at `deadline` or an interrupt. Private."""
        return self._core.one_call(deadline)

    def enter_block(self, timeout: Timeout) -> object | None:
        """Lock out other threads; returns None inside a block of this thread. Private."""
        return finish(self._core.enter_block(timeout))

    def leave_block(self) -> None:
        """Let other threads in again. Private."""
        self._core.lock.leave_block()

    def pause(self, seconds: float, call: object = None) -> None:  # noqa: ARG002 - it was public
        """Sleep, but return early after an interrupt. Private."""
        finish(self._core.sleep(seconds))

    def break_transaction(self) -> None:
        """Allow only a rollback in the open transaction. Private."""
        self._core.mark(broken=True)

    def read_on(self, session: _native.Connection, stream: _native.Stream) -> None:
        """Wait until a stream has more rows or ends. For cursors."""
        core = self._core
        with core.lock.turn(core.seconds(...)):
            core.read_on(session, stream)

    def reader(self, session: _native.Connection, stream: _native.Stream) -> Callable[[], None]:
        """Return `read_on` for other threads, also if this thread is in a block. For cursors."""
        if self._core.lock.is_inside():
            return lambda: self._core.read_on(session, stream)
        return partial(self.read_on, session, stream)

    def dump_files(self) -> dict[str, bytes]:
        """Fetch the database file and its WAL from the leader, into memory. Private."""
        return fetch(self._core.options.config, self._files().seconds, self.database)

    def dump_to(self, directory: Path) -> None:
        """Write the database file and its WAL to a directory. Private."""
        self._files().dump_to(directory)

    def _implicit(self) -> TransactionControl:
        return self._control

    def _executor(self, checked: Options) -> BlockingExecutor:
        """Return the executor of a new connection."""
        return BlockingExecutor(checked)

    def _files(self) -> DatabaseFiles:
        return DatabaseFiles(self._core.options._replace(timeout=self._core.seconds(...)))

    @classmethod
    async def _greet(cls, callback: Callable[[Any], object], core: BlockingExecutor) -> None:
        """Call `on_connect` with a temporary connection that uses a new session."""
        guest = cls(core.options)
        guest._lent = core
        try:
            callback(guest)
        finally:
            core.session, core.closed = None, True
