"""Properties and copies of an asyncio connection."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn

from dqlite import _native, exceptions
from dqlite._backup.database_files import DatabaseFiles
from dqlite._connect_options import Timeout
from dqlite._core.connection import SharedConnection
from dqlite._core.executor import RUN
from dqlite._sql.parameters import Params, arguments
from dqlite.aio._event_loop import in_thread
from dqlite.aio._executor import Executor

if TYPE_CHECKING:
    from dqlite._backup.copies import BackupTarget


def check_control(autocommit: bool | int, isolation_level: str | None = "IMMEDIATE") -> None:
    """Raise NotSupportedError for implicit transactions."""
    if autocommit is True and isolation_level == "IMMEDIATE":
        return
    name = "isolation_level" if autocommit is True else "autocommit"
    text = f"{name} is for dqlite.aio.dbapi.connect(); here begin(), or transaction()"
    raise exceptions.NotSupportedError(text, outcome="not_sent")


class ConnectionBase(SharedConnection[Executor]):
    """The part of `Connection` that does not return rows."""

    @property
    def closed(self) -> bool:
        """The same as `is_closed`."""
        return self.is_closed()

    def is_closed(self) -> bool:
        """Return whether `close` or `terminate` was called, or the pool has the connection back."""
        return self._lent is None or self._lent.closed

    def is_in_transaction(self) -> bool:
        """Return whether a transaction is open, according to the server's last response."""
        return self._core.in_transaction

    @property
    def autocommit(self) -> bool:
        """Always True; connections of `dqlite.aio.dbapi` support other values.

        Other values are a NotSupportedError. Several tasks may share this connection, and an
        implicit transaction of one task would include statements of the others.
        """
        return True

    @autocommit.setter
    def autocommit(self, value: bool | int) -> None:
        check_control(value)

    @property
    def isolation_level(self) -> str | None:
        """Always ``"IMMEDIATE"``, the default mode of `begin` and `transaction`.

        Other values are a NotSupportedError.
        """
        return "IMMEDIATE"

    @isolation_level.setter
    def isolation_level(self, value: str | None) -> None:
        check_control(True, value)

    @property
    def server_version(self) -> tuple[int, ...]:
        """The SQLite version of the server, after a call of `get_server_version`.

        InterfaceError if this session has not asked for it yet, as a property cannot wait.
        """
        known = self._core.server_version
        if known is None:
            text = "server_version is not known in this session: await get_server_version() first"
            raise exceptions.InterfaceError(text)
        return known

    @property
    def timeout(self) -> float | None:
        """The default timeout of a call in seconds; None for no limit."""
        return self._core.options.timeout

    @property
    def busy_timeout(self) -> float:
        """How long a statement waits for the write lock, in seconds."""
        return self._core.options.busy_timeout

    async def staleness(self, timeout: Timeout = ...) -> float | None:
        """Return the maximum staleness of a read; see `dqlite.Connection.staleness`.

        This uses a separate, short-lived session.
        """
        options = self._core.options
        given = options.timeout if timeout is ... else timeout
        seconds = options.config.connect_timeout if given is None else given

        def ask() -> float | None:
            session = _native.dial(options.config, seconds)
            try:
                return session.staleness(seconds)
            finally:
                session.terminate()

        return await in_thread(ask)

    async def get_server_version(self) -> tuple[int, ...]:
        """Return the SQLite version of the server. Each session asks for it once."""
        return await self._server_version()

    async def iterdump(self, *, filter: str | None = None) -> AsyncIterator[str]:
        """Yield the database as SQL text, line by line, as `dqlite.Connection.iterdump` does."""
        from dqlite._backup import copies  # noqa: PLC0415 - it imports sqlite3

        lines = copies.iterdump(DatabaseFiles(self._core.options), filter)
        while batch := await in_thread(partial(copies.next_lines, lines)):
            for line in batch:
                yield line

    async def backup(
        self,
        target: BackupTarget,
        *,
        pages: int = -1,
        progress: Callable[[int, int, int], object] | None = None,
        name: str = "main",
        sleep: float = 0.25,
    ) -> None:
        """Copy the database into a file, or into a ``sqlite3.Connection`` that any thread may use.

        This runs `dqlite.Connection.backup` in a thread, which also calls `progress`.
        """
        from dqlite._backup import copies  # noqa: PLC0415 - it imports sqlite3

        source = DatabaseFiles(self._core.options)
        options = {"pages": pages, "progress": progress, "name": name, "sleep": sleep}
        await in_thread(partial(copies.backup, source, target, **options))

    async def serialize(self, *, name: str = "main") -> bytes:
        """Return the database file, ready for ``sqlite3.Connection.deserialize``."""
        from dqlite._backup import copies  # noqa: PLC0415 - it imports sqlite3

        source = DatabaseFiles(self._core.options)
        return await in_thread(lambda: copies.serialize(source, name))

    def interrupt(self) -> NoReturn:
        """Raise NotSupportedError: cancel the task to end a statement."""
        text = "interrupt() is not available with asyncio: cancel the task, or use timeout="
        raise exceptions.NotSupportedError(text)

    async def execute_insert(self, sql: str, params: Params | Any = (), *more: Any) -> int | None:
        """Run an INSERT and return the row id."""
        result: _native.Result = await self._core.perform(RUN, sql, arguments(params, more))
        self.count_changes(result)
        return result.lastrowid
