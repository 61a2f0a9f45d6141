"""Pool state for threads: a lock around it, and waiting for a connection."""

from __future__ import annotations

import threading
from collections.abc import Callable
from time import monotonic
from typing import Any, Final, TypeAlias

from dqlite import exceptions
from dqlite._blocking.executor import BlockingExecutor
from dqlite._core import after_fork, lending
from dqlite._core.options import Options
from dqlite._core.pool_state import Member, PoolCounters, PoolLimits, PoolState

SessionMember: TypeAlias = Member[BlockingExecutor]

_POLL_S: Final = 0.05


class _Waiter:
    """A thread that waits for a connection."""

    def __init__(self, ticket: int) -> None:
        self.ticket = ticket
        self._thread = threading.get_ident()
        self.done = threading.Lock()
        self.done.acquire()
        self.served = False
        self.member: SessionMember | None = None

    def is_waiting(self) -> bool:
        return not self.served

    def serve(self, member: SessionMember | None) -> None:
        if member is not None:
            member.connection.lock.lend_to(self._thread)
        self.served, self.member = True, member
        self.done.release()

    def refuse(self) -> None:
        self.serve(None)


def _is_in_use_by_caller(member: SessionMember) -> bool:
    """Return whether the current thread is inside a call or a transaction block of a connection.

    The connection then cannot return while this thread waits.
    """
    connection = member.connection
    return connection.lock.is_used_by_caller() or connection.is_in_call()


def _belongs_to_caller(member: SessionMember) -> bool:
    """Return whether the current thread has used a connection last, or has borrowed an idle one.

    The thread may have passed the connection on since. So this must never make a call fail, or
    close a connection.
    """
    lock, me = member.connection.lock, threading.get_ident()
    is_borrower = lock.borrower == me and not lock.is_used()
    return lock.last_user == me or is_borrower or _is_in_use_by_caller(member)


def _is_held_by_caller(member: SessionMember) -> bool:
    """Return whether the current thread uses a connection, or is in the pool's work on it.

    A ``with`` block proves nothing, because an ``ExitStack`` can pass it to another thread.
    """
    lock = member.connection.lock
    is_in_pool_call = lock.is_with_pool and lock.borrower == threading.get_ident()
    return is_in_pool_call or _is_in_use_by_caller(member)


def _name_of_borrower(member: SessionMember) -> str:
    borrower = member.connection.lock.borrower
    names = [thread.name for thread in threading.enumerate() if thread.ident == borrower]
    return f"the thread {names[0]!r}" if names else "a thread that has ended"


class SessionPool(PoolState[BlockingExecutor, _Waiter]):
    """The sessions of a `ConnectionPool`. Nothing here connects: the borrower opens the session.

    The methods of this class take `lock`; callers of inherited ones that change the state must.
    A signal handler or a finalizer may call them while its thread has the lock, or is in a call of
    a borrowed connection. No method waits for either.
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
        is_nested = self._is_locked_by_caller()
        with self.lock:
            self.check_open()
            turn = self.ask()
            if not isinstance(turn, int):
                return turn or self.borrow(self._new_member())
            waiter = _Waiter(turn)
            self.enqueue(waiter)

            if not waiter.served and (is_nested or self._are_all_in_use_by_caller()):
                self.cancel(waiter)
                raise self._waits_for_itself()
        return self._wait(waiter, timeout)

    def borrow(self, member: SessionMember) -> SessionMember:
        """Record that the current thread has borrowed a connection."""
        member.connection.lock.lend_to(threading.get_ident())
        return super().borrow(member)

    def take_back(self, member: SessionMember) -> None:
        """Return a member that is ready for the next borrower."""
        with self.lock:
            if member.connection in self.borrowed:  # not if it belongs to the parent process
                member.connection.options = self.options  # the borrower may have changed some
                self.put_back(member)
                self.remove_idle()
            self._returned.notify_all()
        self._continue_close()

    def forget(self, member: SessionMember) -> None:
        """Remove a borrowed member whose session is lost or in an unknown state."""
        with self.lock:
            if member.connection in self.borrowed:
                self.remove(member)
            self._returned.notify_all()
        self._continue_close()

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
        """Refuse further use, and block until other threads have returned their connections.

        With a timeout, everything is closed afterwards. Without one, the caller's own connections
        stay usable, and are closed at their return.
        """
        # Without a timeout, a wait for the caller's own connection could last for ever. With one,
        # the connection is closed next, so a thread to which it was passed must get its time.
        is_skipped = _belongs_to_caller if timeout is None else _is_held_by_caller

        if self._is_locked_by_caller():
            self.closed = True  # see `_continue_close`
        else:
            with self.lock:
                self.refuse()
                self._wait_for_returns(is_skipped, timeout)
                self.remove_idle(list(self.idle))

        if timeout is not None:
            self.terminate()

    def terminate(self) -> None:
        """Close everything at once."""
        if self._is_locked_by_caller():
            self.closed = True  # see `_continue_close`
            members = [*self.idle.values(), *self.borrowed.values()]
        else:
            with self.lock:
                self.refuse()
                members = self.take_all()

        for member in members:
            member.connection.close()

    def _wait_for_returns(
        self, is_skipped: Callable[[SessionMember], bool], timeout: float | None
    ) -> None:
        """Wait until each borrowed connection has returned, or is skipped. Take `lock` first."""
        begun = reported = monotonic()
        while awaited := [member for member in self._lent() if not is_skipped(member)]:
            now = monotonic()
            if timeout is not None and now - begun >= timeout:
                return
            if now - reported >= lending.LONG_CLOSE_S:
                reported = now
                for member in awaited:
                    borrower = _name_of_borrower(member)
                    lending.report_long_close(now - begun, member.connection, borrower)

            # The end of a call does not notify the pool.
            left = _POLL_S if timeout is None else begun + timeout - now
            self._returned.wait(min(left, _POLL_S))

    def _continue_close(self) -> None:
        """Do what a `close` has left, because it had interrupted a change of the state.

        That change may have chosen an idle connection or a waiter, which it must still find.
        """
        if self.closed and not self._is_locked_by_caller():
            with self.lock:
                self.refuse()
                self.remove_idle(list(self.idle))

    def _is_locked_by_caller(self) -> bool:
        lock: Any = self.lock
        return bool(lock._is_owned())  # noqa: SLF001 - `threading.Condition` relies on it, too

    def _timeout_advice(self) -> str:
        """Name the likely cause. It is no proof, so the caller has waited nevertheless."""
        if not any(map(_belongs_to_caller, self._lent())):
            return ""
        return (
            ": this thread seems to have borrowed a connection itself, which it cannot return "
            "while it waits, as in a signal handler or a nested acquire(); use that connection, "
            "return it first, or raise max_size"
        )

    def _lent(self) -> list[SessionMember]:
        """Return a copy, because a finalizer may return a connection during a loop."""
        return list(self.borrowed.values())

    def _are_all_in_use_by_caller(self) -> bool:
        members = self._lent()
        return len(members) == self.size and all(map(_is_in_use_by_caller, members))

    def _waits_for_itself(self) -> exceptions.PoolTimeoutError:
        self.counters.timeouts += 1
        text = (
            "no connection of the pool can become free while this thread waits "
            f"(max_size={self.limits.max_size}, in use={len(self.borrowed)}): the thread has "
            "borrowed all of them, or has interrupted a call of the pool; return a connection "
            "first, or raise max_size"
        )
        return exceptions.PoolTimeoutError(text)

    def _wait(self, waiter: _Waiter, timeout: float | None) -> SessionMember:
        started = monotonic()
        try:
            waiter.done.acquire(timeout=-1 if timeout is None else max(timeout, 0.0))
        except BaseException:
            with self.lock:
                self._withdraw(waiter)
            raise

        with self.lock:
            self.counters.wait_seconds_total += monotonic() - started
            if self.closed or not waiter.served:
                self._withdraw(waiter)
                self.check_open()
                raise self.timed_out(timeout, self._timeout_advice())
            return waiter.member or self.borrow(self._new_member())

    def _withdraw(self, waiter: _Waiter) -> None:
        """Remove a waiter, and take back what it has received; `close` may be waiting for that."""
        if not waiter.served:
            self.cancel(waiter)
        elif waiter.member is None:
            if not self.closed:
                self.decline(None)
        elif waiter.member.connection in self.borrowed:  # not after `terminate`
            self.decline(waiter.member)
        self._returned.notify_all()

    def _new_member(self) -> SessionMember:
        return Member(BlockingExecutor(self.options), self.leader_lost)
