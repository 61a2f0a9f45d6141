"""`ConnectionPool`: connections that stay open and are shared by threads."""

from __future__ import annotations

import select
import warnings
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager
from time import monotonic
from types import EllipsisType, TracebackType
from typing import Any, TypeVar

from dqlite import _native, exceptions
from dqlite._blocking.executor import finish
from dqlite._blocking.pooled_connection import Hook, PooledConnection
from dqlite._blocking.session_pool import SessionMember, SessionPool
from dqlite._connect_options import TLS, Secret, Target, Timeout, Types, options
from dqlite._core.consistency import Consistency, ReadLevel
from dqlite._core.pool_state import MIN_TIMEOUT_S, PoolLimits, shorter
from dqlite._core.transaction_control import TransactionControl
from dqlite._core.transaction_retry import UNSET
from dqlite._sql.parameters import Params
from dqlite._statement_batch import Statement, StatementResult
from dqlite.connection import Connection
from dqlite.cursor import Cursor
from dqlite.rows import RowFactory, record_row
from dqlite.transaction import Mode

T = TypeVar("T")


class ConnectionPool:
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
        self._sessions: SessionPool | None = None
        self._others: dict[ReadLevel, ConnectionPool] = {}
        limits = PoolLimits(min_size, max_size, max_waiting, max_idle, max_lifetime).checked()
        self._options = options(
            target,
            database=database,
            timeout=timeout,
            tls=tls,
            secret=secret,
            connect_timeout=connect_timeout,
            busy_timeout=busy_timeout,
            types=types,
            reconnect=True,
            name=name,
            foreign_keys=foreign_keys,
            consistency=consistency,
            max_staleness=max_staleness,
            leader_fallback=leader_fallback,
        )
        TransactionControl(autocommit, isolation_level)  # raises for wrong values
        self._control = (autocommit, isolation_level)
        self._row_factory = row_factory
        self._acquire_timeout = acquire_timeout
        self._hooks = (init, check, setup, reset)
        self._sessions = SessionPool(limits, self._options)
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
        sessions = self._known()
        started = monotonic()
        seconds = self._acquire_timeout if timeout is ... else timeout
        member = sessions.borrow(seconds)
        connection = self._wrap(sessions, member)
        try:
            self._prepare(connection, member, None if seconds is None else started + seconds)
        except BaseException:
            connection.detach()
            sessions.remove(member)
            raise
        return connection

    connection = acquire

    def release(self, connection: Connection) -> None:
        """Return a borrowed connection; an open transaction in it is rolled back."""
        if not isinstance(connection, PooledConnection) or not connection.belongs_to(self):
            text = "this connection is not one of this pool"
            raise exceptions.InterfaceError(text)
        connection.release()

    def with_consistency(
        self,
        consistency: Consistency,
        *,
        max_staleness: float | None = None,
        leader_fallback: bool = False,
    ) -> ConnectionPool:
        """Return a pool like this one with another consistency level::

            pool.with_consistency("linearizable").fetchval("SELECT total FROM accounts")

        It opens up to `max_size` separate connections on demand. It is cached for later calls, and
        closed with this pool.
        """
        sessions = self._known()
        if sessions.closed:
            text = "pool is closed"
            raise exceptions.InterfaceError(text)
        level = ReadLevel(consistency, max_staleness, leader_fallback)
        if level not in self._others:
            other = object.__new__(type(self))
            vars(other).update(vars(self))
            other._options = self._options.at_level(level)
            other._sessions = SessionPool(sessions.limits._replace(min_size=0), other._options)
            other._others = {}
            self._others.setdefault(level, other)  # another thread may have been faster
        return self._others[level]

    def execute(
        self, sql: str, params: Params | Any = (), /, *more: Any, timeout: Timeout = ...
    ) -> Cursor:
        """Call `Connection.execute` on a connection of the pool; the cursor has all rows."""
        with self._borrowed() as connection:
            return connection.execute_whole(sql, (params, *more), timeout)

    def executemany(self, sql: str, sets: Iterable[Params], /, *, timeout: Timeout = ...) -> Cursor:
        """Call `Connection.executemany` on a connection of the pool."""
        with self._borrowed() as connection:
            return connection.executemany(sql, sets, timeout=timeout)

    def execute_batch(
        self, statements: Iterable[Statement], /, *, timeout: Timeout = ...
    ) -> list[StatementResult]:
        """Call `Connection.execute_batch` on a connection of the pool."""
        with self._borrowed() as connection:
            return connection.execute_batch(statements, timeout=timeout)

    def fetch(self, sql: str, *args: Any, timeout: Timeout = ...) -> list[Any]:
        """Call `Connection.fetch` on a connection of the pool."""
        with self._borrowed() as connection:
            return connection.fetch(sql, *args, timeout=timeout)

    def fetchrow(self, sql: str, *args: Any, timeout: Timeout = ...) -> Any:
        """Call `Connection.fetchrow` on a connection of the pool."""
        with self._borrowed() as connection:
            return connection.fetchrow(sql, *args, timeout=timeout)

    def fetchval(self, sql: str, *args: Any, column: int = 0, timeout: Timeout = ...) -> Any:
        """Call `Connection.fetchval` on a connection of the pool."""
        with self._borrowed() as connection:
            return connection.fetchval(sql, *args, column=column, timeout=timeout)

    def fetchmany(self, sql: str, sets: Iterable[Params], *, timeout: Timeout = ...) -> list[Any]:
        """Run a statement with each set of parameters; return all rows of its RETURNING."""
        with self._borrowed() as connection:
            return connection.executemany(sql, sets, timeout=timeout).fetchall()

    @contextmanager
    def transaction(
        self, mode: Mode = "immediate", *, timeout: Timeout = ...
    ) -> Generator[Connection]:
        """Borrow a connection for one transaction::

        with pool.transaction() as conn:
            conn.execute("DELETE FROM log")
        """
        with self._borrowed() as connection, connection.transaction(mode, timeout=timeout):
            yield connection

    def run_transaction(
        self,
        fn: Callable[..., T],
        /,
        *args: Any,
        mode: Mode = "immediate",
        attempts: int = 8,
        timeout: float = 30.0,
        token: str | bytes | None = None,
        if_applied: Any = UNSET,
    ) -> T:
        """Call `Connection.run_transaction` on a connection of the pool.

        `timeout` includes the wait for the connection.
        """
        started = monotonic()
        with self._borrowed(timeout) as connection:
            timeout = max(timeout - (monotonic() - started), MIN_TIMEOUT_S)
            return connection.run_transaction(
                fn,
                *args,
                mode=mode,
                attempts=attempts,
                timeout=timeout,
                token=token,
                if_applied=if_applied,
            )

    def get_size(self) -> int:
        """Return the number of connections, including those that are being opened."""
        return self._known().size

    def get_idle_size(self) -> int:
        """Return the number of idle connections."""
        return self._known().sizes()["idle"]

    def get_min_size(self) -> int:
        """Return the number of connections that stay open."""
        return self._known().limits.min_size

    def get_max_size(self) -> int:
        """Return the largest number of connections."""
        return self._known().limits.max_size

    def get_stats(self) -> dict[str, float]:
        """Return the current sizes, and counters since the pool was created."""
        sessions = self._known()
        return {**sessions.sizes(), **sessions.counters.stats()}

    def expire_connections(self) -> None:
        """Replace all sessions: idle ones at their next use, borrowed ones at their return."""
        self._known().expire()

    def resize(self, min_size: int, max_size: int | None = None) -> None:
        """Change the sizes; missing connections are opened now, surplus ones closed when idle."""
        self._known().resize(min_size, max_size)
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
        return self._known().closed

    def close(self, timeout: float | None = None) -> None:
        """Refuse further use, wait for borrowed connections, close everything; idempotent.

        After `timeout` seconds, connections that are still borrowed are closed as well.
        """
        for other in list(self._others.values()):
            other.close(timeout)
        sessions = self._known()
        sessions.refuse()
        sessions.wait_until_returned(timeout)
        self.terminate()

    def terminate(self) -> None:
        """Close everything at once, including borrowed connections."""
        for other in list(self._others.values()):
            other.terminate()
        sessions = self._known()
        sessions.refuse()
        for member in sessions.take_all():
            member.connection.close()

    def __enter__(self) -> ConnectionPool:
        """Return the pool itself."""
        self._known()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Close the pool."""
        self.close()

    def __repr__(self) -> str:
        """Return the database and the sizes."""
        sessions = self._known()
        if sessions.closed:
            return "<dqlite.ConnectionPool closed>"
        sizes = f"{sessions.size} of {sessions.limits.max_size}"
        return f"<dqlite.ConnectionPool {self._options.name!r} {sizes}>"

    def __reduce__(self) -> Any:
        """Raise TypeError: sockets cannot be pickled."""
        text = "cannot pickle 'ConnectionPool': it owns sockets"
        raise TypeError(text)

    def __del__(self) -> None:
        """Warn if the pool was not closed."""
        sessions = getattr(self, "_sessions", None)
        if sessions is None or sessions.closed or not sessions.size:
            return
        self.terminate()
        warnings.warn(
            "a dqlite pool was garbage-collected open; use close() or 'with'",
            ResourceWarning,
            source=self,
            stacklevel=1,
        )

    def _known(self) -> SessionPool:
        if self._sessions is None:
            text = "this pool was not opened"
            raise exceptions.InterfaceError(text)
        return self._sessions

    def _wrap(self, sessions: SessionPool, member: SessionMember) -> PooledConnection:
        return PooledConnection(self, sessions, member, self._control, self._row_factory)

    def _fill(self, timeout: float | None = None) -> None:
        """Open the connections that are missing up to `min_size`, in parallel."""
        sessions = self._known()
        seconds = self._options.config.connect_timeout
        if timeout is not None:
            seconds = min(seconds, timeout)
        members = sessions.add_missing()
        dials = [_native.Dial(self._options.config, seconds) for _ in members]
        try:
            for member, dial in zip(members, dials, strict=True):
                _wait_readable(dial)
                session = dial.result()
                finish(member.connection.set_up(session, monotonic() + seconds))
                member.connection.adopt(session)
                self._initialise(sessions, member)
        except BaseException:
            for dial in dials:
                dial.cancel()
            for member in members:
                sessions.remove(member)
            raise
        for member in members:
            sessions.put_back(member)

    def _initialise(self, sessions: SessionPool, member: SessionMember) -> None:
        """Record a new session, and call `init` with it."""
        member.initialised = member.connection.session_number
        member.expires = sessions.limits.expiry(monotonic())
        sessions.counters.opened += 1
        init = self._hooks[0]
        if init is not None:
            connection = self._wrap(sessions, member)
            try:
                init(connection)
            finally:
                connection.detach()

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
        if member.initialised != member.connection.session_number:
            self._initialise(self._known(), member)

    @contextmanager
    def _borrowed(self, limit: float | None = None) -> Generator[PooledConnection]:
        connection = self.acquire(shorter(limit, self._acquire_timeout))
        if not isinstance(connection, PooledConnection):
            raise TypeError(connection)
        try:
            yield connection
        finally:
            connection.release()

    def take_back(self, lent: PooledConnection, member: SessionMember) -> None:
        """Clean a connection and return it to the pool. For `PooledConnection`."""
        sessions, reset = self._known(), self._hooks[3]
        try:
            lent.clean()
            if reset is not None and not member.connection.closed:
                reset(lent)
        except BaseException:
            lent.detach()
            sessions.remove(member)
            raise
        lent.detach()
        sessions.put_back(member)


def _wait_readable(dial: _native.Dial) -> None:
    """Wait until a connection attempt ends. It has a timeout; signals are handled meanwhile."""
    poll = select.poll()
    poll.register(dial.fileno(), select.POLLIN)
    poll.poll()
