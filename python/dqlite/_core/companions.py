"""The connections on which leases and queues wait and renew, beside those of the caller."""

from __future__ import annotations

import os
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Generator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from time import monotonic
from typing import Any, Final
from weakref import WeakSet

from dqlite import _native, exceptions
from dqlite._connect_options import Options, Timeout
from dqlite._core import after_fork
from dqlite._core.consistency import ReadLevel
from dqlite._core.executor import Executor

RESULT: Final = _native.Projection("result", "tuple", "raw")

TRANSIENT: Final = (
    exceptions.BusyError,
    exceptions.ConnectionFailedError,
    exceptions.NoLeaderError,
    exceptions.NotLeaderError,
    exceptions.OutcomeUnknownError,
    exceptions.PoisonStatementError,
)
"""The errors after which a statement may succeed later, or on another node."""


def new_holder() -> int:
    """Return the id of a new holder of a lease or a job."""
    return int.from_bytes(os.urandom(8), "little") >> 1


def lacks_table(error: exceptions.Error) -> bool:
    """Return whether a statement has failed because its table does not exist yet."""
    return error.raw_message.startswith("no such table")


async def passes_guard(core: Executor, sql: str, args: tuple[Any, ...]) -> bool:
    """Run a write that only the holder of a row can make; return whether it has changed the row.

    As the first statement of a deferred transaction it takes the write lock, one round trip later
    than an immediate one. It is repeated after BUSY, which would otherwise cost a job an attempt.
    """
    deadline = monotonic() + max(core.options.busy_timeout, _native.REPEAT_TIMEOUT)
    while True:
        try:
            return bool((await core.perform(RESULT, sql, args)).rowcount > 0)
        except exceptions.BusyError as error:
            if error.sqlite_errorname != "SQLITE_BUSY" or core.broken or monotonic() >= deadline:
                raise
        await core.sleep(_native.MAX_REPEAT_PAUSE)


class Hold:
    """A row that names this holder. It is renewed for as long as this object exists."""

    def __init__(self, renew: str, name: str, holder: int, ttl: _native.Ttl, since: float) -> None:
        """Describe a row that was taken at `since` or later."""
        self.renew, self.row, self.ttl = renew, (name, holder), ttl
        self.until: float | None = since + ttl.seconds
        """Until when nobody takes the row over; None once it is lost or given up."""


class Companions(ABC):
    """Connections to the leader that are opened on demand, and closed with their owner.

    They never reconnect silently, because a waiter must know that its session has changed.
    """

    def __init__(self, options: Options) -> None:
        """Start without a connection."""
        leader = options.at_level(ReadLevel("leader", None, leader_fallback=False))
        self._options = leader._replace(reconnect=False)
        self._closed = False
        self.after_fork()
        after_fork.register(self)

    def after_fork(self) -> None:
        """Start without connections and without holds; those of a parent process stay its own."""
        self._lock = threading.RLock()
        self._open: set[Executor] = set()
        self._idle: list[Executor] = []
        self._holds: dict[int, WeakSet[Hold]] = {}
        """The holds with each ttl, for which a background loop runs."""

    @contextmanager
    def borrow(self) -> Generator[Executor]:
        """Provide a connection; after an exception it is closed."""
        with self._lock:
            if self._closed:
                text = "connection is closed"
                raise exceptions.ClosedError(text)
            core = self._idle.pop() if self._idle else self._executor(self._options)
            self._open.add(core)
        try:
            yield core
        except BaseException:
            with self._lock:
                self._open.discard(core)
                core.close()
            raise
        self._idle.append(core)

    async def repeat(
        self,
        sql: str,
        args: tuple[Any, ...],
        seconds: float = _native.REPEAT_TIMEOUT,
        timeout: Timeout = ...,
    ) -> _native.Result:
        """Run a statement that may take effect twice until it has an answer, for `seconds`."""
        deadline = monotonic() + seconds
        while True:
            try:
                with self.borrow() as core:
                    result: _native.Result = await core.perform(RESULT, sql, args, timeout)
                    return result
            except TRANSIENT:
                if monotonic() >= deadline:
                    raise
            await self.sleep(_native.MAX_REPEAT_PAUSE)

    def keep(self, hold: Hold) -> None:
        """Renew a hold in the background."""
        with self._lock:
            if hold.ttl.millis not in self._holds:
                self._start(partial(self._renew_all, hold.ttl))
            self._holds.setdefault(hold.ttl.millis, WeakSet()).add(hold)

    def drop(self, hold: Hold) -> None:
        """Stop renewing a hold."""
        with self._lock:
            hold.until = None

    def close(self) -> None:
        """End all waits and renewals; idempotent."""
        with self._lock:
            self._closed = True
            self._stop()
            while self._open:
                self._open.pop().close()

    async def _renew_all(self, ttl: _native.Ttl) -> None:
        await self.sleep(ttl.renewal_interval)
        while await self._renew_once(ttl):
            await self.sleep(ttl.renewal_interval)

    async def _renew_once(self, ttl: _native.Ttl) -> bool:
        """Renew the holds with this ttl; return False if there are none, which ends their loop."""
        with self._lock:
            holds = [hold for hold in self._holds[ttl.millis] if hold.until is not None]
            if self._closed or not holds:
                del self._holds[ttl.millis]
                return False
        for hold in holds:
            sent = monotonic()
            try:
                done = await self.repeat(hold.renew, hold.row, timeout=ttl.renewal_timeout)
            except exceptions.Error:
                continue  # `until` passes, and the holder's next write reports the cause
            with self._lock:
                if hold.until is not None:
                    hold.until = sent + ttl.seconds if done.rowcount > 0 else None
        return True

    @abstractmethod
    async def sleep(self, seconds: float) -> None:
        """Wait."""

    @abstractmethod
    def shielded(self) -> AbstractContextManager[object]:
        """Return a block in which a cancelled caller can still give up what it holds."""

    @abstractmethod
    def _executor(self, options: Options) -> Executor:
        """Return a connection without a session."""

    @abstractmethod
    def _start(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run a loop in the background."""

    @abstractmethod
    def _stop(self) -> None:
        """End the loops that run in the background."""
