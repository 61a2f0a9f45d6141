"""The lock of a synchronous connection: one statement, call or transaction block at a time."""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from typing import NamedTuple, NoReturn, TypeAlias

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


class _Holders(NamedTuple):
    """The blocks and the call for which a thread has the lock."""

    depth: int
    has_call: bool
    block: object | None


Share: TypeAlias = _Holders | None
"""What a thread has of a lock; None if it neither holds the lock nor waits for it."""


class _Hold:
    """A ``with`` block at whose end the thread has as much of a lock as before.

    This is no generator: the garbage collector would run a skipped end at any later time.
    """

    def __init__(self, lock: ConnectionLock, start: Callable[[], object]) -> None:
        self._lock, self._start = lock, start
        self._thread, self._before = threading.get_ident(), lock.share()

    def __enter__(self) -> None:
        self._start()

    def __exit__(self, *_error: object) -> None:
        self._lock.restore(self._thread, self._before)


class _Guard:
    """A ``with`` block that an exception leaves with no more of a lock than before."""

    def __init__(self, lock: ConnectionLock) -> None:
        self._lock = lock
        self._thread, self._before = threading.get_ident(), lock.share()

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, *_error: object) -> None:
        if kind is not None:
            self._lock.restore(self._thread, self._before)


class ConnectionLock:
    """A lock that a thread holds for one statement, for a call of several, or for a block.

    Python runs signal handlers and finalizers in the middle of other code. So a thread can ask for
    the lock while it holds it for a statement. That is an error, because the wait could never end.

    A handler can also raise anywhere, even in a ``finally`` before it has unlocked. So callers put
    a `guard` around the code that locks and unlocks: the exception can skip only one of the two.

    The names of `threading` are looked up at each call, because gevent may replace them later.
    """

    def __init__(self, name: str, callee: Callee) -> None:
        """Create an unlocked lock, which refuses the functions that `callee` runs."""
        self._name = name
        self._callee = callee
        self._lock = threading.Lock()
        self.block: object | None = None
        self.thread = threading.get_ident()
        """The thread that holds the lock, or was the last to hold it."""
        self.last_user = self.thread
        """The thread that has borrowed or used the connection last."""
        self.borrower = self.thread
        """The thread that has taken the connection from its pool, or is in its ``with`` block."""
        self.is_with_pool = True
        """Whether the pool prepares or cleans the connection in that thread."""
        self._callers: dict[int, list[bool]] = {}
        """The threads that hold the lock or wait for it, with the results of their `acquire`."""
        self._depth = 0
        """The number of blocks and calls of several statements that hold the lock."""
        self.has_call = False
        """Whether a call of several statements holds the lock."""

    def lend_to(self, thread: int) -> None:
        """Record that a pool begins to prepare or clean the connection in this thread."""
        self.borrower = self.last_user = thread
        self.is_with_pool = True

    def is_used(self) -> bool:
        """Return whether any thread holds the lock, or waits for it."""
        return bool(self._callers)

    def is_inside(self) -> bool:
        """Return whether the current thread is inside a transaction block."""
        return self.block is not None and self.thread == threading.get_ident()

    def is_used_by_caller(self) -> bool:
        """Return whether the current thread holds the lock, or waits for it."""
        return threading.get_ident() in self._callers

    def is_in_call(self) -> bool:
        """Return whether the current thread has the lock for more than a transaction block."""
        return self.is_used_by_caller() and (self.has_call or not self.is_inside())

    def take(self, timeout: float | None) -> bool:
        """Lock for one statement; StatementTimeoutError after `timeout` seconds.

        Returns whether `give` must be called. A block or a call may hold the lock already.
        """
        me = threading.get_ident()
        if me in self._callers:
            if self._callee.thread is not None:
                self._callee.check_outside()
            if not self._depth or self.thread != me:
                refuse_nested_call()
            return False

        # A signal handler can run right after `acquire`. So the thread is noted first, and
        # `extend` stores the result before any Python code runs.
        results: list[bool] = []
        try:
            self._callers[me] = results
            results.extend(map(self._lock.acquire, (False,)))
            if not results[0]:
                self._wait(results, timeout)
            self.thread = self.last_user = me
        except BaseException:
            self.restore(me, None)
            raise

        return True

    def give(self) -> None:
        """Unlock after one statement."""
        self.restore(self.thread, None)

    def share(self) -> Share:
        """Return what the current thread has of the lock, for `restore`."""
        if threading.get_ident() not in self._callers:
            return None
        return _Holders(self._depth, self.has_call, self.block)

    def restore(self, thread: int, before: Share) -> None:
        """Give up what `thread` has taken since `share` returned `before`; idempotent."""
        results = self._callers.get(thread)
        if results is None:
            return
        is_owner = True in results

        if before is not None:
            if is_owner and self._depth > before.depth:
                self._depth, self.has_call, self.block = before
            return

        try:
            if is_owner:
                self._depth, self.has_call, self.block = 0, False, None
                results[-1] = False  # no call may follow before `release`: a handler could run
                self._lock.release()
        finally:
            del self._callers[thread]

    def guard(self) -> _Guard:
        """Return a block that unlocks what an exception has left locked inside it."""
        return _Guard(self)

    def turn(self, timeout: float | None) -> _Hold:
        """Lock for one statement, which a ``with`` block runs."""
        return _Hold(self, partial(self.take, timeout))

    def call(self, timeout: float | None) -> _Hold:
        """Lock for a call of several statements, which may contain a transaction block."""
        return _Hold(self, partial(self._enter_call, timeout))

    def pause_call(self) -> Callable[[], None]:
        """Let this thread's statements into its call; return the function that ends the pause."""
        block, had_call = self.block, self.has_call

        def resume() -> None:
            if self.block is block:  # else an exception has unlocked meanwhile
                self.has_call = had_call

        self.has_call = False
        return resume

    def enter_block(self, timeout: float | None) -> object | None:
        """Lock for a transaction block; returns None if this thread is inside one already."""
        if self.is_inside():
            return None
        self._enter(timeout)
        self.block = block = object()
        return block

    def leave_block(self) -> None:
        """Unlock after a transaction block; any thread may call this."""
        # `block` stays until the lock is free, so a caller can try again after a signal.
        if self._depth == 1:
            self.give()
        else:
            self.block, self._depth = None, self._depth - 1

    def _enter(self, timeout: float | None) -> None:
        self.take(timeout)
        self._depth += 1

    def _enter_call(self, timeout: float | None) -> None:
        if self.is_in_call():
            self._callee.check_outside()
            refuse_nested_call()

        self._enter(timeout)
        self.has_call = True

    def _wait(self, results: list[bool], timeout: float | None) -> None:
        self._callee.check_outside()
        results.extend(map(self._lock.acquire, (True,), (-1 if timeout is None else timeout,)))
        if results[-1]:
            return
        holder = "a transaction" if self.block is not None else "another call"
        text = f"waited {timeout} s for {holder} on connection {self._name!r}"
        raise exceptions.StatementTimeoutError(text, outcome="not_sent")
