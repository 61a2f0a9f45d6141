"""`ConnectionPool`: connections that stay open and are shared by threads."""

from __future__ import annotations

import selectors
import warnings
from collections.abc import Iterable
from time import monotonic
from types import EllipsisType
from typing import Any, TypeVar

from dqlite import _native, exceptions
from dqlite._blocking.executor import finish
from dqlite._blocking.pool_calls import PoolCalls
from dqlite._blocking.pooled_connection import Hook, PooledConnection
from dqlite._blocking.session_pool import SessionMember, SessionPool
from dqlite._connect_options import (
    TLS,
    Options,
    Secret,
    Target,
    Timeout,
    Types,
    deadline_after,
    options_among,
)
from dqlite._core.consistency import Consistency
from dqlite._core.pool_state import PoolLimits
from dqlite._core.transaction_control import TransactionControl
from dqlite._sql.parameters import Params
from dqlite.connection import Connection
from dqlite.cursor import Cursor
from dqlite.rows import RowFactory, record_row

T = TypeVar("T")


class ConnectionPool(PoolCalls):
    """Up to `max_size` connections; each is used by one thread at a time::

        pool = dqlite.ConnectionPool("dqlite://h1:9001,h2:9001/app", max_size=20)
        with pool.acquire() as conn, conn.transaction():
            conn.execute("INSERT INTO log(text) VALUES (?)", ["hello"])
        print(pool.fetchval("SELECT count(*) FROM log"))
        pool.close()

    `dqlite.Pool` is the same for asyncio. Waiting threads are served in the order of their calls.
    After a leader change, idle sessions with the old leader are closed, and replaced when they are
    needed. The pool has no thread of its own: maintenance runs when a connection is borrowed or
    returned. A forked child process can use the pool, too; it opens connections of its own.
    """

    def __init__(
        self,
        target: Target | None = None,
        /,
        *,
        min_size: int = 1,
        max_size: int = 10,
        acquire_timeout: float | None = 30.0,
        max_waiting: int = 0,
        max_idle: float = 300.0,
        max_lifetime: float = 3600.0,
        check: Hook | None = None,
        setup: Hook | None = None,
        init: Hook | None = None,
        reset: Hook | None = None,
        database: str | None = None,
        timeout: Timeout = ...,
        tls: TLS | bool | None = None,
        secret: Secret | None = None,
        connect_timeout: float | EllipsisType = ...,
        busy_timeout: float = 5.0,
        autocommit: bool | int = True,
        isolation_level: str | None = "IMMEDIATE",
        row_factory: RowFactory | None = record_row,
        types: Types = "auto",
        name: str | None = None,
        foreign_keys: bool = True,
        consistency: Consistency | EllipsisType = ...,
        max_staleness: float | None = None,
        leader_fallback: bool = False,
    ) -> None:
        """Open `min_size` connections in parallel, all or none.

        The pool grows up to `max_size` connections. If all are in use, a caller waits for up to
        `acquire_timeout` seconds; `max_waiting` limits the number of waiting callers (0: no limit).
        Connections above `min_size` are closed after `max_idle` seconds without use. Sessions are
        renewed after `max_lifetime` seconds.

        Callbacks: `init` receives each connection that has a new session, `check` and then `setup`
        each connection that is borrowed, and `reset` each connection that is returned, after an
        open transaction was rolled back. If `check` raises an Error, the connection gets a new
        session; `ConnectionPool.check_ping` is such a function. The other options are those of
        `dqlite.connect`.
        """
        limits = PoolLimits(min_size, max_size, max_waiting, max_idle, max_lifetime).checked()
        super().__init__(SessionPool(options_among(locals(), target), limits), acquire_timeout)
        TransactionControl(autocommit, isolation_level)  # raises for wrong values
        self._control = (autocommit, isolation_level)
        self._row_factory = row_factory
        self._hooks = (init, check, setup, reset)
        self._fill()

    @staticmethod
    def check_ping(connection: Connection) -> None:
        """Raise ConnectionFailedError unless the connection's node is still the leader."""
        if not connection.ping():
            text = f"the session with {connection.address} does not answer"
            raise exceptions.ConnectionFailedError(text, stage="lost")

    def acquire(self, timeout: Timeout = ...) -> Connection:
        """Borrow a connection: ``with pool.acquire() as conn``, or return it with `release`.

        Raises PoolTimeoutError if none is free within `timeout` seconds (default: the pool's).
        """
        return self._borrow(self._acquire_timeout if timeout is ... else timeout)

    connection = acquire

    def release(self, connection: Connection) -> None:
        """Return a borrowed connection; an open transaction in it is rolled back."""
        if not isinstance(connection, PooledConnection) or not connection.belongs_to(self):
            text = "this connection is not one of this pool"
            raise exceptions.InterfaceError(text)
        connection.release()

    def execute(
        self, sql: str, params: Params | Any = (), /, *more: Any, timeout: Timeout = ...
    ) -> Cursor:
        """Call `Connection.execute` on a connection of the pool; the cursor has all rows."""
        connection = self._borrow(self._acquire_timeout)
        with connection:
            return connection.execute_whole(sql, (params, *more), timeout)

    def executemany(self, sql: str, sets: Iterable[Params], /, *, timeout: Timeout = ...) -> Cursor:
        """Call `Connection.executemany` on a connection of the pool."""
        with self.acquire() as connection:
            return connection.executemany(sql, sets, timeout=timeout)

    def fetch(self, sql: str, *args: Any, timeout: Timeout = ...) -> list[Any]:
        """Call `Connection.fetch` on a connection of the pool."""
        with self.acquire() as connection:
            return connection.fetch(sql, *args, timeout=timeout)

    def fetchrow(self, sql: str, *args: Any, timeout: Timeout = ...) -> Any:
        """Call `Connection.fetchrow` on a connection of the pool."""
        with self.acquire() as connection:
            return connection.fetchrow(sql, *args, timeout=timeout)

    def fetchval(self, sql: str, *args: Any, column: int = 0, timeout: Timeout = ...) -> Any:
        """Call `Connection.fetchval` on a connection of the pool."""
        with self.acquire() as connection:
            return connection.fetchval(sql, *args, column=column, timeout=timeout)

    def fetchmany(self, sql: str, sets: Iterable[Params], *, timeout: Timeout = ...) -> list[Any]:
        """Run a statement with each set of parameters; return all rows of its RETURNING."""
        with self.acquire() as connection:
            return connection.executemany(sql, sets, timeout=timeout).fetchall()

    def expire_connections(self) -> None:
        """Replace all sessions: idle ones at their next use, borrowed ones at their return."""
        with self._lender.lock:
            self._lender.expire()

    def resize(self, min_size: int, max_size: int | None = None) -> None:
        """Change the sizes; missing connections are opened now, surplus ones closed when idle."""
        with self._lender.lock:
            self._lender.resize(min_size, max_size)
        self._fill()

    def wait(self, timeout: float = 30.0) -> None:
        """Wait until `min_size` connections are open; PoolTimeoutError after `timeout` seconds."""
        try:
            self._fill(timeout)
        except (exceptions.ConnectionFailedError, exceptions.NoLeaderError) as error:
            text = f"the pool is not open after {timeout} s: {error}"
            raise exceptions.PoolTimeoutError(text) from error

    @property
    def closed(self) -> bool:
        """Whether `close` or `terminate` was called."""
        return self._lender.closed

    def __enter__(self) -> ConnectionPool:
        """Return the pool itself."""
        return self

    def __repr__(self) -> str:
        """Return the database and the sizes."""
        sessions = self._lender
        if sessions.closed:
            return "<dqlite.ConnectionPool closed>"
        sizes = f"{sessions.size} of {sessions.limits.max_size}"
        return f"<dqlite.ConnectionPool {sessions.options.name!r} {sizes}>"

    def __del__(self) -> None:
        """Warn if the pool was not closed."""
        sessions = getattr(self, "_lender", None)
        if sessions is None or sessions.closed or not sessions.size:
            return
        self.terminate()
        warnings.warn(
            "a dqlite pool was garbage-collected open; use close() or 'with'",
            ResourceWarning,
            source=self,
            stacklevel=1,
        )

    def _unpooled(self) -> Connection:
        connection = Connection(self._lender.options, TransactionControl(*self._control))
        connection.row_factory, connection.on_connect = self._row_factory, self._hooks[0]
        return connection

    def _like(self, checked: Options, limits: PoolLimits) -> ConnectionPool:
        other = object.__new__(type(self))
        vars(other).update(vars(self))
        PoolCalls.__init__(other, SessionPool(checked, limits), self._acquire_timeout)
        return other

    def _wrap(self, member: SessionMember) -> PooledConnection:
        return PooledConnection(self, self._lender, member, self._control, self._row_factory)

    def _fill(self, timeout: float | None = None) -> None:
        """Open the connections that are missing up to `min_size`, in parallel."""
        config = self._lender.options.config
        seconds = config.connect_timeout
        if timeout is not None:
            seconds = min(seconds, timeout)
        members = self._lender.add_missing()
        dials = [_native.Dial(config, seconds) for _ in members]
        try:
            for member, dial in zip(members, dials, strict=True):
                _wait_readable(dial)
                session = dial.result()
                finish(member.connection.set_up(session, monotonic() + seconds))
                member.connection.adopt(session)
                self._initialise(member)
        except BaseException:
            for dial in dials:
                dial.cancel()
            for member in members:
                self._lender.forget(member)
            raise
        for member in members:
            self._lender.take_back(member)

    def _initialise(self, member: SessionMember) -> None:
        """Call `init` if the session is new."""
        init = self._hooks[0]
        if self._lender.note_session(member) and init is not None:
            connection = self._wrap(member)
            try:
                init(connection)
            finally:
                connection.detach()

    def _borrow(self, seconds: float | None) -> PooledConnection:
        deadline = deadline_after(seconds)
        member = self._lender.acquire(seconds)
        connection = self._wrap(member)
        try:
            self._prepare(connection, member, deadline)
        except BaseException:
            connection.detach()
            self._lender.forget(member)
            raise
        return connection

    def _prepare(
        self, connection: PooledConnection, member: SessionMember, deadline: float | None
    ) -> None:
        """Make sure that the borrower gets a working session."""
        _, check, setup, _ = self._hooks
        if member.is_expired():
            member.connection.terminate()
        self._connect(connection, member, deadline)
        if check is not None:
            try:
                check(connection)
            except exceptions.Error:
                member.connection.terminate()
                self._connect(connection, member, deadline)
                check(connection)
        if setup is not None:
            setup(connection)

    def _connect(
        self, connection: PooledConnection, member: SessionMember, deadline: float | None
    ) -> None:
        connection.open_by(deadline)
        self._initialise(member)

    def take_back(self, lent: PooledConnection, member: SessionMember) -> None:
        """Clean a connection and return it to the pool. For `PooledConnection`."""
        reset = self._hooks[3]
        try:
            lent.clean()
            if reset is not None and not member.connection.closed:
                reset(lent)
        except BaseException:
            lent.detach()
            self._lender.forget(member)
            raise
        lent.detach()
        self._lender.take_back(member)


def _wait_readable(dial: _native.Dial) -> None:
    """Wait until a connection attempt ends. It has a timeout; signals are handled meanwhile."""
    with selectors.DefaultSelector() as selector:
        selector.register(dial.fileno(), selectors.EVENT_READ)
        while not selector.select():
            pass  # a signal
