"""Job queues: putting jobs, waiting for them, and inspecting them.

The Rust client provides the statements and describes the states of a job.
"""

from __future__ import annotations

import math
from contextlib import suppress
from time import monotonic
from typing import Any, Final

from dqlite import _native, exceptions
from dqlite._core.companions import RESULT, TRANSIENT, Companions, Hold, lacks_table, new_holder
from dqlite._core.executor import Executor
from dqlite._core.job import Caller, JobCore, refuse_transaction
from dqlite._core.script import run_script
from dqlite._core.transaction import Block
from dqlite._core.watch import wait_for_commit
from dqlite._job_record import JobRecord, encoded, record_of

SQL: Final = _native.JOB_SQL


class QueueCore:
    """One queue, and how this worker treats its jobs."""

    def __init__(
        self, companions: Companions, name: str, ttl: float, options: _native.QueueOptions
    ) -> None:
        """Check the arguments; nothing is sent."""
        _native.check_name("the name of a queue", name)
        self.name = name
        self._companions = companions
        self._ttl = _native.Ttl(ttl)
        self._options = options
        self._expects_job = False
        """Whether a claim is worth trying without a look. A look never waits for the write lock."""

    async def put(
        self, caller: Caller, payload: Any, *, delay: float, priority: int, key: str | None
    ) -> int | None:
        """Add a job and return its id; None if its key is in use."""
        if key is not None:
            _native.check_name("the key of a job", key)
        given: Any = priority
        if not isinstance(given, int):
            text = f"the priority of a job is an integer, not {priority!r}"
            raise exceptions.ProgrammingError(text, outcome="not_sent")
        args = (self.name, encoded(payload), priority, _native.millis(delay), key)
        rows = (await _add(caller, SQL["PUT"], args)).rows
        return rows[0][0] if rows else None

    async def schedule(
        self, caller: Caller, name: str, payload: Any, *, every: float, offset: float
    ) -> None:
        """Add or change a schedule."""
        _native.check_name("the name of a schedule", name)
        times = (_native.period_millis(every), _native.millis(offset))
        await _add(caller, SQL["SCHEDULE"], (self.name, name, encoded(payload), *times))

    async def change(self, caller: Caller, statement: str, which: int | str) -> bool:
        """Run the statement with this name on one job; return whether there was one."""
        result = await _run_if_table(caller, SQL[statement], (self.name, which))
        return result is not None and result.rowcount > 0

    async def records(self, caller: Caller, query: str, number: int) -> list[JobRecord]:
        """Return the jobs that the query with this name finds."""
        result = await _run_if_table((caller[0], None), SQL[query], (self.name, number))
        return [] if result is None else [record_of(row) for row in result.rows]

    async def get(self, caller: Executor | None, timeout: float | None) -> JobCore | None:
        """Wait for the next job and claim it; return None after `timeout` seconds."""
        await refuse_transaction(caller, "queue.get()")
        deadline = math.inf if timeout is None else monotonic() + timeout
        give_up_at, claim, is_in_doubt = None, new_holder(), False
        while True:
            try:
                with self._companions.borrow() as core:
                    claims_first = self._expects_job or is_in_doubt
                    return await self._next_job(core, claim, deadline, claims_first=claims_first)
            except TRANSIENT as error:
                now = monotonic()
                is_in_doubt |= error.outcome is exceptions.Outcome.UNKNOWN
                if isinstance(error, exceptions.BusyError) and now >= deadline and not is_in_doubt:
                    return None
                give_up_at = give_up_at or max(deadline, now + _native.REPEAT_TIMEOUT)
                if now >= give_up_at:
                    raise
            await self._companions.sleep(_native.MAX_REPEAT_PAUSE)

    async def _next_job(
        self, core: Executor, claim: int, deadline: float, *, claims_first: bool
    ) -> JobCore | None:
        job = await self._claim(core, claim) if claims_first else None
        while job is None:
            seconds = await self._look(core)
            if seconds is None:
                job = await self._claim(core, claim)
            elif (left := deadline - monotonic()) > 0:
                await wait_for_commit(core, min(seconds, left))
            else:
                break
        return job

    async def _claim(self, core: Executor, claim: int) -> JobCore | None:
        row, since = (self.name, claim), monotonic()
        try:
            found = await _run_if_table((core, None), SQL["CLAIM"], (*row, self._ttl.millis))
        except exceptions.Error:
            raise
        except BaseException:
            # The caller is cancelled, but the claim may have taken effect.
            with self._companions.shielded(), suppress(exceptions.Error):
                await self._companions.repeat(SQL["UNCLAIM"], row, seconds=0)
            raise
        if found is None or not found.rows:
            self._expects_job = False
            return None
        *job, self._expects_job = found.rows[0]
        hold = Hold(SQL["RENEW"], *row, self._ttl, since)
        return JobCore(self._companions, self._options, hold, job)

    async def _look(self, core: Executor) -> float | None:
        """Handle expired claims; return the seconds to wait for a commit, or None for a due job."""
        while True:
            found = await _run_if_table((core, None), SQL["LOOK"], (self.name,))
            if found is None:  # the creation of the table ends the wait
                return _native.wait_after(None)
            due_in, claim, attempt, due_at, is_warned = found.rows[0]
            if claim is None:
                return _native.wait_after(due_in)
            if is_warned:
                sql, *failure = self._options.failure(attempt, SQL["EXPIRED"])
                await core.perform(RESULT, sql, (self.name, claim, *failure, due_at))
            else:
                await core.perform(RESULT, SQL["WARN"], (self.name, claim, due_at))


async def _run_if_table(caller: Caller, sql: str, args: tuple[Any, ...]) -> _native.Result | None:
    core, control = caller
    try:
        result: _native.Result = await core.perform(RESULT, sql, args, ..., control)
    except exceptions.OperationalError as error:
        if lacks_table(error):
            return None
        raise
    return result


async def _add(caller: Caller, sql: str, args: tuple[Any, ...]) -> _native.Result:
    """Run a statement that adds a row, and create the table if it is missing."""
    result = await _run_if_table(caller, sql, args)
    if result is not None:
        return result
    core, control = caller
    async with Block(core, "immediate", force_rollback=False, timeout=...):
        await run_script(core, SQL["SCHEMA"], ..., None, lambda _: None)
    added: _native.Result = await core.perform(RESULT, sql, args, ..., control)
    return added
