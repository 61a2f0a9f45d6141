"""Leases: waiting for one, guarding transactions, releasing it."""

from __future__ import annotations

import os
from typing import Any

from dqlite import _native, exceptions
from dqlite._core.coordination import tables
from dqlite._core.coordination.companions import (
    TRANSIENT,
    Companions,
    new_id,
    passes_guard,
    refuse_transaction,
)
from dqlite._core.executor import Executor
from dqlite._core.options import deadline_after, seconds_left
from dqlite._core.transaction import is_in_own_transaction
from dqlite._job_record import LeaseHolder, encoded, holder_of


class LeaseCore:
    """One who wants a lease or holds it."""

    def __init__(self, companions: Companions, name: str, ttl: float) -> None:
        """Check the arguments; nothing is sent."""
        self.name = name
        self.token = 0
        self._companions = companions
        self._holder = _native.Holder.of_lease(name, ttl)
        self._hold: _native.Hold | None = None
        self._process: int | None = None
        """The process that has the lease. A forked child neither holds nor releases the lease."""

    @property
    def is_held(self) -> bool:
        """Whether the last renewal is more recent than the ttl."""
        hold = self._hold
        return hold is not None and self._process == os.getpid() and hold.is_held()

    async def acquire(self, caller: Executor | None, timeout: float | None) -> None:
        """Wait until this is the holder. `caller` is the caller's connection, if it has one."""
        if self._process is not None:
            text = f"the lease {self.name!r} is held already by this object"
            raise exceptions.InterfaceError(text)
        await refuse_transaction(caller, "a lease cannot be taken")
        holder = self._holder.successor(new_id())
        acquired = await self._companions.acquire(holder, ("lease", self.name), timeout)
        if acquired is None:
            text = (
                f"after {timeout} s, the lease {self.name!r} still has another holder, or a "
                "transaction has the write lock"
            )
            raise exceptions.StatementTimeoutError(text, outcome="refused", retry="here")
        self._holder, self._hold, self._process = holder, acquired[0], os.getpid()
        self.token = holder.acquired()[0]

    async def release(self) -> None:
        """Release the lease. If the release fails for a ttl, the lease has expired anyway."""
        process, self._process, self._hold = self._process, None, None
        if process == os.getpid():
            await self._companions.abandon(self._holder)

    async def guard(self, core: Executor) -> None:
        """Renew the lease in the open transaction, or raise LeaseLostError."""
        await self._write(core, self._holder.guard())

    async def publish(self, core: Executor, value: Any) -> None:
        """Store a value for others, or raise LeaseLostError."""
        await self._write(core, self._holder.store(encoded(value)))

    async def read_holder(self, core: Executor) -> LeaseHolder | None:
        """Return the present holder."""
        sql, schema = _native.LEASE_HOLDER, _native.LEASE_SCHEMA
        rows = (await tables.run((core, None), schema, sql, (self.name,))).rows
        return holder_of(None, rows[0]) if rows else None

    async def wait_until_lost(self, timeout: float | None) -> bool:
        """Return True as soon as `is_held` is false, and False after the timeout."""
        deadline = deadline_after(timeout)
        while self.is_held and seconds_left(deadline) != 0:
            await self._companions.sleep(_native.MAX_REPEAT_PAUSE)
        return not self.is_held

    async def explain(self, error: exceptions.Error, core: Executor) -> None:
        """Raise LeaseLostError if a transaction has lost its session, and the lease with it."""
        if error.retry != "transaction" and not isinstance(error, TRANSIENT):
            return
        if isinstance(error, exceptions.AmbiguousCommitError) or await is_in_own_transaction(core):
            return
        if await self._companions.try_drive(self._holder.check(), is_shielded=False) == "lost":
            raise self._lost() from error

    async def _write(self, core: Executor, write: tuple[str, tuple[Any, ...], None]) -> None:
        if self._process is None or not await passes_guard(core, write, _native.REPEAT_TIMEOUT):
            raise self._lost()

    def _lost(self) -> exceptions.LeaseLostError:
        self._hold = None
        released = f"the lease {self.name!r} with token {self.token} is not held"
        text = released if self._process is None else self._holder.loss()
        return exceptions.LeaseLostError(f"{text}; nothing was committed")
