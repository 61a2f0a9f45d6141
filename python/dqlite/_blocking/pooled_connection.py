"""A connection that is borrowed from a `ConnectionPool`."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeAlias

from dqlite._blocking.executor import BlockingExecutor, finish
from dqlite._connect_options import Options, Timeout
from dqlite._core.session_state import refuse_released
from dqlite._core.transaction_control import TransactionControl
from dqlite.connection import Connection
from dqlite.cursor import Cursor
from dqlite.rows import RowFactory

if TYPE_CHECKING:
    from dqlite._blocking.session_pool import SessionMember, SessionPool
    from dqlite.pool import ConnectionPool

Hook: TypeAlias = Callable[[Connection], object]
"""A callback of the pool. It receives a connection; its result is ignored."""


class PooledConnection(Connection):
    """A borrowed connection; the end of a ``with`` block returns it to the pool."""

    def __init__(
        self,
        pool: ConnectionPool,
        sessions: SessionPool,
        member: SessionMember,
        control: tuple[bool | int, str | None],
        row_factory: RowFactory | None,
    ) -> None:
        """Wrap a member of the pool; see `ConnectionPool.acquire`."""
        self._origin: tuple[ConnectionPool, SessionPool, SessionMember] | None = (
            pool,
            sessions,
            member,
        )
        self._borrowed = member.connection
        super().__init__(member.connection.options, TransactionControl(*control))
        self._row_factory = row_factory

    def _executor(self, checked: Options) -> BlockingExecutor:  # noqa: ARG002 - it has these
        return self._borrowed

    @property
    def _core(self) -> BlockingExecutor:
        if self._lent is None:  # few connections are used after their return
            self._lent = _ReleasedExecutor(self._borrowed.options)
        return self._lent

    def belongs_to(self, pool: ConnectionPool) -> bool:
        """Return whether `pool` lent this connection; True also after its return."""
        return self._origin is None or self._origin[0] is pool

    def release(self) -> None:
        """Return the connection to its pool; idempotent."""
        if self._origin is not None:
            pool, _, member = self._origin
            pool.take_back(self, member)

    def detach(self) -> None:
        """Give up the session; any further use of this object is an InterfaceError."""
        self._origin = None
        self.close_others()
        self._core.forget_borrower()
        self._lent = None

    def open_by(self, deadline: float | None) -> None:
        """Find the leader and open the database, unless there is a session."""
        if not self._core.usable():
            with self._core.connected(None, deadline):
                pass

    def clean(self) -> None:
        """Roll back an open transaction and drop unread results."""
        state = self._core
        session = state.session
        if session is None or session.closed or session.foreign:
            state.mark(broken=False)
            return
        session.leave_all()
        if state.in_transaction:
            finish(state.reset())

    def execute_whole(self, sql: str, params: tuple[Any, ...], timeout: Timeout) -> Cursor:
        """Run one statement and return a cursor that holds all its rows."""
        return _CompleteCursor(self).run(sql, params, timeout)

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Return the connection to its pool."""
        self.release()

    def __del__(self) -> None:
        """Warn if the connection was not returned, and free its place in the pool."""
        origin = getattr(self, "_origin", None)
        if origin is None:
            return
        _, sessions, member = origin
        session = member.connection.session
        if sessions.closed or (session is not None and session.foreign):
            return
        sessions.forget(member)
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

    def run(self, sql: str, params: tuple[Any, ...], timeout: Timeout) -> Cursor:
        """Run a statement and read all rows."""
        self.execute(sql, *params, timeout=timeout)
        self._rows = iter(self.fetchall())
        return self
