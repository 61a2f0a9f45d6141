# ruff: noqa: SLF001
# pyright: reportPrivateUsage=false
"""The connection of `dqlite.aio.dbapi`, and `connect` with the arguments of aiosqlite."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterable, Sequence
from copy import copy
from functools import cached_property, partial
from types import EllipsisType, TracebackType
from typing import Any, TypeVar

from dqlite import _native, exceptions
from dqlite._connect_options import TLS
from dqlite._core.consistency import Consistency, ReadLevel
from dqlite._core.cursor import BatchResult
from dqlite._core.executor import RUN
from dqlite._core.options import BYTES_MAX, Secret, Target, Types
from dqlite._core.script import run_script
from dqlite._core.transaction_control import (
    AiosqliteControl,
    SessionMode,
    TransactionControl,
    WriteTransactionControl,
)
from dqlite._sql.parameters import Params, converted, one_set
from dqlite.aio._executemany import perform_many
from dqlite.aio._executor import Executor
from dqlite.aio._pending import PendingResult, PendingValue
from dqlite.aio.connection import Connection as Native
from dqlite.aio.dbapi._native_view import NativeView
from dqlite.aio.dbapi.cursor import Cursor
from dqlite.aio.leases import Lease
from dqlite.aio.queues import Queue
from dqlite.aio.watch import Watch
from dqlite.dbapi import _declared_types
from dqlite.dbapi._adapters import FOR_FRAMEWORKS, WITH_DEFAULTS, adapted
from dqlite.dbapi._pep249 import ErrorAttributes, sqlite3_options
from dqlite.rows import RowFactory

__all__ = ["Connection", "connect"]

T = TypeVar("T")


class Connection(ErrorAttributes, Coroutine[Any, Any, "Connection"]):
    """A connection with implicit transactions; rows are tuples.

    ``await`` or ``async with`` opens it. All tasks that use it share the event loop and the
    transaction; their calls run one after the other.
    """

    def __init__(self, core: Executor, control: TransactionControl) -> None:
        """Made by `connect`."""
        self._core = core
        self._native = Native(core)
        self._control = control
        self._owes_commit = False
        """A property has ended the transaction. It cannot wait, so the next call sends COMMIT."""
        self._others: dict[ReadLevel, Connection] = {}
        self.row_factory: RowFactory | None = None
        """The type of rows of new cursors; None for tuples. See `dqlite.rows`."""
        self._text_factory: Callable[[bytes], Any] = str
        self.detect_types = 0
        """``PARSE_COLNAMES``, ``PARSE_DECLTYPES``, both combined, or 0."""
        self.converters = FOR_FRAMEWORKS
        """The converters that `detect_types` applies. For cursors."""

    @property
    def text_factory(self) -> Callable[[bytes], Any]:
        """The type of TEXT values: ``str``, or a function that is called with their bytes."""
        return self._text_factory

    @text_factory.setter
    def text_factory(self, value: Callable[[bytes], Any]) -> None:
        self._text_factory = value
        self._core.use_text_factory(value)

    @property
    def native(self) -> Native:
        """The same connection with the methods of `dqlite.aio`.

        ``(await conn.native.execute(sql)).fetch_arrow()`` returns Arrow data. Its statements begin
        the same implicit transaction as those of `execute`, so its writes need a `commit`.
        """
        return self._owner

    @property
    def closed(self) -> bool:
        """Whether `close` was called, or the session is lost and reconnect is off."""
        core = self._core
        lost = core.leader_session is not None and core.leader_session.closed
        return core.closed or (lost and not core.options.reconnect)

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open, according to the server's last response."""
        return self._core.in_transaction and not self._owes_commit

    @property
    def autocommit(self) -> bool | int:
        """See `dqlite.dbapi.connect`. A transaction must end before it changes to or from True."""
        return self._control.autocommit

    @autocommit.setter
    def autocommit(self, value: bool | int) -> None:
        if self.in_transaction and (value is True) != self._control.is_autocommit:
            text = "commit or roll back before autocommit is changed"
            raise exceptions.ProgrammingError(text, outcome="not_sent")
        self._control.autocommit = value

    @property
    def isolation_level(self) -> str | None:
        """The mode of implicit transactions; see `dqlite.dbapi.connect`.

        Setting None commits an open transaction, as in ``sqlite3``. The next call sends the COMMIT,
        also if it is `rollback` or `close`.
        """
        return self._control.isolation_level

    @isolation_level.setter
    def isolation_level(self, value: str | None) -> None:
        self._control.isolation_level = value
        if value is None and self._control.is_legacy:
            self._owes_commit = self._core.in_transaction

    @property
    def total_changes(self) -> int:
        """The number of rows that were changed through this connection."""
        of_native = self._owner.total_changes if "_owner" in vars(self) else 0
        return self._native.total_changes + of_native

    @property
    def session_mode(self) -> SessionMode:
        """How transactions begin under ``autocommit=False``; setting it makes that the default."""
        return self._control.session_mode

    @session_mode.setter
    def session_mode(self, value: SessionMode) -> None:
        self._control.session_mode = value

    @property
    def consistency(self) -> Consistency:
        """The consistency level; see `with_consistency`."""
        return self._core.options.consistency

    def with_consistency(
        self,
        consistency: Consistency,
        *,
        max_staleness: float | None = None,
        leader_fallback: bool = False,
    ) -> Connection:
        """Return a connection with another consistency level, as `dqlite.Connection` does."""
        self._check_open()
        level = ReadLevel(consistency, max_staleness, leader_fallback)
        if level not in self._others:
            core = Executor(self._core.options.at_level(level))
            core.callee.table = self._core.callee.table
            other = self._others[level] = Connection(core, copy(self._control))
            other.row_factory, other.text_factory = self.row_factory, self.text_factory
            other.detect_types, other.converters = self.detect_types, self.converters
        return self._others[level]

    def cursor(self) -> Cursor:
        """Return a new cursor."""
        self._check_open()
        return Cursor(self)

    def execute(
        self, sql: str, params: Params | None = (), *, parameters: Params | None = None
    ) -> PendingResult[Cursor]:
        """Run one statement on a new cursor, and return the cursor."""
        return self.cursor().execute(sql, params, parameters=parameters)

    def executemany(self, sql: str, sets: Iterable[Params], /) -> PendingResult[Cursor]:
        """Run a statement once for each set of parameters, and return a new cursor."""
        return self.cursor().executemany(sql, sets)

    def executescript(self, script: str, /) -> PendingResult[Cursor]:
        """Run the statements of a script one after the other, and return a new cursor."""
        return self.cursor().executescript(script)

    def execute_fetchall(
        self, sql: str, params: Params | None = (), *, parameters: Params | None = None
    ) -> PendingValue[list[Any]]:
        """Run one statement and return all rows."""

        async def rows() -> list[Any]:
            return await (await self.execute(sql, params, parameters=parameters)).fetchall()

        return PendingValue(rows())

    def execute_insert(
        self, sql: str, params: Params | None = (), *, parameters: Params | None = None
    ) -> PendingValue[tuple[int | None]]:
        """Run an INSERT and return a row with the id of the inserted row, as aiosqlite does."""

        async def row() -> tuple[int | None]:
            return ((await self.execute(sql, params, parameters=parameters)).lastrowid,)

        return PendingValue(row())

    def iterdump(self, *, filter: str | None = None) -> AsyncIterator[str]:
        """Yield the database as SQL text, line by line, as `dqlite.Connection.iterdump` does."""
        return self._native.iterdump(filter=filter)

    async def backup(self, target: Any, **options: Any) -> None:
        """Copy the database into a file or a ``sqlite3`` connection; see `native`."""
        await self._native.backup(target, **options)

    async def set_trace_callback(self, callback: Callable[[str], object] | None) -> None:
        """Call `callback` with each statement before it is sent; None turns this off."""
        self._native.set_trace_callback(callback)

    async def create_function(
        self,
        name: str,
        num_params: int,
        func: Callable[..., Any] | None,
        deterministic: bool = False,
    ) -> None:
        """Let SQL call `func`, in the event loop; see `dqlite.Connection.create_function`."""
        self._native.create_function(name, num_params, func, deterministic=deterministic)

    async def create_aggregate(
        self, name: str, num_params: int, aggregate_class: Callable[[], Any] | None
    ) -> None:
        """Define an aggregate; see `dqlite.Connection.create_aggregate`."""
        self._native.create_aggregate(name, num_params, aggregate_class)

    async def create_window_function(
        self, name: str, num_params: int, aggregate_class: Callable[[], Any] | None
    ) -> None:
        """Define a window function; see `dqlite.Connection.create_window_function`."""
        self._native.create_window_function(name, num_params, aggregate_class)

    async def create_collation(self, name: str, callback: Callable[[str, str], int] | None) -> None:
        """Define an order of texts; see `dqlite.Connection.create_collation`."""
        self._native.create_collation(name, callback)

    async def set_authorizer(self, authorizer_callback: Callable[..., int] | None) -> None:
        """Allow or deny each part of a statement; see `dqlite.Connection.set_authorizer`."""
        self._native.set_authorizer(authorizer_callback)

    async def interrupt(self) -> None:
        """Raise NotSupportedError: cancel the task to end a statement."""
        self._native.interrupt()

    def queue(self, name: str, **options: Any) -> Queue:
        """Return a job queue; see `dqlite.Connection.queue`. A put is a write like any other."""
        return self._owner.queue(name, **options)

    def lease(self, name: str, ttl: float = 10.0, *, timeout: float | None = None) -> Lease:
        """Return a lease; see `dqlite.Connection.lease`."""
        return self._owner.lease(name, ttl, timeout=timeout)

    def watch(self, sql: str, *args: Any) -> Watch:
        """Return a live query; see `dqlite.Connection.watch`."""
        return self._native.watch(sql, *args)

    async def position(self) -> str:
        """Return a position that includes all that this connection has written or read."""
        return await self._in_turn(self._native.position)

    async def wait_for_position(self, position: str) -> None:
        """Wait until the node has reached the `position` of another connection."""
        await self._in_turn(self._native.wait_for_position, position)

    async def commit(self) -> None:
        """Commit the open transaction; nothing happens without one."""
        await self._in_turn(self._end, "COMMIT")

    async def rollback(self) -> None:
        """Roll back the open transaction; nothing happens without one."""
        await self._in_turn(self._end, "ROLLBACK")

    async def ping(self) -> bool:
        """Return whether the node of this connection is the live leader."""
        return await self._native.ping()

    async def close(self) -> None:  # pyright: ignore[reportIncompatibleMethodOverride] - aiosqlite
        """Close the session after earlier calls; an open transaction is rolled back. Idempotent."""
        try:
            await self._in_turn(self._native.close)
        except exceptions.ClosedError:
            pass
        finally:
            self.terminate()

    def terminate(self) -> None:
        """Close the session without an event loop."""
        while self._others:
            self._others.popitem()[1].terminate()
        if "_owner" in vars(self):
            self._owner.terminate()
        self._native.terminate()

    def stop(self) -> None:
        """Call `terminate`; aiosqlite has this name."""
        self.terminate()

    # These raise NotSupportedError.
    set_progress_handler = Native.set_progress_handler
    enable_load_extension = Native.enable_load_extension
    load_extension = Native.load_extension
    blobopen = Native.blobopen
    deserialize = Native.deserialize
    getlimit = Native.getlimit
    setlimit = Native.setlimit
    getconfig = Native.getconfig
    setconfig = Native.setconfig
    xid = Native.xid
    tpc_begin = Native.tpc_begin
    tpc_prepare = Native.tpc_prepare
    tpc_commit = Native.tpc_commit
    tpc_rollback = Native.tpc_rollback
    tpc_recover = Native.tpc_recover

    def __await__(self) -> Generator[Any, Any, Connection]:
        """Find the leader and open the database, unless that was done; return the connection."""
        return self._open().__await__()

    def send(self, value: Any, /) -> Any:
        """Resume the opening, for ``asyncio.create_task(connect(...))``."""
        return self._opening.send(value)

    def throw(self, *error: Any) -> Any:
        """Raise an exception in the opening."""
        return self._opening.throw(*error)

    async def __aenter__(self) -> Connection:
        """Open the connection and return it; no transaction begins."""
        return await self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Close the connection; changes that were not committed are lost."""
        await self.close()

    # For cursors.

    async def _run_in_turn(
        self, sql: str, params: Params
    ) -> tuple[_native.Result | None, Sequence[str]]:
        """Run one statement; return its result and the types for converters."""
        return await self._in_turn(self._run, sql, params)

    async def _run_each_in_turn(
        self, sql: str, sets: Iterable[Params]
    ) -> tuple[BatchResult, Sequence[str]]:
        """Run one statement with each set of parameters; all take effect or none."""
        return await self._in_turn(self._run_each, sql, sets)

    async def _run_script_in_turn(self, script: str) -> None:
        """Run the statements of a script."""
        count = self._native._count_changes
        await self._in_turn(run_script, self._core, script, ..., self._control, count)

    def _implicit(self) -> TransactionControl:
        """Return the rules for implicit transactions."""
        return self._control

    async def _in_turn(self, work: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> T:
        """Run `work` after earlier calls, and before later ones.

        Whether a call sends BEGIN or COMMIT depends on what the calls before it have done.
        """
        self._check_open()
        block = await self._core.enter_block(..., is_transaction=False)
        try:
            self._check_open()
            if self._owes_commit:
                self._owes_commit = False
                await self._core.commit()
            return await work(*args)
        finally:
            if block is not None:
                self._core.leave_block(block)

    @cached_property
    def _owner(self) -> Native:
        return NativeView(self._core, self._control, partial(self._in_turn, _nothing))

    @cached_property
    def _opening(self) -> Coroutine[Any, Any, Connection]:
        return self._open()

    async def _open(self) -> Connection:
        self._check_open()
        if self._core.session is None:
            await self._in_turn(self._core.open)
        return self

    async def _end(self, sql: str) -> None:
        self._core.check_end(sql)
        await self._core.end_delayed_commits()
        if self._control.manual and self._core.in_transaction:
            await self._core.perform(RUN, sql, ())

    async def _ask_declared_types(self, sql: str) -> Sequence[str]:
        if _declared_types.are_needed(sql, self.detect_types, self.converters):
            with _declared_types.unless_unsupported():
                text = _native.strip_comments(sql)
                cell = self._core.projections.cell(0)
                answer = await self._core.perform(cell, _declared_types.QUERY, (text,))
                return _declared_types.names(answer)
        return ()

    async def _run(self, sql: str, params: Params) -> tuple[_native.Result | None, Sequence[str]]:
        declared = await self._ask_declared_types(sql) if self.detect_types else ()

        projection = self._core.projections.shaped("tuple")
        done: _native.Result | None = await self._core.perform(
            projection, sql, one_set(adapted(params)), ..., self._control
        )
        self._native._count_changes(done)
        return done, declared

    async def _run_each(
        self, sql: str, sets: Iterable[Params]
    ) -> tuple[BatchResult, Sequence[str]]:
        declared = await self._ask_declared_types(sql)

        result, projection = BatchResult(), self._core.projections.shaped("tuple")
        done = await perform_many(
            self._core, projection, sql, converted(adapted, sets), ..., self._control
        )
        self._native._count_changes(done)
        result.add(done)
        return result, declared

    def _check_open(self) -> None:
        if self._core.closed:
            text = "connection is closed"
            raise exceptions.NotConnectedError(text)


async def _nothing() -> None:
    pass


def connect(
    database: Target | None = None,
    *,
    autocommit: bool | int | EllipsisType = ...,
    isolation_level: str | None = "IMMEDIATE",
    statement_timeout: float | None = 60.0,
    tls: TLS | bool | None = None,
    secret: Secret | None = None,
    connect_timeout: float | Any = ...,
    busy_timeout: float = 5.0,
    types: Types = "raw",
    reconnect: bool = True,
    name: str | None = None,
    cached_statements: int = 128,
    max_rows: int | None = None,
    max_frame_bytes: int = BYTES_MAX,
    max_buffered_bytes: int = BYTES_MAX,
    foreign_keys: bool = False,
    consistency: Consistency | EllipsisType = ...,
    max_staleness: float | None = None,
    leader_fallback: bool = False,
    timeout: float | None = None,
    detect_types: int = 0,
    check_same_thread: bool = True,
    uri: bool = False,
    iter_chunk_size: int = 64,
) -> Connection:
    """Return a `Connection`; ``await`` or ``async with`` finds the leader and opens the database::

        async with dqlite.aio.dbapi.connect("dqlite://h1:9001/app") as conn: ...

    The arguments are those of `dqlite.dbapi.connect`, and so are their defaults. With
    ``autocommit=False``, the first statement that may write begins a transaction, also one that
    changes the schema; set `Connection.session_mode` to ``"deferred"`` if reads before it must
    belong to the transaction. `busy_timeout` limits the wait for the write lock, in seconds;
    `timeout` is its name in ``sqlite3``. `check_same_thread`, `uri` and `iter_chunk_size` have no
    effect. The end of the block closes the connection.
    """
    checked = sqlite3_options(locals(), busy_timeout if timeout is None else timeout)
    control = (
        AiosqliteControl(isolation_level)
        if autocommit is ...
        else WriteTransactionControl(autocommit, isolation_level)
    )
    made = Connection(Executor(checked), control)
    made.detect_types, made.converters = int(detect_types), WITH_DEFAULTS
    return made
