"""A claimed job, and the ways to end its attempt."""

from __future__ import annotations

import os
from typing import Any, Final, Literal, cast

from dqlite import _native, exceptions
from dqlite._core.coordination.companions import (
    TRANSIENT,
    Companions,
    passes_guard,
    refuse_transaction,
)
from dqlite._core.coordination.tables import RESULT
from dqlite._core.executor import Executor
from dqlite._core.options import deadline_after
from dqlite._core.transaction import is_in_own_transaction
from dqlite._core.transaction_control import TransactionControl
from dqlite._job_record import decoded, encoded

State = Literal["held", "borrowing", "in_block", "in_transaction", "ended"]
"""``borrowing``: ``job.transaction()`` waits for a connection. ``in_block``: inside that block.
``in_transaction``: completed in a transaction of the caller, whose end is not known here.
"""

_POOL_PAUSE_S: Final = 1.0
"""A job that has got no connection of its pool waits for this time, and loses no attempt."""


class JobCore:
    """One attempt at a job. The table decides whether it may still end; `state` only saves work."""

    def __init__(
        self, companions: Companions, holder: _native.Holder, hold: _native.Hold, payload: Any
    ) -> None:
        """Take a job that `holder` has claimed."""
        self.id, self.attempt, self.due_at_ms = holder.acquired()
        self.payload = decoded(payload)
        self.state: State = "held"
        self._companions = companions
        self._holder = holder
        self._hold: _native.Hold | None = hold
        self._is_lost = self._is_completing = False
        self._process = os.getpid()

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child, whose clean-up must leave the job to its parent."""
        return self._process != os.getpid()

    @property
    def is_cancelled(self) -> bool:
        """Whether something other than this worker has ended the attempt."""
        hold = self._hold
        if hold is None or self.is_inherited:
            return self._is_lost
        # A renewal that follows this worker's own completion finds no running job either.
        is_ending = self.state == "in_block" or self._is_completing
        return hold.has_timed_out() if is_ending else hold.is_lost()

    def adopt(self) -> None:
        """Let this process end the attempt: a worker may fork a child to run the job's block."""
        self._process = os.getpid()

    async def enter_block(self, caller: Executor | None) -> None:
        """Prepare ``job.transaction()``."""
        self._check("job.transaction()")
        await refuse_transaction(caller, "job.transaction() cannot run", is_block=True)
        self.adopt()
        self.state = "borrowing"

    async def guard(self, core: Executor) -> None:
        """Complete the job in the open transaction, or raise LeaseLostError."""
        self.state = "in_block"
        if not await passes_guard(core, self._holder.guard(), _native.JOB_LOCK_TIMEOUT):
            raise self._lost()

    async def guard_and_renew(self, core: Executor) -> None:
        """Like `guard`, but the job stays running. For transactions that end with `complete`."""
        if not await passes_guard(core, self._holder.renewing_guard(), _native.JOB_LOCK_TIMEOUT):
            raise self._lost()

    async def leave_block(
        self, error: BaseException | None, caller: Executor | None = None
    ) -> bool:
        """End the attempt after its transaction; return whether the job is completed."""
        if self.is_inherited:
            return False
        if error is None or self.state == "ended":
            self._end()
            return error is None

        # A transaction that the block has left open may hold the write lock until this call ends.
        may_block_itself = caller is not None and caller.in_transaction
        deadline = deadline_after(_native.REPEAT_TIMEOUT if may_block_itself else None)
        try:
            if self.state == "borrowing" and isinstance(error, exceptions.PoolTimeoutError):
                ending = self._holder.release(_POOL_PAUSE_S)
            elif follows_kill(error):
                ending = self._holder.end("rejection", _text(error))
            elif isinstance(error, exceptions.OperationalError):
                return await self._settle_block(error, deadline)
            else:
                ending = self._holder.end(_ending_of(error), _text(error))
            await self._companions.try_drive(ending, is_shielded=True, deadline=deadline)
            return False
        finally:
            self._end()

    async def complete(
        self, core: Executor, result: Any, control: TransactionControl | None = None
    ) -> None:
        """Complete the job in the open transaction, in one that `control` begins, or alone."""
        self._check("job.complete()")
        stored = encoded(result)
        sql, args, _ = self._holder.store(stored)
        begin = control and control.implicit_begin(sql, in_transaction=False)
        is_inside = begin is not None or await is_in_own_transaction(core)
        self._is_completing = True
        try:
            if (await core.perform(RESULT, sql, args, ..., control)).rowcount == 0:
                raise self._lost()
        except TRANSIENT as error:
            if is_inside:
                raise
            await self._settle(error, "completion", stored)
        finally:
            self._is_completing = False
        self._end("in_transaction" if is_inside else "ended")

    async def complete_alone(self, result: Any) -> None:
        """Complete the job on a companion, because the pool has no free connection."""
        ending = self._holder.end("completion", encoded(result), is_in_doubt=False)
        finish, _ = await self._companions.drive(ending)
        if finish == "lost":
            raise self._lost()
        self._end()

    async def fail(
        self, caller: Executor | None, error: BaseException | str, *, is_final: bool
    ) -> None:
        """Fail the attempt, unless the attempt has ended."""
        ending = self._holder.end("rejection" if is_final else "failure", _text(error))
        await self._finish(caller, "job.fail()", ending)

    async def release(self, caller: Executor | None, delay: float) -> None:
        """Put the job back without counting the attempt, unless the attempt has ended."""
        if not self.is_inherited:
            await self._finish(caller, "job.release()", self._holder.release(delay))

    async def _finish(self, caller: Executor | None, call: str, ending: _native.Holder) -> None:
        if self.state != "ended":
            self._check(call)
            await refuse_transaction(caller, f"{call} cannot run")
            try:
                await self._companions.drive(ending)
            finally:
                self._end()

    async def _settle_block(self, error: exceptions.Error, deadline: float | None) -> bool:
        is_commit = isinstance(error, exceptions.AmbiguousCommitError)
        if not await self._settle(error, "failure", _text(error), deadline) and is_commit:
            text = f"job {self.id} was not committed; its attempt failed"
            raise exceptions.OperationalError(text, outcome="refused") from error
        return is_commit

    async def _settle(
        self,
        error: exceptions.Error,
        ending: Literal["completion", "failure"],
        detail: str | bytes | None,
        deadline: float | None = None,
    ) -> bool:
        """End the attempt; return True if the completion that had `error` took effect before."""
        settling = self._holder.end(ending, detail, error.outcome is exceptions.Outcome.UNKNOWN)
        # Only the end of a block must finish in a cancelled task.
        finish = await self._companions.try_drive(
            settling, is_shielded=ending == "failure", deadline=deadline
        )
        self._end()
        if finish == "unknown":
            raise error
        if finish == "lost":
            raise self._lost() from error
        return finish == "completed_before"

    def _check(self, call: str) -> None:
        if self.state in {"borrowing", "in_block"}:
            text = f"{call} inside job.transaction(), which completes the job unless it raises"
            raise exceptions.ProgrammingError(text, outcome="not_sent")

    def _end(self, state: State = "ended") -> None:
        self.state, self._hold = state, None

    def _lost(self) -> exceptions.LeaseLostError:
        self._is_lost = True
        self._end()
        return exceptions.LeaseLostError(f"{self._holder.loss()}; nothing was committed")


def follows_kill(error: BaseException) -> bool:
    """Return whether an administrator has ended the work, which must not run again then.

    Frameworks and handlers wrap that error, and their cleanup can raise another one.
    """
    seen: set[int] = set()
    pending: list[BaseException | None] = [error]
    while pending:
        link = pending.pop()
        if isinstance(link, exceptions.SessionKilledError):
            return True
        if link is None or id(link) in seen:
            continue

        seen.add(id(link))
        pending.append(link.__cause__ or link.__context__)

        # Python 3.10 has no class for the groups of exceptions that a `TaskGroup` raises.
        members: Any = getattr(link, "exceptions", None)
        if type(members) is tuple:
            pending += cast("tuple[BaseException, ...]", members)
    return False


def _ending_of(error: BaseException) -> Literal["failure", "interruption"]:
    """Ctrl-C, a cancellation and an exit with status 0 may only mean that the worker stops."""
    is_fault = (
        error.code not in (0, None)
        if isinstance(error, SystemExit)
        else isinstance(error, Exception)
    )
    return "failure" if is_fault else "interruption"


def _text(error: BaseException | str) -> str:
    text = error if isinstance(error, str) else f"{type(error).__name__}: {error}"
    return text.encode(errors="replace").decode()
