# ruff: noqa: SLF001
# pyright: reportPrivateUsage=false
"""The connections that a `ConnectionPool` lends: opening, callbacks and return."""

from __future__ import annotations

import selectors
import threading
import warnings
from collections.abc import Awaitable, Callable
from functools import partial
from time import monotonic
from types import TracebackType
from typing import Any, NamedTuple, TypeAlias

from dqlite import _native, exceptions
from dqlite._blocking.executor import BlockingExecutor, finish
from dqlite._core import lending
from dqlite._core.cursor import ALL_ROWS
from dqlite._core.finalizer import skipped_at_exit
from dqlite._core.options import Options, Timeout, deadline_after
from dqlite._core.pool_state import PoolLimits
from dqlite._core.session.session_setup import set_up
from dqlite._core.session.session_state import refuse_released
from dqlite._core.transaction_control import TransactionControl
from dqlite._core.unread_rows import UnreadRows
from dqlite._pool.session_pool import SessionMember, SessionPool
from dqlite.connection import Connection
from dqlite.cursor import Cursor
from dqlite.rows import RowFactory

Hook: TypeAlias = Callable[[Connection], object]
"""A callback of the pool. It receives a connection; its result is ignored."""


class LendingSettings(NamedTuple):
    """The callbacks of a pool, and the settings that each borrowed connection starts with."""

    init: Hook | None
    check: Hook | None
    setup: Hook | None
    reset: Hook | None
    row_factory: RowFactory | None
    new_control: Callable[[], TransactionControl]


class Lender(SessionPool):
    """Opens the sessions of a pool and calls its callbacks, without holding the lock."""

    def __init__(self, options: Options, limits: PoolLimits, settings: LendingSettings) -> None:
        """Start empty; `fill` connects."""
        super().__init__(options, limits)
        self.settings = settings

    def fill(self, timeout: float | None = None) -> None:
        """Open the connections that are missing up to `min_size`, in parallel."""
        config = self.options.config
        seconds = config.connect_timeout
        if timeout is not None:
            seconds = min(seconds, timeout)

        members = self.add_missing()
        dials = [_native.Dial(config, seconds) for _ in members]
        try:
            for member, dial in zip(members, dials, strict=True):
                _wait_readable(dial)
                session = dial.result()
                try:
                    finish(set_up(member.connection, session, monotonic() + seconds))
                except BaseException:
                    session.terminate()
                    raise
                member.connection.adopt(session)
                finish(lending.connect(self, member, self._callbacks(member, None), None))
        except BaseException:
            for dial in dials:
                dial.cancel()
            for member in members:
                self.forget(member)
            raise

        for member in members:
            self.take_back(member)

    def lend(self, pool: object, seconds: float | None) -> PooledConnection:
        """Return a connection with a working session; wait for up to `seconds`."""
        deadline = deadline_after(seconds)
        member = self.acquire(seconds)
        connection = PooledConnection(self, member, pool)
        try:
            self._prepare(connection, member, deadline)
        except BaseException:
            connection._detach()
            self.forget(member)
            raise

        # From here on, the caller can pass the connection to another thread.
        member.connection.lock.is_with_pool = False
        return connection

    def reclaim(self, lent: PooledConnection, member: SessionMember) -> None:
        """Clean a connection and return it to the pool."""
        # A signal handler that closes the pool during this call must not wait for the connection.
        member.connection.lock.lend_to(threading.get_ident())
        if member.connection.is_in_call():
            member.connection.close()  # the interrupted call would go on beside the next borrower

        reset = self.settings.reset
        try:
            lent._clean()
            if reset is not None and not member.connection.closed:
                reset(lent)
        except BaseException:
            lent._detach()
            self.forget(member)
            raise
        lent._detach()
        self.take_back(member)

    def _prepare(
        self, connection: PooledConnection, member: SessionMember, deadline: float | None
    ) -> None:
        """Make sure that the borrower gets a working session."""
        if member.is_expired():
            member.connection.terminate()

        finish(lending.prepare(self, member, self._callbacks(member, connection), deadline))

    def _callbacks(
        self, member: SessionMember, connection: PooledConnection | None
    ) -> _Callbacks | None:
        settings = self.settings
        if settings.init is None and settings.check is None and settings.setup is None:
            return None
        return _Callbacks(self, member, connection)


class _Callbacks(NamedTuple):
    """Calls the functions of the program for one loan, or for a connection that stays idle."""

    lender: Lender
    member: SessionMember
    connection: PooledConnection | None

    async def call_init(self, core: BlockingExecutor) -> None:
        init = self.lender.settings.init
        if init is None:
            return

        connection = PooledConnection(self.lender, self.member, None)
        try:
            with core.running_init(connection._as_hook(init)):
                init(connection)
        finally:
            connection._detach()

    async def call_check(self, _core: BlockingExecutor, /) -> None:
        self._call(self.lender.settings.check)

    async def call_setup(self, _core: BlockingExecutor, /) -> None:
        self._call(self.lender.settings.setup)

    def check_failed(self, error: exceptions.Error) -> exceptions.Error:
        return error

    def _call(self, hook: Hook | None) -> None:
        if hook is not None and self.connection is not None:
            hook(self.connection)


class PooledConnection(Connection):
    """A borrowed connection; the end of a ``with`` block returns it to the pool."""

    def __init__(self, lender: Lender, member: SessionMember, pool: object) -> None:
        """Wrap a member of the pool; see `ConnectionPool.acquire`."""
        self._lender: Lender | None = lender
        """None after the return."""
        self._member = member
        self._pool = pool  # garbage collection of the pool would close the session
        super().__init__(member.connection.options, lender.settings.new_control())
        self._row_factory = lender.settings.row_factory

    def _executor(self, checked: Options) -> BlockingExecutor:  # noqa: ARG002 - it has these
        return self._member.connection

    @property
    def _core(self) -> BlockingExecutor:
        if self._lent is None:  # few connections are used after their return
            self._lent = _ReleasedExecutor(self._member.connection.options)
        return self._lent

    def _as_hook(self, init: Hook) -> Callable[[BlockingExecutor], Awaitable[None]]:
        """Return a function that calls `init` with a temporary connection on a new session."""
        row_factory = self._row_factory

        def call(guest: Any) -> None:
            guest.row_factory = row_factory
            init(guest)

        return partial(Connection._greet, call)

    def _belongs_to(self, lender: Lender) -> bool:
        """Return whether `lender` lent this connection; True also after its return."""
        return self._lender is None or self._lender is lender

    def release(self) -> None:
        """Return the connection to its pool; idempotent."""
        if self._lender is not None:
            self._lender.reclaim(self, self._member)

    def close(self) -> None:
        """Close the session, and free its place in the pool. `release` may still be called."""
        super().close()

        lender = self._lender
        if lender is not None:
            lender.forget(self._member)

    def _detach(self) -> None:
        """Give up the session; any further use of this object is an InterfaceError."""
        self._lender = self._pool = None
        self._close_others()
        self._core.forget_borrower()
        self._lent = None

    def _clean(self) -> None:
        """Roll back an open transaction and drop unread results."""
        if lending.drop_results(self._core):
            finish(self._core.reset())

    def _execute_whole(self, sql: str, params: tuple[Any, ...], timeout: Timeout) -> Cursor:
        """Run one statement and return a cursor that holds all its rows."""
        return _CompleteCursor(self).run(sql, params, timeout)

    def __enter__(self) -> PooledConnection:
        """Return the connection itself."""
        if self._lender is not None:
            self._member.connection.lock.borrower = threading.get_ident()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Return the connection to its pool."""
        self.release()

    @skipped_at_exit
    def __del__(self) -> None:
        """Warn if the connection was not returned, and free its place in the pool."""
        lender = getattr(self, "_lender", None)
        if lender is None:
            return

        session = self._member.connection.session
        if session is not None and session.foreign:
            return  # a copy made by fork

        # A closed pool must learn of it, too: its `close` may be waiting, or has left it open.
        is_closed = lender.closed or self.closed
        lender.forget(self._member)
        if is_closed:
            return

        warnings.warn(
            f"{self.name!r} was garbage-collected before it was given back to its pool",
            ResourceWarning,
            source=self,
            stacklevel=1,
        )


class _ReleasedExecutor(BlockingExecutor):
    """The executor of a connection after its return."""

    def check(self) -> None:
        """Raise InterfaceError."""
        refuse_released()


class _CompleteCursor(Cursor):
    """A cursor that stays readable after its connection was returned."""

    _decoded: list[Any]
    """The rows of a large result before the row factory."""

    def run(self, sql: str, params: tuple[Any, ...], timeout: Timeout) -> Cursor:
        """Run a statement and read all rows."""
        self.execute(sql, *params, timeout=timeout)
        self._fill(self._unread, ALL_ROWS)

        # The row factory runs now, because it may use the connection.
        decoded = list(self._unread.rows)
        self._unread = UnreadRows(self.fetchall())
        if self._source is not None:  # a stream keeps only its last messages
            self._has_messages, self._decoded = False, decoded
        return self

    def _rows_for_load(self) -> tuple[list[Any], list[str]] | None:
        """Take the unread rows and the names of their columns, unless Arrow data can have them."""
        left, description = len(self._unread.rows), self.description
        if self._has_messages or not left or description is None:
            return None

        self._unread.rows.clear()
        rows = self._decoded[-left:]
        return rows, [column[0] for column in description]


def _wait_readable(dial: _native.Dial) -> None:
    """Wait until a connection attempt ends. It has a timeout; signals are handled meanwhile."""
    with selectors.DefaultSelector() as selector:
        selector.register(dial.fileno(), selectors.EVENT_READ)
        while not selector.select():
            pass  # a signal
