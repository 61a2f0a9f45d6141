"""Pool state for threads: a lock around it, and waiting for a connection."""

from __future__ import annotations

import threading
from time import monotonic
from typing import TypeAlias

from dqlite._blocking.executor import BlockingExecutor
from dqlite._connect_options import Options
from dqlite._core import after_fork
from dqlite._core.pool_state import Member, PoolCounters, PoolLimits, PoolState

SessionMember: TypeAlias = Member[BlockingExecutor]


class _Waiter:
    """A thread that waits for a connection."""

    def __init__(self, ticket: int) -> None:
        self.ticket = ticket
        self.done = threading.Lock()
        self.done.acquire()
        self.served = False
        self.member: SessionMember | None = None

    def is_waiting(self) -> bool:
        return not self.served

    def serve(self, member: SessionMember | None) -> None:
        self.served, self.member = True, member
        self.done.release()

    def refuse(self) -> None:
        self.serve(None)


class SessionPool(PoolState[BlockingExecutor, _Waiter]):
    """The sessions of a `ConnectionPool`. Nothing here connects: the borrower opens the session.

    The methods of this class take `lock`; callers of inherited ones that change the state must.
    """

    def __init__(self, options: Options, limits: PoolLimits) -> None:
        """Start empty; `options` are those of the connections."""
        super().__init__(options, limits)
        # The garbage collector may return a forgotten connection while this thread has the lock.
        self.lock = threading.RLock()
        self._returned = threading.Condition(self.lock)
        after_fork.register(self)

    def after_fork(self) -> None:
        """Start empty in a forked child; the connections belong to the parent."""
        self.lock = threading.RLock()  # another thread of the parent may have held it
        self._returned = threading.Condition(self.lock)
        self.counters = PoolCounters()
        idle = list(self.idle.values())
        self.take_all()
        for member in idle:
            member.connection.close()

    def acquire(self, timeout: float | None) -> SessionMember:
        """Return an idle member or a new one; wait up to `timeout` seconds if all are in use."""
        with self.lock:
            self.check_open()
            turn = self.ask()
            if not isinstance(turn, int):
                return turn or self.borrow(self._new_member())
            waiter = _Waiter(turn)
            self.enqueue(waiter)
        return self._wait(waiter, timeout)

    def take_back(self, member: SessionMember) -> None:
        """Return a member that is ready for the next borrower."""
        with self.lock:
            if member.connection in self.borrowed:  # not if it belongs to the parent process
                member.connection.options = self.options  # the borrower may have changed some
                self.put_back(member)
                self.remove_idle()
            self._returned.notify_all()

    def forget(self, member: SessionMember) -> None:
        """Remove a borrowed member whose session is lost or in an unknown state."""
        with self.lock:
            if member.connection in self.borrowed:
                self.remove(member)
            self._returned.notify_all()

    def add_missing(self) -> list[SessionMember]:
        """Borrow new members for the places that are missing up to `min_size`."""
        with self.lock:
            self.check_open()
            members = [self._new_member() for _ in range(self.reserve_missing())]
            self.borrowed.update({member.connection: member for member in members})
            return members

    def expire(self) -> None:
        """Renew all sessions: of idle connections now, of borrowed ones after their return."""
        with self.lock:
            super().expire()

    def leader_lost(self, address: str) -> None:
        """Close the idle sessions with a node that does not lead any more."""
        with self.lock:
            super().leader_lost(address)

    async def close(self, timeout: float | None) -> None:
        """Refuse further use, block until no connection is borrowed, close everything."""
        with self.lock:
            self.refuse()
            self._returned.wait_for(lambda: not self.borrowed, timeout)
        self.terminate()

    def terminate(self) -> None:
        """Close everything at once."""
        with self.lock:
            self.refuse()
            members = self.take_all()
        for member in members:
            member.connection.close()

    def _wait(self, waiter: _Waiter, timeout: float | None) -> SessionMember:
        started = monotonic()
        try:
            waiter.done.acquire(timeout=-1 if timeout is None else max(timeout, 0.0))
        except BaseException:
            with self.lock:
                if not waiter.served:
                    self.cancel(waiter)
                elif waiter.member is not None or not self.closed:
                    self.decline(waiter.member)
            raise
        with self.lock:
            self.counters.wait_seconds_total += monotonic() - started
            self.check_open()
            if not waiter.served:
                self.cancel(waiter)
                raise self.timed_out(timeout)
            return waiter.member or self.borrow(self._new_member())

    def _new_member(self) -> SessionMember:
        return Member(BlockingExecutor(self.options), self.leader_lost)
