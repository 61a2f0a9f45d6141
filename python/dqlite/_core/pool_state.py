"""State of a connection pool: its limits, its connections and the callers that wait for one.

Nothing here waits, locks or connects. `dqlite._blocking.session_pool` uses it for threads, under a
lock, and `dqlite.aio._executor_pool` for tasks.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable
from time import monotonic
from typing import Any, Final, Generic, NamedTuple, Protocol, TypeVar

from dqlite import exceptions

LIFETIME_JITTER: Final = 0.1
"""Sessions are renewed up to this share of `max_lifetime` earlier, so not all at the same time."""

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

    def expiry(self, now: float) -> float:
        """Return the time at which a session that begins now is renewed."""
        return now + self.max_lifetime * (1 - now * 1e6 % 1 * LIFETIME_JITTER)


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

    def stats(self) -> dict[str, float]:
        """Return the counters by name."""
        return dict(vars(self))


class PoolableConnection(Hashable, Protocol):
    """The parts of a connection that the pool state uses."""

    closed: bool
    session_number: int

    @property
    def address(self) -> str | None:
        """The node of the current session, or None."""
        ...

    def terminate(self) -> None:
        """Close the session; the next use opens another."""
        ...

    def close(self) -> None:
        """Close the session and refuse further use."""
        ...


C = TypeVar("C", bound=PoolableConnection)


class Member(Generic[C]):
    """A connection of the pool, idle or borrowed."""

    __slots__ = ("connection", "expires", "idle_since", "initialised")

    def __init__(self, connection: C, expires: float = 0.0) -> None:
        """Start without a session."""
        self.connection = connection
        self.expires = expires
        self.idle_since = 0.0
        self.initialised = 0
        """The session number for which `init` was called."""

    def is_expired(self) -> bool:
        """Return whether the session is due for renewal."""
        return monotonic() > self.expires


class Waiter(Protocol):
    """A caller that waits for a connection."""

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

    def __init__(self, limits: PoolLimits) -> None:
        """Start empty."""
        self.limits = limits
        self.counters = PoolCounters()
        self.closed = False
        self.size = 0
        self.idle: list[Member[C]] = []
        """In the order of their return: the first has been idle for the longest time."""
        self.borrowed: dict[C, Member[C]] = {}
        self.waiters: deque[W] = deque()
        self._lost_leader: str | None = None

    def check_open(self) -> None:
        """Raise InterfaceError if the pool is closed."""
        if self.closed:
            text = "pool is closed"
            raise exceptions.InterfaceError(text)

    def borrow_idle(self) -> Member[C] | None:
        """Borrow the connection that was returned last, if one is idle."""
        return self.borrow(self.idle.pop()) if self.idle else None

    def borrow(self, member: Member[C]) -> Member[C]:
        """Record that a connection is borrowed."""
        self.borrowed[member.connection] = member
        self.counters.acquired += 1
        return member

    def reserve(self) -> bool:
        """Reserve a place for a new connection; False if the pool is full."""
        if self.size >= self.limits.max_size:
            return False
        self.size += 1
        return True

    def reserve_missing(self) -> int:
        """Reserve the places that are missing up to `min_size`, and return their number."""
        missing = max(self.limits.min_size - self.size, 0)
        self.size += missing
        return missing

    def release_place(self) -> None:
        """Release the place of a connection that is gone, or was never opened."""
        self.size = max(self.size - 1, 0)
        self._serve_places()

    def enqueue(self, waiter: W) -> None:
        """Add a waiting caller; PoolTimeoutError if `max_waiting` callers wait already."""
        waiting = len(self.waiters)
        if 0 < self.limits.max_waiting <= waiting:
            text = f"{waiting} callers wait for a connection of the pool already"
            raise exceptions.PoolTimeoutError(text, stage="closed")
        self.waiters.append(waiter)

    def timed_out(self, timeout: float | None) -> exceptions.PoolTimeoutError:
        """Count a caller that waited for too long, and return its error."""
        self.counters.timeouts += 1
        text = (
            f"no connection of the pool became free within {timeout} s "
            f"(max_size={self.limits.max_size}, in use={len(self.borrowed)})"
        )
        return exceptions.PoolTimeoutError(text)

    def put_back(self, member: Member[C]) -> None:
        """Hand a clean connection to the next waiting caller, or keep it idle."""
        self.borrowed.pop(member.connection, None)
        if self.closed or member.connection.closed or self.size > self.limits.max_size:
            self.remove(member)
            return
        waiter = self._next_waiter()
        if waiter is not None:
            waiter.serve(self.borrow(member))
            return
        member.idle_since = monotonic()
        self.idle.append(member)

    def decline(self, member: Member[C]) -> None:
        """Put back a connection whose caller had given up in the moment in which it was served."""
        self.counters.acquired -= 1
        self.put_back(member)

    def remove(self, member: Member[C]) -> None:
        """Close a connection and release its place."""
        self.borrowed.pop(member.connection, None)
        member.connection.close()
        if member.connection.session_number:
            self.counters.closed += 1
        self.release_place()

    def remove_idle(self) -> None:
        """Close connections above `min_size` that were idle for more than `max_idle` seconds."""
        oldest = monotonic() - self.limits.max_idle
        while self.size > self.limits.min_size and self.idle and self.idle[0].idle_since < oldest:
            self.remove(self.idle.pop(0))

    def resize(self, limits: PoolLimits) -> None:
        """Change the sizes; a borrowed connection that is too many is closed at its return."""
        self.limits = limits
        while self.idle and self.size > limits.max_size:
            self.remove(self.idle.pop(0))
        self._serve_places()

    def expire(self) -> None:
        """Renew all sessions: of idle connections now, of borrowed ones after their return."""
        for member in (*self.idle, *self.borrowed.values()):
            member.expires = 0.0
        for member in self.idle:
            member.connection.terminate()

    def leader_lost(self, address: str) -> None:
        """Close the idle sessions with a node that does not lead any more."""
        if address != self._lost_leader:
            self._lost_leader = address
            self.counters.leader_changes += 1
        for member in self.idle:
            if member.connection.address == address:
                member.connection.terminate()

    def refuse(self) -> None:
        """Refuse further use; waiting callers get an error."""
        self.closed = True
        while (waiter := self._next_waiter()) is not None:
            waiter.refuse()

    def take_all(self) -> list[Member[C]]:
        """Remove all connections from the pool and return them."""
        members = [*self.idle, *self.borrowed.values()]
        self.idle.clear()
        self.borrowed.clear()
        self.size = 0
        return members

    def sizes(self) -> dict[str, int]:
        """Return the current number of connections and callers in each state."""
        return {
            "pool_size": self.size,
            "idle": len(self.idle),
            "in_use": len(self.borrowed),
            "waiting": len(self.waiters),
        }

    def _next_waiter(self) -> W | None:
        while self.waiters:
            waiter = self.waiters.popleft()
            if waiter.is_waiting():
                return waiter
        return None

    def _serve_places(self) -> None:
        """Let waiting callers open connections while the pool has places."""
        while not self.closed and self.size < self.limits.max_size:
            waiter = self._next_waiter()
            if waiter is None:
                return
            self.size += 1
            waiter.serve(None)
