"""The lock of a synchronous connection: one statement, call or transaction block at a time."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from threading import Lock, get_ident
from typing import NoReturn

from dqlite import exceptions
from dqlite._core.functions import Callee


def refuse_nested_call() -> NoReturn:
    """Raise InterfaceError: the call that this one has interrupted cannot go on before it ends."""
    text = (
        "another operation is in progress on this connection: a signal handler, a finalizer or a "
        "callback cannot use the connection in the middle of a call; set a flag and use the "
        "connection after that call, or use another connection"
    )
    raise exceptions.InterfaceError(text, outcome="not_sent")


class ConnectionLock:
    """A lock that a thread holds for one statement, for a call of several, or for a block.

    Python runs signal handlers and finalizers in the middle of other code. So a thread can ask for
    the lock while it holds it for a statement. That is an error, because the wait could never end.
    """

    def __init__(self, name: str, callee: Callee) -> None:
        """Create an unlocked lock, which refuses the functions that `callee` runs."""
        self._name = name
        self._callee = callee
        self._lock = Lock()
        self.block: object | None = None
        self.thread = get_ident()
        """The thread that holds the lock, or was the last to hold it."""
        self._callers: set[int] = set()
        """The threads that hold the lock or wait for it."""
        self._depth = 0
        """The number of blocks and calls of several statements that hold the lock."""
        self.has_call = False
        """Whether a call of several statements holds the lock."""

    def is_inside(self) -> bool:
        """Return whether the current thread is inside a transaction block."""
        return self.block is not None and self.thread == get_ident()

    def is_used_by_caller(self) -> bool:
        """Return whether the current thread holds the lock, or waits for it."""
        return get_ident() in self._callers

    def is_in_call(self) -> bool:
        """Return whether the current thread has the lock for more than a transaction block."""
        return self.is_used_by_caller() and (self.has_call or not self.is_inside())

    def take(self, timeout: float | None) -> bool:
        """Lock for one statement; StatementTimeoutError after `timeout` seconds.

        Returns whether `give` must be called. A block or a call may hold the lock already.
        """
        me = get_ident()
        if me in self._callers:
            if self._callee.thread is not None:
                self._callee.check_outside()
            if not self._depth or self.thread != me:
                refuse_nested_call()
            return False

        # The thread is noted first, because a signal handler can run right behind `acquire`.
        try:
            self._callers.add(me)
            if not self._lock.acquire(blocking=False):
                self._wait(timeout)
        except BaseException:
            self._callers.discard(me)
            raise

        self.thread = me
        return True

    def give(self) -> None:
        """Unlock after one statement."""
        thread = self.thread
        try:
            self._lock.release()
        finally:
            self._callers.discard(thread)

    @contextmanager
    def turn(self, timeout: float | None) -> Generator[None]:
        """Lock for one statement, which a ``with`` block runs."""
        taken = self.take(timeout)
        try:
            yield
        finally:
            if taken:
                self.give()

    @contextmanager
    def call(self, timeout: float | None) -> Generator[None]:
        """Lock for a call of several statements, which may contain a transaction block."""
        if self.is_in_call():
            self._callee.check_outside()
            refuse_nested_call()

        self._enter(timeout)
        try:
            self.has_call = True
            yield
        finally:
            self.has_call = False
            self._leave()

    def enter_block(self, timeout: float | None) -> object | None:
        """Lock for a transaction block; returns None if this thread is inside one already."""
        if self.is_inside():
            return None
        self._enter(timeout)
        self.block = block = object()
        return block

    def leave_block(self) -> None:
        """Unlock after a transaction block; any thread may call this."""
        self.block = None
        self._leave()

    def _enter(self, timeout: float | None) -> None:
        self.take(timeout)
        self._depth += 1

    def _leave(self) -> None:
        self._depth -= 1
        if not self._depth:
            self.give()

    def _wait(self, timeout: float | None) -> None:
        self._callee.check_outside()
        if self._lock.acquire(timeout=-1 if timeout is None else timeout):
            return
        holder = "a transaction" if self.block is not None else "another call"
        text = f"waited {timeout} s for {holder} on connection {self._name!r}"
        raise exceptions.StatementTimeoutError(text, outcome="not_sent")
