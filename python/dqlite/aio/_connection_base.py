"""Properties, copies, query loggers and explicit transactions of an asyncio connection."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NoReturn

from dqlite import _native, exceptions
from dqlite._backup.database_files import fetch_to
from dqlite._connect_options import Timeout
from dqlite._core.consistency import Consistency
from dqlite._core.session_state import VERSION
from dqlite._core.unsupported import Unsupported
from dqlite._query_log import LoggedQuery, check_callback
from dqlite._sql.parameters import Params, arguments
from dqlite.aio._event_loop import in_thread
from dqlite.aio._executor import Executor
from dqlite.transaction import Mode, begin

if TYPE_CHECKING:
    from pathlib import Path

    from dqlite._backup.copies import BackupTarget

_RUN: Final = _native.Projection("result", "tuple")
_CELL: Final = _native.Projection("value", "tuple")


def refuse_released(*_args: Any) -> NoReturn:
    """Raise InterfaceError: the connection was returned to its pool."""
    text = "connection was released to its pool"
    raise exceptions.InterfaceError(text)


def check_control(autocommit: bool | int, isolation_level: str | None = "IMMEDIATE") -> None:
    """Raise NotSupportedError for implicit transactions."""
    if autocommit is True and isolation_level == "IMMEDIATE":
        return
    name = "isolation_level" if autocommit is True else "autocommit"
    text = f"{name} is for dqlite.aio.dbapi.connect(); here begin(), or transaction()"
    raise exceptions.NotSupportedError(text, outcome="not_sent")


class ConnectionBase(Unsupported):
    """The part of `Connection` that does not return rows."""

    def __init__(self, core: Executor) -> None:
        """Use an executor, which a pool may take back."""
        self._lent: Executor | None = core
        self._total_changes = 0

    @property
    def _core(self) -> Executor:
        if self._lent is None:
            refuse_released()
        return self._lent

    @property
    def database(self) -> str:
        """The name of the database."""
        return self._core.options.config.database

    @property
    def name(self) -> str:
        """The name given to `connect`, else that of the database."""
        return self._core.options.name

    @property
    def address(self) -> str | None:
        """The node of the current session, or None."""
        return self._core.address

    @property
    def session_number(self) -> int:
        """The number of sessions so far: 1 after connecting, one more after each reconnect."""
        return self._core.session_number

    @property
    def closed(self) -> bool:
        """The same as `is_closed`."""
        return self.is_closed()

    def is_closed(self) -> bool:
        """Return whether `close` or `terminate` was called, or the pool has the connection back."""
        return self._lent is None or self._lent.closed

    @property
    def in_transaction(self) -> bool:
        """The same as `is_in_transaction`."""
        return self._core.in_transaction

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
    def total_changes(self) -> int:
        """The number of rows that were changed through this object."""
        return self._total_changes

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

    @property
    def consistency(self) -> Consistency:
        """The consistency level; see `with_consistency`."""
        return self._core.options.consistency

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

    async def begin(self, mode: Mode = "immediate") -> None:
        """Begin a transaction that `commit` or `rollback` ends; all tasks take part in it."""
        await self._core.perform(_RUN, begin(mode), ())

    async def commit(self) -> None:
        """Commit the open transaction; nothing happens without one.

        Raises AmbiguousCommitError if the response is lost.
        """
        if self._core.in_transaction:
            await self._core.perform(_RUN, "COMMIT", ())

    async def rollback(self) -> None:
        """Roll back the open transaction; nothing happens without one."""
        core = self._core
        if not core.in_transaction:
            return
        try:
            await core.perform(_RUN, "ROLLBACK", ())
        except exceptions.OperationalError:
            if core.in_transaction:  # a statement with OR ROLLBACK may have ended it
                raise

    async def ping(self, timeout: Timeout = ...) -> bool:
        """Return whether the node of this connection is the live leader; False after `close`."""
        if self.is_closed():
            return False
        try:
            return bool(await self._core.perform(_CELL, "SELECT 1", (), timeout) == 1)
        except (exceptions.OperationalError, exceptions.ProtocolError):
            return False

    async def get_server_version(self) -> tuple[int, ...]:
        """Return the SQLite version of the server. Each session asks for it once."""
        core = self._core
        if core.server_version is not None and core.usable() and not core.closed:
            return core.server_version
        return core.learn_version(await core.perform(_CELL, VERSION, ()))

    async def iterdump(self, *, filter: str | None = None) -> AsyncIterator[str]:
        """Yield the database as SQL text, line by line, as `dqlite.Connection.iterdump` does."""
        from dqlite._backup import copies  # noqa: PLC0415 - it imports sqlite3

        lines = copies.iterdump(DatabaseFiles(self._core), filter)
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

        source = DatabaseFiles(self._core)
        options = {"pages": pages, "progress": progress, "name": name, "sleep": sleep}
        await in_thread(partial(copies.backup, source, target, **options))

    async def serialize(self, *, name: str = "main") -> bytes:
        """Return the database file, ready for ``sqlite3.Connection.deserialize``."""
        from dqlite._backup import copies  # noqa: PLC0415 - it imports sqlite3

        source = DatabaseFiles(self._core)
        return await in_thread(lambda: copies.serialize(source, name))

    def set_trace_callback(self, callback: Callable[[str], object] | None) -> None:
        """Call `callback` with each statement before it is sent; None turns this off."""
        if callback is not None:
            check_callback(callback)
        self._core.trace = callback
        self._core.update_fast_path()

    def add_query_logger(self, callback: Callable[[LoggedQuery], object]) -> None:
        """Call `callback` with a `LoggedQuery` after each statement.

        An exception of the callback reaches the caller of the statement. A pool removes the logger
        when the connection is returned.
        """
        check_callback(callback)
        if callback not in self._core.loggers:
            self._core.loggers.append(callback)
            self._core.update_fast_path()

    def remove_query_logger(self, callback: Callable[[LoggedQuery], object]) -> None:
        """Remove a query logger; nothing happens if it is not registered."""
        if callback in self._core.loggers:
            self._core.loggers.remove(callback)
            self._core.update_fast_path()

    def interrupt(self) -> NoReturn:
        """Raise NotSupportedError: cancel the task to end a statement."""
        text = "interrupt() is not available with asyncio: cancel the task, or use timeout="
        raise exceptions.NotSupportedError(text)

    async def execute_insert(self, sql: str, params: Params | Any = (), *more: Any) -> int | None:
        """Run an INSERT and return the row id."""
        result: _native.Result = await self._core.perform(_RUN, sql, arguments(params, more))
        self.count_changes(result)
        return result.lastrowid

    def count_changes(self, answer: object) -> None:
        """Add the rows that a statement changed to `total_changes`."""
        if isinstance(answer, _native.Result):
            self._total_changes += max(answer.rowcount, 0)


class DatabaseFiles:
    """Fetches the database files in another thread."""

    def __init__(self, core: Executor) -> None:
        """Use the options of `core`."""
        self._options = core.options

    def dump_to(self, directory: Path) -> None:
        """Write the leader's database file and its WAL to a directory."""
        config, timeout = self._options.config, self._options.timeout
        seconds = config.connect_timeout if timeout is None else timeout
        fetch_to(config, seconds, config.database, directory)
