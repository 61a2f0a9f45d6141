"""Properties, copies and query loggers of a connection."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from time import monotonic
from typing import TYPE_CHECKING

from dqlite._blocking.executor import Executor
from dqlite._connect_options import Timeout, seconds_left
from dqlite._core.consistency import Consistency
from dqlite._core.session_state import VERSION
from dqlite._core.unsupported import Unsupported
from dqlite._query_log import LoggedQuery, check_callback

if TYPE_CHECKING:
    from dqlite._backup.copies import BackupTarget


class ConnectionBase(Unsupported, Executor):
    """The part of `Connection` that does not run statements."""

    @property
    def database(self) -> str:
        """The name of the database."""
        return self._state.options.config.database

    @property
    def name(self) -> str:
        """The name given to `connect`, or that of the database."""
        return self._state.options.name

    @property
    def address(self) -> str | None:
        """The node of the current session, or None."""
        return self._state.address

    @property
    def session_number(self) -> int:
        """The number of sessions so far: 1 after connecting, one more after each reconnect."""
        return self._state.session_number

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self._state.closed

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open, according to the server's last response."""
        return self._state.in_transaction

    @property
    def transaction_broken(self) -> bool:
        """Whether the open transaction can only be rolled back."""
        return self._state.broken

    @property
    def timeout(self) -> float | None:
        """The default timeout of a call in seconds; None for no limit."""
        return self._state.options.timeout

    @timeout.setter
    def timeout(self, value: float | None) -> None:
        self._state.options = self._state.options._replace(timeout=value)

    @property
    def busy_timeout(self) -> float:
        """How long a statement waits for the write lock, in seconds."""
        return self._state.options.busy_timeout

    @busy_timeout.setter
    def busy_timeout(self, value: float) -> None:
        self._state.options = self._state.options._replace(busy_timeout=value)

    @property
    def consistency(self) -> Consistency:
        """The consistency level; see `with_consistency`."""
        return self._state.options.consistency

    def staleness(self, timeout: Timeout = ...) -> float | None:
        """Return the maximum staleness of the next read, in seconds.

        The read includes all writes older than that. Returns None if the node cannot tell, because
        it has lost contact with the leader.
        """
        seconds = self._seconds(timeout)
        deadline = None if seconds is None else monotonic() + seconds
        with self._connection_lock.turn(seconds):
            self._start_statement()
            session = self._ready(deadline)
            return session.staleness(seconds_left(deadline, monotonic()))

    @property
    def server_version(self) -> tuple[int, ...]:
        """The SQLite version of the server. Each session asks for it once."""
        known = self._state.server_version
        if known is not None and self._state.usable() and not self.closed:
            return known
        cell = self._state.projections.cell(0)
        return self._state.learn_version(self.perform(cell, VERSION, (), begins=False))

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

    def set_trace_callback(self, callback: Callable[[str], object] | None) -> None:
        """Call `callback` with each statement before it is sent; None turns this off."""
        if callback is not None:
            check_callback(callback)
        self._trace = callback

    def add_query_logger(self, callback: Callable[[LoggedQuery], object]) -> None:
        """Call `callback` with a `LoggedQuery` after each statement::

            conn.add_query_logger(lambda query: print(f"{query.elapsed:.4f} s  {query.sql}"))

        An exception of the callback reaches the caller of the statement.
        """
        check_callback(callback)
        if callback not in self._loggers:
            self._loggers.append(callback)

    def remove_query_logger(self, callback: Callable[[LoggedQuery], object]) -> None:
        """Remove a query logger; nothing happens if it is not registered."""
        if callback in self._loggers:
            self._loggers.remove(callback)
