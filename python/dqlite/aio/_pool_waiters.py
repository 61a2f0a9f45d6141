"""Tasks that wait for a connection of a pool."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from time import monotonic
from typing import Final, TypeAlias

from dqlite import _native, exceptions
from dqlite._core.options import Timeout
from dqlite._core.pool_state import Member
from dqlite.aio import _event_loop
from dqlite.aio._executor import Executor

Request: TypeAlias = tuple[_native.Projection, str, tuple[object, ...], Timeout]
"""A statement: the requested result shape, the text, the parameters and the timeout."""

SERVED: Final = object()
"""The result of `Waiter.answer` if no statement was sent: `Waiter.member` has the connection."""


@dataclass(eq=False, slots=True)
class Waiter:
    """A task that waits for a connection, or for the right to open one.

    If it has a request, that is sent as soon as a connection is free, without another round of the
    event loop. `answer` then has the result of the statement.
    """

    ticket: int
    answer: _native.Answer
    started: float
    deadline: float | None
    request: Request | None
    member: Member[Executor] | None = None
    served: float | None = None

    def waited(self) -> float:
        """Return the seconds until the waiter was served, or until now."""
        return (monotonic() if self.served is None else self.served) - self.started

    def is_waiting(self) -> bool:
        """Return False once the waiter was served or has given up."""
        return not self.answer.done()

    def is_served(self) -> bool:
        """Return whether the waiter received something."""
        answer = self.answer
        return answer.done() and not answer.cancelled() and answer.exception() is None

    def serve(self, member: Member[Executor] | None) -> None:
        """Hand over a connection, or with None the right to open one."""
        self.member, self.served = member, monotonic()
        sent = None
        if member is not None and self.request is not None:
            try:
                sent = member.connection.lane.submit(*self.request, self.answer)
            except Exception:  # noqa: BLE001 - the waiter sends it again and gets the error
                sent = None
        if sent is None:
            self.answer.set_result(SERVED)

    def refuse(self) -> None:
        """Report that the pool was closed."""
        text = "pool is closed"
        self.answer.set_exception(exceptions.InterfaceError(text))


class WaiterTimeouts:
    """Ends waits at their deadline; one timer serves all waiters of a pool."""

    def __init__(self, waiters: deque[Waiter]) -> None:
        """Start without a timer."""
        self._waiters = waiters
        self._timer: _event_loop.Timer | None = None
        self._next = 0.0

    def schedule(self, loop: _event_loop.Loop, deadline: float) -> None:
        """Check the waiters at `deadline` or before."""
        if self._timer is None or self._next > deadline:
            if self._timer is not None:
                self._timer.cancel()
            self._next = deadline
            self._timer = loop.call_later(max(deadline - monotonic(), 0.0), self._check, loop)

    def _check(self, loop: _event_loop.Loop) -> None:
        self._timer = None
        now, soonest = monotonic(), None
        for waiter in list(self._waiters):
            if waiter.deadline is None or not waiter.is_waiting():
                continue
            if waiter.deadline <= now:
                waiter.answer.set_exception(TimeoutError())
            else:
                soonest = waiter.deadline if soonest is None else min(soonest, waiter.deadline)
        if soonest is not None:
            self.schedule(loop, soonest)
