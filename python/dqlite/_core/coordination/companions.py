"""Drives the Rust client's state machine of leases and jobs, beside the caller's connections."""

from __future__ import annotations

import os
import threading
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from itertools import cycle
from time import monotonic
from typing import Any, Final
from weakref import WeakValueDictionary

from dqlite import _native, exceptions
from dqlite._core import after_fork
from dqlite._core.consistency import ReadLevel
from dqlite._core.coordination.tables import RESULT, migrate
from dqlite._core.executor import Executor
from dqlite._core.options import Options, deadline_after, seconds_left
from dqlite._core.transaction import is_in_own_transaction
from dqlite._core.watch import wait_for_commit

_MAX_TIMEOUT_S: Final = 365 * 24 * 3600.0

TRANSIENT: Final = (
    exceptions.BusyError,
    exceptions.ConnectionFailedError,
    exceptions.NoLeaderError,
    exceptions.NotLeaderError,
    exceptions.OutcomeUnknownError,
    exceptions.PoisonStatementError,
)
"""The errors after which a statement may succeed later, or on another node."""


def new_id() -> int:
    """Return the id of a new holder of a lease or a job."""
    return int.from_bytes(os.urandom(8), "little") >> 1


async def refuse_transaction(
    caller: Executor | None, refusal: str, *, is_block: bool = False
) -> None:
    """Raise if the caller has a transaction open, whose write lock a companion would wait for.

    A block would also become a savepoint in a transaction that has not sent its BEGIN yet.
    """
    if caller is None:
        return
    if (is_block and caller.unsent_begin()) or await is_in_own_transaction(caller):
        text = f"{refusal} inside a transaction: commit or roll back first"
        raise exceptions.ProgrammingError(text, outcome="not_sent")


async def passes_guard(
    core: Executor, guard: tuple[str, tuple[Any, ...], None], lock_timeout: float
) -> bool:
    """Run the write that only the holder of a row can make; return whether the row has changed.

    As the first statement of a deferred transaction the guard takes the write lock, one round trip
    later than an immediate one. BUSY would cost a job an attempt, so the guard is repeated for
    `lock_timeout` seconds.
    """
    sql, args, _ = guard
    deadline = monotonic() + max(core.options.busy_timeout, lock_timeout)
    while True:
        try:
            return bool((await core.perform(RESULT, sql, args)).rowcount > 0)
        except exceptions.BusyError as error:
            if error.sqlite_errorname != "SQLITE_BUSY" or core.broken or monotonic() >= deadline:
                raise
        await core.sleep(_native.MAX_REPEAT_PAUSE)


class Companions:
    """Connections to the leader that are opened on demand, and closed with their owner.

    They never reconnect silently, because a waiter must know that its session has changed.
    """

    def __init__(self, executor: Callable[[Options], Executor], options: Options) -> None:
        """Start without a connection."""
        leader = options.at_level(ReadLevel("leader", None, leader_fallback=False))
        self._options = leader._replace(reconnect=False)
        self._executor = executor
        self._closed = False
        self.after_fork()
        after_fork.register(self)

    def after_fork(self) -> None:
        """Start without connections and without holds; those of a parent process stay its own."""
        self._lock = threading.RLock()
        self._open: set[Executor] = set()
        self._idle: list[Executor] = []
        self._turns: WeakValueDictionary[object, Executor] = WeakValueDictionary()
        """Executors that never connect. Their locks work in threads, asyncio and trio."""
        self._claims = cycle(range(_native.MAX_CLAIMING_CALLS))
        self._renewer: _native.Renewer | None = _native.Renewer(self._options.config)

    async def drive(
        self, holder: _native.Holder, deadline: float | None = None
    ) -> tuple[str, tuple[Any, ...]]:
        """Run the call of a holder to its end; return how it has finished, and the last row.

        No error is repeated after `deadline`.
        """
        while True:
            try:
                with self._borrow() as core:
                    return await _perform_actions(core, holder)
            except TRANSIENT as error:
                if not holder.recover(_trouble(error)) or _is_over(deadline):
                    raise

    async def acquire(
        self, holder: _native.Holder, subject: tuple[str, str], timeout: float | None
    ) -> tuple[_native.Hold, tuple[Any, ...]] | None:
        """Wait for a lease or a job, and start its renewals; return None after the timeout.

        `subject` is "lease" or "queue", and the name.
        """
        try:
            row = await self._wait(holder, subject, timeout)
            if row is not None:
                return self._open_renewer().hold(holder), row
        except BaseException:
            await self.abandon(holder)
            raise
        await self.abandon(holder)
        return None

    async def abandon(self, holder: _native.Holder) -> None:
        """Give up the row if it may name this holder."""
        if holder.may_hold():
            await self.try_drive(holder.abandon(), is_shielded=True)

    async def try_drive(
        self, holder: _native.Holder, *, is_shielded: bool, deadline: float | None = None
    ) -> str:
        """Like `drive`, but an error gives "unknown". A cancelled task can run a shielded call."""
        shield = self._executor(self._options).shielded() if is_shielded else nullcontext()
        with shield, suppress(exceptions.Error):
            return (await self.drive(holder, deadline))[0]
        return "unknown"

    async def sleep(self, seconds: float) -> None:
        """Sleep in the way of the owner: as a thread, or as a task."""
        await self._executor(self._options).sleep(seconds)

    def close(self) -> None:
        """End all waits and renewals; idempotent."""
        with self._lock:
            self._closed, self._renewer = True, None
            while self._open:
                self._open.pop().close()

    async def _wait(
        self, holder: _native.Holder, subject: tuple[str, str], timeout: float | None
    ) -> tuple[Any, ...] | None:
        """One call for each subject waits on the node, and the others wait for that call.

        So waiting calls need no socket each. A worker first tries a claim beside a few others.
        """
        # NaN is no time at all.
        deadline = deadline_after(timeout and max(0.0, min(timeout, _MAX_TIMEOUT_S)))
        if subject[0] == "queue":
            try:
                async with self._turn(next(self._claims), _native.REPEAT_TIMEOUT):
                    row = await self._try(holder, 0.0)
            except TRANSIENT:
                if _is_over(deadline):
                    raise
            else:
                if row is not None or _is_over(deadline):
                    return row
        async with self._turn(subject, seconds_left(deadline)) as has_turn:
            return await self._try(holder, seconds_left(deadline)) if has_turn else None

    async def _try(self, holder: _native.Holder, timeout: float | None) -> tuple[Any, ...] | None:
        holder.begin_acquire(timeout)
        finish, row = await self.drive(holder)
        return row if finish == "done" else None

    @asynccontextmanager
    async def _turn(self, key: object, timeout: float | None) -> AsyncGenerator[bool]:
        """Wait for the calls with the same key; provide False after the timeout."""
        with self._lock:
            lock = self._turns.get(key)
            if lock is None:
                lock = self._turns[key] = self._executor(self._options)
        turn = None
        with suppress(exceptions.StatementTimeoutError):
            turn = [await lock.take_turn(timeout)]
        try:
            yield turn is not None
        finally:
            if turn is not None:
                lock.give_turn(*turn)

    def _open_renewer(self) -> _native.Renewer:
        if self._closed or (renewer := self._renewer) is None:
            text = "connection is closed"
            raise exceptions.ClosedError(text)
        return renewer

    @contextmanager
    def _borrow(self) -> Generator[Executor]:
        """Provide a connection, which is closed after an exception."""
        with self._lock:
            self._open_renewer()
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


async def _perform_actions(core: Executor, holder: _native.Holder) -> tuple[str, tuple[Any, ...]]:
    row: tuple[Any, ...] = ()
    while True:
        match holder.action():
            case "run", (sql, args, timeout):
                try:
                    result = await core.perform(RESULT, sql, args, timeout or ...)
                except exceptions.OperationalError as error:
                    trouble = _native.schema_trouble(error.raw_message)
                    if trouble is None or not holder.recover(trouble):
                        raise
                else:
                    row = result.rows[0] if result.rows else ()
                    holder.resume(result.rowcount, row)
            case "migrate", schema:
                await migrate(core, schema)
                holder.resume(0, ())
            case "finish", finish:
                return finish, row
            case kind, seconds:
                await (wait_for_commit(core, seconds) if kind == "wait" else core.sleep(seconds))
                holder.resume(0, ())


def _is_over(deadline: float | None) -> bool:
    return deadline is not None and monotonic() >= deadline


def _trouble(error: exceptions.Error) -> str:
    if error.outcome is exceptions.Outcome.UNKNOWN:
        return "outcome_unknown"
    if isinstance(error, exceptions.BusyError) or (
        isinstance(error, exceptions.StatementTimeoutError) and error.outcome == "refused"
    ):
        return "busy"
    return "no_leader" if isinstance(error, exceptions.NoLeaderError) else "transient"
