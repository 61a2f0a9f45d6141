"""Leases: waiting for one, guarding transactions, releasing it."""

from __future__ import annotations

import os

from dqlite import _native, exceptions
from dqlite._core.companions import TRANSIENT, Companions, new_id, passes_guard, refuse_transaction
from dqlite._core.executor import Executor
from dqlite._core.transaction import is_in_own_transaction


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
        holder = self._holder.acquire(new_id(), timeout)
        acquired = await self._companions.acquire(holder)
        if acquired is None:
            text = f"the lease {self.name!r} still has another holder after {timeout} s"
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
        if self._process is None or not await passes_guard(core, self._holder):
            raise self._lost()

    async def explain(self, error: exceptions.Error, core: Executor) -> None:
        """Raise LeaseLostError if a transaction has lost its session, and the lease with it."""
        if error.retry != "transaction" and not isinstance(error, TRANSIENT):
            return
        if isinstance(error, exceptions.AmbiguousCommitError) or await is_in_own_transaction(core):
            return
        if await self._companions.try_drive(self._holder.check(), is_shielded=False) == "lost":
            raise self._lost() from error

    def _lost(self) -> exceptions.LeaseLostError:
        self._hold = None
        released = f"the lease {self.name!r} with token {self.token} is not held"
        text = released if self._process is None else self._holder.loss()
        return exceptions.LeaseLostError(f"{text}; nothing was committed")
