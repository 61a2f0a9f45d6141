"""Leases: waiting for one, guarding transactions, releasing it.

The Rust client provides the statements, and decides when a waiter takes over.
"""

from __future__ import annotations

import math
import os
from contextlib import suppress
from time import monotonic
from typing import Final

from dqlite import _native, exceptions
from dqlite._core.companions import (
    RESULT,
    TRANSIENT,
    Companions,
    Hold,
    lacks_table,
    new_holder,
    passes_guard,
)
from dqlite._core.executor import Executor
from dqlite._core.transaction import is_in_own_transaction
from dqlite._core.watch import wait_for_commit

SQL: Final = _native.LEASE_SQL

_NEVER_HELD: Final = (0, None, 0, 0)


class LeaseCore:
    """One who wants a lease or holds it."""

    def __init__(self, companions: Companions, name: str, ttl: float) -> None:
        """Check the arguments; nothing is sent."""
        _native.check_name("the name of a lease", name)
        self.name = name
        self.token = 0
        self._companions = companions
        self._ttl = _native.Ttl(ttl)
        self._row = (name, new_holder())
        self._taken_at: float | None = None
        """When the last attempt to take it was sent. From then on the row may name this holder."""
        self._hold: Hold | None = None
        self._process: int | None = None
        """The process that has taken the lease. A forked child neither holds nor releases it."""

    @property
    def is_held(self) -> bool:
        """Whether the last renewal is more recent than the ttl."""
        if self._hold is None or self._process != os.getpid():
            return False
        return monotonic() < (self._hold.until or -math.inf)

    async def acquire(self, caller: Executor | None, timeout: float | None) -> None:
        """Wait until this is the holder. `caller` is the caller's connection, if it has one."""
        if self._taken_at is not None:
            text = f"the lease {self.name!r} is held already by this object"
            raise exceptions.InterfaceError(text)
        if caller is not None and await is_in_own_transaction(caller):
            text = "a lease cannot be taken inside a transaction: commit or roll back first"
            raise exceptions.ProgrammingError(text, outcome="not_sent")
        self._row, self._process = (self.name, new_holder()), os.getpid()
        try:
            token = await self._wait(math.inf if timeout is None else monotonic() + timeout)
        except BaseException:
            await self.release()
            raise
        if token is None or self._taken_at is None:
            await self.release()
            text = f"the lease {self.name!r} still has another holder after {timeout} s"
            raise exceptions.StatementTimeoutError(text, outcome="refused", retry="here")
        self.token = token
        self._hold = Hold(SQL["RENEW"], *self._row, self._ttl, self._taken_at)
        self._companions.keep(self._hold)

    async def release(self) -> None:
        """Release the lease. If that fails for a ttl, it has expired anyway."""
        if self._hold is not None:
            self._companions.drop(self._hold)
        if self._taken_at is None:
            return
        self._taken_at = None
        if self._process != os.getpid():
            return
        seconds = min(self._ttl.seconds, _native.REPEAT_TIMEOUT)
        with self._companions.shielded(), suppress(exceptions.Error):
            await self._companions.repeat(
                SQL["RELEASE"], self._row, seconds, self._ttl.renewal_timeout
            )

    async def guard(self, core: Executor) -> None:
        """Renew the lease in the open transaction, or raise LeaseLostError."""
        if self._taken_at is None or not await passes_guard(core, SQL["RENEW"], self._row):
            raise self._lost()

    async def explain(self, error: exceptions.Error, core: Executor) -> None:
        """Raise LeaseLostError if a transaction has lost its session, and the lease with it."""
        if error.retry != "transaction" and not isinstance(error, TRANSIENT):
            return
        if isinstance(error, exceptions.AmbiguousCommitError) or await is_in_own_transaction(core):
            return
        try:
            rows = (await self._companions.repeat(SQL["READ"], (self.name,))).rows
        except exceptions.Error:
            return
        if not rows or rows[0][1] != self._row[1]:
            raise self._lost() from error

    def _lost(self) -> exceptions.LeaseLostError:
        if self._hold is not None:
            self._companions.drop(self._hold)
        why = "is not held" if self._taken_at is None else "has another holder"
        return exceptions.LeaseLostError(
            f"the lease {self.name!r} with token {self.token} {why}; nothing was committed"
        )

    async def _wait(self, deadline: float) -> int | None:
        has_failed = False
        while True:
            try:
                with self._companions.borrow() as core:
                    return await self._observe(core, deadline)
            except TRANSIENT:
                # An idle connection may have been lost long ago, which says nothing about now.
                if has_failed and monotonic() >= deadline:
                    raise
                has_failed = True
                await self._companions.sleep(_native.MAX_REPEAT_PAUSE)
            except exceptions.OperationalError as error:
                if not lacks_table(error):
                    raise
                await self._companions.repeat(SQL["SCHEMA"], ())

    async def _observe(self, core: Executor, deadline: float) -> int | None:
        """Watch the row in one session; return the token, or None after the deadline."""
        observation = _native.LeaseObservation(self._row[1])
        while True:
            rows = (await core.perform(RESULT, SQL["READ"], (self.name,))).rows
            token, _, _, renewals = row = rows[0] if rows else _NEVER_HELD
            (step, seconds), now = observation.step(row), monotonic()
            if step == "take":
                self._taken_at, seen = now, (self._ttl.millis, token, renewals)
                if (await core.perform(RESULT, SQL["TAKE"], (*self._row, *seen))).rowcount > 0:
                    return token + 1
            elif step == "renew":
                self._taken_at = now
                if (await core.perform(RESULT, SQL["RENEW"], self._row)).rowcount > 0:
                    return token
            elif now >= deadline:
                return None
            elif step == "pass_lock":
                await core.perform(RESULT, SQL["PASS_LOCK"], ())
            else:
                await wait_for_commit(core, min(seconds, deadline - now))
