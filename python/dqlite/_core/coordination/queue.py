"""Job queues: putting jobs, waiting for them, and inspecting them.

The Rust client provides the statements and describes the states of a job.
"""

from __future__ import annotations

from typing import Any

from dqlite import _native, exceptions
from dqlite._core.coordination import tables
from dqlite._core.coordination.companions import Companions, new_id, refuse_transaction
from dqlite._core.coordination.job import JobCore
from dqlite._core.coordination.tables import Caller
from dqlite._core.executor import Executor
from dqlite._job_record import JobRecord, encoded, record_of


class QueueCore:
    """One queue, and how this worker treats its jobs."""

    def __init__(self, companions: Companions, name: str, holder: _native.Holder) -> None:
        """Take the options of `holder`; nothing is sent."""
        self.name = name
        self._companions = companions
        self._latest = holder
        """The holder of the last `get`, which knows whether more jobs were due."""

    async def put(
        self,
        caller: Caller,
        payload: Any,
        *,
        delay: float,
        priority: int,
        key: str | None,
        rerun: bool,
    ) -> int | None:
        """Add a job and return its id; None if its key is in use."""
        sql = _native.put_statement(key, bool(rerun))
        _check_priority(priority)
        args = (self.name, encoded(payload), priority, _native.millis(delay), key)
        rows = (await tables.run(caller, _native.JOB_SCHEMA, sql, args)).rows
        return rows[0][0] if rows else None

    async def schedule(
        self, caller: Caller, name: str, payload: Any, times: tuple[Any, ...], priority: int
    ) -> None:
        """Add or change a schedule. `times` is the result of `schedule_times`."""
        _native.check_name("the name of a schedule", name)
        _check_priority(priority)
        definition = (self.name, name, encoded(payload), *times, priority)
        schema, statements = _native.JOB_SCHEMA, _native.JOB_SQL

        # A change of the times keeps an overdue run only if that run has its job.
        args = (self.name, name, *times)
        for row in (await tables.run(caller, schema, statements["FORMER_TIMES"], args)).rows:
            if plan := _native.plan_statement(row):
                sql, params, _ = plan
                await tables.run(caller, schema, sql, params)

        await tables.run(caller, schema, statements["SCHEDULE"], definition)

    async def change(self, caller: Caller, statements: str, *which: int | str) -> bool:
        """Run the statements with this name; return whether the last one has changed a row."""
        result = None
        for sql in _native.JOB_CHANGES[statements]:
            result = await tables.run_if_jobs(caller, sql, (self.name, *which))
        return result is not None and result.rowcount > 0

    async def records(self, caller: Caller, query: str, number: int) -> list[JobRecord]:
        """Return the jobs that the query with this name finds."""
        args = (self.name, number)
        result = await tables.run_if_jobs((caller[0], None), _native.JOB_SQL[query], args)
        return [] if result is None else [record_of(row) for row in result.rows]

    async def get(self, caller: Executor | None, timeout: float | None) -> JobCore | None:
        """Wait for the next job and claim it; return None after `timeout` seconds."""
        await refuse_transaction(caller, "queue.get() cannot run")
        holder = self._latest.successor(new_id())
        acquired = await self._companions.acquire(holder, ("queue", self.name), timeout)
        self._latest = holder
        if acquired is None:
            return None
        hold, (*_, payload) = acquired
        return JobCore(self._companions, holder, hold, payload)


def schedule_times(
    every: float | None, offset: float, cron: str | None, zone: str | None
) -> tuple[Any, ...]:
    """Check the times of a schedule, and return them as they are stored."""
    if every is not None and cron is None and zone is None:
        return _native.period_columns(every, offset)
    if cron is not None and every is None and not offset:
        return _native.cron_columns(cron, "UTC" if zone is None else str(zone))
    text = "a schedule takes either `every` and perhaps `offset`, or `cron` and perhaps `zone`"
    raise exceptions.ProgrammingError(text, outcome="not_sent")


def _check_priority(priority: object) -> None:
    if not isinstance(priority, int):
        text = f"the priority of a job is an integer, not {priority!r}"
        raise exceptions.ProgrammingError(text, outcome="not_sent")
