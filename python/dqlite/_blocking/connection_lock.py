"""The lock of a synchronous connection: one statement or one transaction block at a time."""

from __future__ import annotations

import threading
from collections.abc import Generator
from contextlib import contextmanager

from dqlite import exceptions
from dqlite._core.functions import Callee


class ConnectionLock:
    """A lock that the thread of a transaction block holds until the end of the block."""

    def __init__(self, name: str, callee: Callee) -> None:
        """Create an unlocked lock, which refuses the functions that `callee` runs."""
        self._name = name
        self._callee = callee
        self._lock = threading.Lock()
        self.block: object | None = None
        self._owner: int | None = None

    def is_inside(self) -> bool:
        """Return whether the current thread is inside a transaction block."""
        return self.block is not None and self._owner == threading.get_ident()

    def take(self, timeout: float | None) -> bool:
        """Lock for one statement; StatementTimeoutError after `timeout` seconds.

        Returns whether `give` must be called. Inside a block, the block already holds the lock.
        """
        if self.is_inside():
            if self._callee.thread is not None:
                self._callee.check_outside()
            return False
        self._take(timeout)
        return True

    def give(self) -> None:
        """Unlock after one statement."""
        self._lock.release()

    @contextmanager
    def turn(self, timeout: float | None) -> Generator[None]:
        """Lock for the statements of a ``with`` block."""
        taken = self.take(timeout)
        try:
            yield
        finally:
            if taken:
                self.give()

    def enter_block(self, timeout: float | None) -> object | None:
        """Lock for a transaction block; returns None if this thread is inside one already."""
        if self.is_inside():
            return None
        self._take(timeout)
        self._owner = threading.get_ident()
        self.block = block = object()
        return block

    def leave_block(self) -> None:
        """Unlock after a transaction block."""
        self.block = self._owner = None
        self._lock.release()

    def _take(self, timeout: float | None) -> None:
        if self._lock.acquire(blocking=False):
            return
        self._callee.check_outside()
        if self._lock.acquire(timeout=-1 if timeout is None else timeout):
            return
        holder = "a transaction" if self.block is not None else "another call"
        text = f"waited {timeout} s for {holder} on connection {self._name!r}"
        raise exceptions.StatementTimeoutError(text, outcome="not_sent")
