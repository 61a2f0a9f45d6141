"""State of a connection pool: its limits, its connections and the callers that wait for one.

The Rust client decides who gets which connection, and which ones are closed; this module carries
that out. Nothing here waits, locks or connects. `dqlite._pool.session_pool` uses it for
threads, under a lock, and `dqlite.aio._executor_pool` for tasks.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from time import monotonic
from typing import Any, Final, Generic, NamedTuple, Protocol, TypeVar

from dqlite import _native, exceptions
from dqlite._core.executor import Executor
from dqlite._core.options import Options

MIN_TIMEOUT_S: Final = 0.001
"""The timeout of a transaction whose time has passed while it waited for a connection."""


def shorter(one: float | None, other: float | None) -> float | None:
    """Return the shorter of two timeouts; None means no limit."""
    return min((seconds for seconds in (one, other) if seconds is not None), default=None)


class PoolLimits(NamedTuple):
    """The options of a pool; times in seconds."""

    min_size: int
    max_size: int
    max_waiting: int
    max_idle: float
    max_lifetime: float

    def checked(self) -> PoolLimits:
        """Return the limits; ProgrammingError if the sizes contradict each other."""
        if not 0 <= self.min_size <= self.max_size or self.max_size < 1:
            text = (
                "sizes must satisfy 0 <= min_size <= max_size >= 1, "
                f"got {self.min_size} and {self.max_size}"
            )
            raise exceptions.ProgrammingError(text)
        return self

    def resized(self, min_size: int, max_size: int | None) -> PoolLimits:
        """Return the limits with other sizes."""
        largest = max(min_size, self.max_size) if max_size is None else max_size
        return self._replace(min_size=min_size, max_size=largest).checked()


class PoolCounters:
    """Counters since the pool was created."""

    def __init__(self) -> None:
        """Start at zero."""
        self.acquired = 0
        self.timeouts = 0
        self.opened = 0
        self.closed = 0
        self.leader_changes = 0
        self.wait_seconds_total = 0.0


C = TypeVar("C", bound=Executor)


class Member(Generic[C]):
    """A connection of the pool, idle or borrowed."""

    __slots__ = ("connection", "expires", "initialised")

    def __init__(self, connection: C, on_leader_lost: Callable[[str], None]) -> None:
        """Start without a session."""
        connection.failover.on_leader_lost = on_leader_lost
        self.connection = connection
        self.expires = 0.0
        self.initialised = 0
        """The session number for which `init` was called."""

    def is_expired(self) -> bool:
        """Return whether the session is due for renewal."""
        return monotonic() > self.expires


class Waiter(Protocol):
    """A caller that waits for a connection."""

    ticket: int

    def is_waiting(self) -> bool:
        """Return False once the caller was served or has given up."""
        ...

    def serve(self, member: Member[Any] | None) -> None:
        """Hand over a connection, or with None the right to open one."""
        ...

    def refuse(self) -> None:
        """Report that the pool was closed."""
        ...


W = TypeVar("W", bound=Waiter)


class PoolState(Generic[C, W]):
    """Idle and borrowed connections, and the waiting callers in the order of their requests.

    A waiting caller receives a connection or the right to open one, so no later caller can take it.
    `size` also counts the connections that are being opened.
    """

    def __init__(self, options: Options, limits: PoolLimits) -> None:
        """Start empty; `options` are those of the connections."""
        self.options = options
        self.limits = limits
        self.counters = PoolCounters()
        self.closed = False
        self.idle: dict[int, Member[C]] = {}
        """By their `id`, under which `_places` knows them."""
        self.borrowed: dict[C, Member[C]] = {}
        self.waiters: deque[W] = deque()
        self._places = _native.Places(limits)
        self._lost_leader: str | None = None

    @property
    def size(self) -> int:
        """The number of connections."""
        return self._places.size

    def check_open(self) -> None:
        """Raise InterfaceError if the pool is closed."""
        if self.closed:
            text = "pool is closed"
            raise exceptions.InterfaceError(text)

    def borrow(self, member: Member[C]) -> Member[C]:
        """Record that a connection is borrowed."""
        self.borrowed[member.connection] = member
        member.connection.begin_loan()
        self.counters.acquired += 1
        return member

    def ask(self) -> Member[C] | int | None:
        """Borrow an idle connection, or reserve a place and return None, or return a ticket.

        A caller with a ticket must `enqueue`. PoolTimeoutError if `max_waiting` callers wait.
        """
        is_granted, number = self._places.ask()
        return self._granted(number) if is_granted else number

    def enqueue(self, waiter: W) -> None:
        """Add a caller that has a ticket."""
        self.waiters.append(waiter)
        self._act()

    def cancel(self, waiter: W) -> None:
        """Remove a caller that has given up before it was served."""
        if waiter in self.waiters:
            self.waiters.remove(waiter)
            self._act(self._places.cancel(waiter.ticket))

    def timed_out(self, timeout: float | None, advice: str = "") -> exceptions.PoolTimeoutError:
        """Count a caller that waited for too long, and return its error."""
        self.counters.timeouts += 1
        text = (
            f"no connection of the pool became free within {timeout} s "
            f"(max_size={self.limits.max_size}, in use={len(self.borrowed)}){advice}"
        )
        return exceptions.PoolTimeoutError(text)

    def reserve_missing(self) -> int:
        """Reserve the places that are missing up to `min_size`, and return their number."""
        return self._places.reserve_missing()

    def release_place(self) -> None:
        """Release the place of a connection that is gone, or was never opened."""
        self._places.release()
        self._act()

    def note_session(self, member: Member[C]) -> bool:
        """Return whether the session of a connection is new; its lifetime begins then."""
        if member.initialised == member.connection.session_number:
            return False
        member.initialised = member.connection.session_number
        member.expires = monotonic() + self._places.lifetime()
        self.counters.opened += 1
        return True

    def put_back(self, member: Member[C]) -> None:
        """Hand a clean connection to the next waiting caller, or keep it idle."""
        if self.closed or member.connection.closed:
            self.remove(member)
            return
        self.borrowed.pop(member.connection, None)
        member.connection.park_near()  # the pool looks after the session with the leader
        self.idle[id(member)] = member
        self._act(self._places.give_back(id(member)))

    def decline(self, member: Member[C] | None) -> None:
        """Pass on what a caller has received in the moment in which it gave up."""
        if member is None:
            self.release_place()
        else:
            self.counters.acquired -= 1
            self.put_back(member)

    def remove(self, member: Member[C]) -> None:
        """Close a connection that is not idle, and release its place."""
        self.borrowed.pop(member.connection, None)
        self._close(member)
        self.release_place()

    def remove_idle(self, expired: Sequence[int] = ()) -> None:
        """Close these idle connections, and those above `min_size` that exceed `max_idle`."""
        self._act(self._places.close_unused(expired))

    def resize(self, min_size: int, max_size: int | None) -> None:
        """Change the sizes; a borrowed connection that is too many is closed at its return."""
        self.limits = self.limits.resized(min_size, max_size)
        self._act(self._places.resize(self.limits))

    def expire(self) -> None:
        """Renew all sessions: of idle connections now, of borrowed ones after their return."""
        for member in (*self.idle.values(), *self.borrowed.values()):
            member.expires = 0.0
        for member in list(self.idle.values()):
            member.connection.terminate()

    def leader_lost(self, address: str) -> None:
        """Close the idle sessions with a node that does not lead any more."""
        if address != self._lost_leader:
            self._lost_leader = address
            self.counters.leader_changes += 1
        for member in list(self.idle.values()):
            if member.connection.address == address:
                member.connection.terminate()

    def refuse(self) -> None:
        """Refuse further use; waiting callers get an error."""
        self.closed = True
        while self.waiters:
            waiter = self.waiters.popleft()
            self._places.cancel(waiter.ticket)
            if waiter.is_waiting():
                waiter.refuse()

    def take_all(self) -> list[Member[C]]:
        """Forget all connections and waiting callers; return the connections."""
        members = [*self.idle.values(), *self.borrowed.values()]
        self._places = _native.Places(self.limits)
        self.idle.clear()
        self.borrowed.clear()
        self.waiters.clear()
        return members

    def sizes(self) -> dict[str, int]:
        """Return the current number of connections and callers in each state."""
        return {
            "pool_size": self.size,
            "idle": len(self.idle),
            "in_use": len(self.borrowed),
            "waiting": len(self.waiters),
        }

    def _granted(self, number: int) -> Member[C] | None:
        return self.borrow(self.idle.pop(number)) if number else None

    def _close(self, member: Member[C]) -> None:
        member.connection.close()
        if member.connection.session_number:
            self.counters.closed += 1

    def _act(self, closed: Sequence[int] = ()) -> None:
        """Close these idle connections, and serve the callers whose turn it is."""
        for number in closed:
            self._close(self.idle.pop(number))
        while self.waiters:
            waiter = self.waiters[0]
            if not waiter.is_waiting():
                self.waiters.popleft()
                for number in self._places.cancel(waiter.ticket):
                    self._close(self.idle.pop(number))
            elif (granted := self._places.poll(waiter.ticket)) is None:
                return
            else:
                self.waiters.popleft().serve(self._granted(granted))
