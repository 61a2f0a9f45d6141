"""A claimed job, and the ways to end its attempt."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Any, Final, Literal

from dqlite import _native, exceptions
from dqlite._core.companions import RESULT, TRANSIENT, Companions, Hold, passes_guard
from dqlite._core.executor import Executor
from dqlite._core.transaction import is_in_own_transaction
from dqlite._core.transaction_control import TransactionControl
from dqlite._job_record import decoded, encoded

SQL: Final = _native.JOB_SQL

Caller = tuple[Executor, TransactionControl | None]
"""The connection of the caller, and its rules for implicit transactions."""

State = Literal["held", "in_block", "in_transaction", "ended"]
"""``in_block``: inside ``job.transaction()``. ``in_transaction``: completed in a transaction of the
caller, whose end is not known here.
"""


async def refuse_transaction(caller: Executor | None, call: str) -> None:
    """Raise if the caller has a transaction open, whose write lock `call` would wait for."""
    if caller is not None and await is_in_own_transaction(caller):
        text = f"{call} cannot run inside a transaction: commit or roll back first"
        raise exceptions.ProgrammingError(text, outcome="not_sent")


class JobCore:
    """One attempt at a job. The table decides whether it may still end; `state` only saves work."""

    def __init__(
        self, companions: Companions, options: _native.QueueOptions, hold: Hold, job: list[Any]
    ) -> None:
        """Start to renew a claim. `job` has the id, the attempt and the payload."""
        self.id: int = job[0]
        self.attempt: int = job[1]
        self.payload = decoded(job[2])
        self.state: State = "held"
        self._companions = companions
        self._options = options
        self._hold = hold
        self._process = os.getpid()
        companions.keep(hold)

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child, whose clean-up must leave the job to its parent."""
        return self._process != os.getpid()

    def adopt(self) -> None:
        """Let this process end the attempt: a worker may fork a child to run the job's block."""
        self._process = os.getpid()

    async def enter_block(self, caller: Executor | None) -> None:
        """Prepare ``job.transaction()``."""
        self._check("job.transaction()")
        await refuse_transaction(caller, "job.transaction()")
        self.adopt()
        self.state = "in_block"

    async def guard(self, core: Executor) -> None:
        """Complete the job in the open transaction, or raise LeaseLostError."""
        if not await passes_guard(core, SQL["COMPLETE"], self._completion(None)):
            raise self._lost()

    async def leave_block(self, error: BaseException | None) -> bool:
        """End the attempt after its transaction; return whether the job is completed."""
        if self.is_inherited:
            return False
        if error is None or self.state == "ended":
            self._end()
            return error is None
        with self._companions.shielded():
            if not isinstance(error, Exception):  # the worker is stopped; the job is not at fault
                with suppress(exceptions.Error):
                    await self._finish(SQL["UNCLAIM"], self._hold.row, seconds=0)
                return False
            if not isinstance(error, exceptions.OperationalError):
                with suppress(exceptions.Error):  # then the claim expires
                    await self._finish(*self._failure(error))
                return False
            ended = await self._settle(error, *self._failure(error))
        is_commit = isinstance(error, exceptions.AmbiguousCommitError)
        if ended == "now" and is_commit:
            text = f"job {self.id} was not committed; its attempt failed"
            raise exceptions.OperationalError(text, outcome="refused") from error
        return ended == "before" and is_commit

    async def complete(self, caller: Caller, result: Any) -> None:
        """Complete the job with one statement, which takes part in the caller's transaction."""
        self._check("job.complete()")
        core, control = caller
        args = self._completion(encoded(result))
        begin = control and control.implicit_begin(SQL["COMPLETE"], in_transaction=False)
        is_inside = begin is not None or await is_in_own_transaction(core)
        try:
            if (await core.perform(RESULT, SQL["COMPLETE"], args, ..., control)).rowcount == 0:
                raise self._lost()
        except TRANSIENT as error:
            if is_inside:
                raise
            await self._settle(error, SQL["COMPLETE"], args)
        self._end("in_transaction" if is_inside else "ended")

    async def fail(
        self, caller: Executor | None, error: BaseException | str, *, is_final: bool
    ) -> None:
        """Fail the attempt, unless it has ended."""
        if self.state != "ended":
            self._check("job.fail()")
            await refuse_transaction(caller, "job.fail()")
            await self._finish(*self._failure(error, is_final=is_final))

    async def release(self, caller: Executor | None) -> None:
        """Put the job back without counting the attempt, unless it has ended."""
        if self.state != "ended" and not self.is_inherited:
            self._check("job.release()")
            await refuse_transaction(caller, "job.release()")
            await self._finish(SQL["UNCLAIM"], self._hold.row)

    async def _finish(
        self, sql: str, args: tuple[Any, ...], seconds: float = _native.REPEAT_TIMEOUT
    ) -> bool:
        """End the attempt with a statement; return False if it had ended before."""
        try:
            return (await self._companions.repeat(sql, args, seconds)).rowcount > 0
        finally:
            self._end()

    async def _settle(
        self, error: exceptions.Error, sql: str, args: tuple[Any, ...]
    ) -> Literal["now", "before"]:
        """End the attempt with `sql`, unless the completion that had `error` took effect before.

        As a write, `sql` is ordered after that completion.
        """
        try:
            if await self._finish(sql, args):
                return "now"
            found = await self._companions.repeat(SQL["HAS_COMPLETED"], (*self._hold.row, self.id))
        except exceptions.Error:
            raise error from error.__cause__
        if found.rows and found.rows[0][0]:
            return "before"
        if not found.rows and error.outcome is exceptions.Outcome.UNKNOWN:
            raise error  # the job may have left the history already
        raise self._lost() from error

    def _completion(self, result: str | bytes | None) -> tuple[Any, ...]:
        return (*self._hold.row, self._options.history, result)

    def _failure(
        self, error: BaseException | str, *, is_final: bool = False
    ) -> tuple[str, tuple[Any, ...]]:
        text = error if isinstance(error, str) else f"{type(error).__name__}: {error}"
        attempt = None if is_final else self.attempt
        sql, *failure = self._options.failure(attempt, text.encode(errors="replace").decode())
        return sql, (*self._hold.row, *failure, None)

    def _check(self, call: str) -> None:
        if self.state == "in_block":
            text = f"{call} inside job.transaction(), which completes the job unless it raises"
            raise exceptions.ProgrammingError(text, outcome="not_sent")

    def _end(self, state: State = "ended") -> None:
        self.state = state
        self._companions.drop(self._hold)

    def _lost(self) -> exceptions.LeaseLostError:
        self._end()
        return exceptions.LeaseLostError(
            f"attempt {self.attempt} at job {self.id} of the queue {self._hold.row[0]!r} has "
            "expired or ended, or the job was deleted; nothing was committed"
        )
