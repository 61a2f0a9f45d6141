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

    def __init__(self) -> None:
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


class SessionPool:
    """The sessions of a `ConnectionPool`; safe to use from several threads. Nothing here connects.

    A new member has no session yet: the borrower opens it.
    """

    def __init__(self, limits: PoolLimits, options: Options) -> None:
        """Start empty; `options` are those of the connections."""
        self._options = options
        self._state: PoolState[BlockingExecutor, _Waiter] = PoolState(limits)
        # The garbage collector may return a forgotten connection while this thread has the lock.
        self._lock = threading.RLock()
        self._returned = threading.Condition(self._lock)
        after_fork.register(self)

    def after_fork(self) -> None:
        """Start empty in a forked child; the connections belong to the parent."""
        idle, closed = self._state.idle, self._state.closed
        self._state = PoolState(self._state.limits)
        self._state.closed = closed
        # Another thread of the parent may have held the lock.
        self._lock = threading.RLock()
        self._returned = threading.Condition(self._lock)
        for member in idle:
            member.connection.close()

    @property
    def counters(self) -> PoolCounters:
        """Counters since the pool was created, or since the fork."""
        return self._state.counters

    @property
    def limits(self) -> PoolLimits:
        """The limits in force."""
        return self._state.limits

    @property
    def size(self) -> int:
        """The number of connections."""
        return self._state.size

    @property
    def closed(self) -> bool:
        """Whether the pool refuses further use."""
        return self._state.closed

    def borrow(self, timeout: float | None) -> SessionMember:
        """Return an idle member or a new one; wait up to `timeout` seconds if all are in use."""
        state = self._state
        with self._lock:
            state.check_open()
            member = state.borrow_idle()
            if member is not None:
                return member
            if state.reserve():
                return state.borrow(self._new_member())
            waiter = _Waiter()
            state.enqueue(waiter)
        return self._wait(waiter, timeout)

    def put_back(self, member: SessionMember) -> None:
        """Return a member that is ready for the next borrower."""
        with self._lock:
            if member.connection in self._state.borrowed:  # not if it belongs to the parent process
                member.connection.options = self._options  # the borrower may have changed some
                self._state.put_back(member)
                self._state.remove_idle()
            self._returned.notify_all()

    def remove(self, member: SessionMember) -> None:
        """Remove a borrowed member whose session is lost or in an unknown state."""
        with self._lock:
            if member.connection in self._state.borrowed:
                self._state.remove(member)
            self._returned.notify_all()

    def expire(self) -> None:
        """Renew all sessions: of idle connections now, of borrowed ones after their return."""
        with self._lock:
            self._state.expire()

    def resize(self, min_size: int, max_size: int | None) -> None:
        """Change the sizes; a borrowed connection that is too many is closed at its return."""
        with self._lock:
            self._state.resize(self._state.limits.resized(min_size, max_size))

    def add_missing(self) -> list[SessionMember]:
        """Borrow new members for the places that are missing up to `min_size`."""
        with self._lock:
            self._state.check_open()
            missing = range(self._state.reserve_missing())
            members = [self._new_member() for _ in missing]
            self._state.borrowed.update({member.connection: member for member in members})
            return members

    def sizes(self) -> dict[str, int]:
        """Return the current number of connections and callers in each state."""
        with self._lock:
            return self._state.sizes()

    def refuse(self) -> None:
        """Refuse further use; waiting threads get an error."""
        with self._lock:
            self._state.refuse()

    def wait_until_returned(self, timeout: float | None) -> bool:
        """Wait until no connection is borrowed; False if that takes more than `timeout` seconds."""
        with self._lock:
            return self._returned.wait_for(lambda: not self._state.borrowed, timeout)

    def take_all(self) -> list[SessionMember]:
        """Remove all members from the pool and return them."""
        with self._lock:
            return self._state.take_all()

    def _wait(self, waiter: _Waiter, timeout: float | None) -> SessionMember:
        started = monotonic()
        try:
            waiter.done.acquire(timeout=-1 if timeout is None else max(timeout, 0.0))
        except BaseException:
            with self._lock:
                self._give_up(waiter)
            raise
        state = self._state
        with self._lock:
            state.counters.wait_seconds_total += monotonic() - started
            state.check_open()
            if not waiter.served:
                state.waiters.remove(waiter)
                raise state.timed_out(timeout)
            return state.borrow(self._new_member()) if waiter.member is None else waiter.member

    def _give_up(self, waiter: _Waiter) -> None:
        """Pass on what a waiter received in the moment in which it was interrupted."""
        if not waiter.served:
            if waiter in self._state.waiters:
                self._state.waiters.remove(waiter)
        elif waiter.member is not None:
            self._state.decline(waiter.member)
        elif not self._state.closed:
            self._state.release_place()

    def _new_member(self) -> SessionMember:
        session = BlockingExecutor(self._options)
        session.on_leader_lost = self._leader_lost
        return Member(session, self._state.limits.expiry(monotonic()))

    def _leader_lost(self, address: str) -> None:
        with self._lock:
            self._state.leader_lost(address)
