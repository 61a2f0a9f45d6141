"""The lease that lets one run of Django's or Alembic's migrations work on a database at a time.

A run takes the lease before it reads which migrations are applied, and so plans after the runs
before it. Each of its writing transactions has the guard of the lease. So a run that was paused
for longer than the ttl commits nothing more, and the node ends a transaction in which it is paused.

A long migration does not lose the lease, although the renewals wait for its write lock: a takeover
needs that lock too, and the guard renews the lease with the commit.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Coroutine, Generator
from contextlib import contextmanager, suppress
from time import monotonic
from typing import Any, Final

from dqlite import _native, exceptions
from dqlite._core.consistency import ReadLevel
from dqlite._core.coordination import tables
from dqlite._core.coordination.companions import TRANSIENT, Companions
from dqlite._core.coordination.lease import LeaseCore
from dqlite._core.executor import RUN, Executor, Fate
from dqlite._core.transaction_control import TAKE_WRITE_LOCK, is_transactional_write
from dqlite._sql.text import words

LEASE_NAME: Final = _native.MIGRATION_LEASE
TTL_S: Final = _native.MIGRATION_TTL
WAIT_TIMEOUT_S: Final = _native.MIGRATION_WAIT_TIMEOUT

ON_LEADER: Final = ReadLevel("leader", None, leader_fallback=False)
"""The level of a run's reads. A follower may lack the records of the run before it."""

_EMPTY_WRITE: Final = "DELETE FROM _dqlite_leases WHERE 0"
_LOCK_HOLDER: Final = "the transaction that has the write lock"

Wait = Callable[[Coroutine[Any, Any, Any]], Any]
"""Runs a coroutine of the connection to its end. Both frameworks migrate in synchronous code."""

Say = Callable[[str], object]
"""Shows a line to the user."""


def say_on_stderr(line: str) -> None:
    """Show a line without logging, which the defaults of both frameworks would hide."""
    print(line, file=sys.stderr, flush=True)  # noqa: T201 - for the user of a command


class MigrationLease:
    """The lease of one run. It has connections of its own, so it outlasts those of the run."""

    def __init__(self, core: Executor, wait: Wait) -> None:
        """Prepare a lease in the database of `core`; nothing is sent."""
        self._companions = Companions(type(core), core.options)
        self._reader = type(core)(core.options.at_level(ON_LEADER))
        self._lease = LeaseCore(self._companions, LEASE_NAME, TTL_S)
        self._wait = wait
        self._guarded: Fate | None = None
        """Identifies the last transaction that has passed the guard."""

    def acquire(self, say: Say) -> bool:
        """Wait for the lease. Return False for a client that may not write, and so needs none."""
        is_held = False
        try:
            with suppress(exceptions.ReadOnlyError):
                self._wait(self._acquire(say))
                is_held = True
        finally:
            self._reader.close()
            if not is_held:
                self._companions.close()
        return is_held

    def release(self) -> None:
        """Let the next run begin. Call this outside a transaction."""
        try:
            self._wait(self._lease.release())
        finally:
            self._companions.close()

    def guard(self, core: Executor) -> None:
        """Take the write lock, in a new transaction if none is open, or raise LeaseLostError."""
        if not core.in_transaction:
            self._wait(core.perform(RUN, "BEGIN IMMEDIATE", ()))
            self._guard_new_transaction(core)
        elif core.fate is not self._guarded:
            self._wait(self._guard(core))

    @contextmanager
    def guarding(self, core: Executor, sql: str, *, is_autocommit: bool) -> Generator[None]:
        """Guard the statement that runs in the block, if it writes.

        With `is_autocommit`, a write outside a transaction is committed together with its guard.
        Otherwise it begins a transaction, which the caller ends.
        """
        if not is_transactional_write(sql):
            yield
            # Without the guard, a run that is paused here would keep the write lock for minutes.
            if words(sql, 2) in (["begin", "immediate"], ["begin", "exclusive"]):
                self._guard_new_transaction(core)
            return

        commits_alone = is_autocommit and not core.in_transaction
        self.guard(core)
        if commits_alone:
            with self._rolling_back_on_error(core):
                yield
                self._wait(core.commit())
        else:
            yield

    async def _acquire(self, say: Say) -> None:
        waiter = _Waiter(say)

        # The first try does not wait, so that the user learns at once who is migrating.
        timeout = 0.0
        while True:
            with suppress(*TRANSIENT):  # among them the timeout
                await self._lease.acquire(None, timeout)
                return

            # This raises if the cluster is down, which is no reason to wait for an hour.
            waiter.wait_for(await self._holder())
            timeout = min(3 * TTL_S, waiter.seconds_left)  # a takeover needs a whole ttl

    async def _holder(self) -> str:
        # A write creates the tables of leases if they are missing.
        with suppress(exceptions.BusyError):
            holder = await self._lease.read_holder(self._reader)
            if holder is not None:
                return f"the migrations of {holder.process}"
        return _LOCK_HOLDER

    async def _guard(self, core: Executor) -> None:
        try:
            await self._lease.guard(core)
        except exceptions.LeaseLostError as error:
            text = (
                f"another run has taken over the migrations, because this one was paused or cut "
                f"off for more than {TTL_S:g} s. This write was refused; run the migrations again"
            )
            raise exceptions.LeaseLostError(text) from error
        self._guarded = core.fate

    def _guard_new_transaction(self, core: Executor) -> None:
        with self._rolling_back_on_error(core):
            self._wait(self._guard(core))

    @contextmanager
    def _rolling_back_on_error(self, core: Executor) -> Generator[None]:
        """End a transaction of which the framework does not know yet."""
        try:
            yield
        except BaseException:
            with suppress(exceptions.Error):  # the first error says more
                self._wait(core.rollback())
            raise


async def wait_for_write_lock(core: Executor, say: Say) -> None:
    """Let an open transaction take the write lock, which keeps other runs out until its end.

    Such a transaction cannot wait for the lease: it may have the lock that the holder needs.
    """
    waiter = _Waiter(say)
    while True:
        try:
            with suppress(exceptions.ReadOnlyError):
                if core.locks_rows:
                    await core.perform(RUN, TAKE_WRITE_LOCK, ())
                await tables.run((core, None), _native.LEASE_SCHEMA, _EMPTY_WRITE, ())
        except exceptions.BusyError as error:
            # After a conflict with what the transaction has read, waiting does not help.
            if error.sqlite_errorname != "SQLITE_BUSY" or core.broken:
                raise
        else:
            return

        waiter.wait_for(_LOCK_HOLDER)
        await core.sleep(_native.MAX_REPEAT_PAUSE)


class _Waiter:
    """Says for whom a run waits, and ends the wait at its deadline."""

    def __init__(self, say: Say) -> None:
        self._say = say
        self._deadline = monotonic() + WAIT_TIMEOUT_S
        self._awaited: str | None = None

    @property
    def seconds_left(self) -> float:
        return max(0.0, self._deadline - monotonic())

    def wait_for(self, awaited: str) -> None:
        if self.seconds_left == 0:
            text = (
                f"gave up after waiting {WAIT_TIMEOUT_S:g} s for {awaited}. This run has applied "
                "nothing; start it again later, or end the other process"
            )
            raise exceptions.StatementTimeoutError(text, outcome="refused", retry="here")

        if awaited != self._awaited:
            self._say(f"Waiting for {awaited} to end...")
            self._awaited = awaited
