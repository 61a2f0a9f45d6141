"""Job queues: putting jobs, waiting for them, and inspecting them.

The Rust client provides the statements and describes the states of a job.
"""

from __future__ import annotations

from typing import Any, Final

from dqlite import _native, exceptions
from dqlite._core.companions import RESULT, Companions, lacks_table, new_id, refuse_transaction
from dqlite._core.executor import Executor
from dqlite._core.job import JobCore
from dqlite._core.script import run_script
from dqlite._core.transaction import Block
from dqlite._core.transaction_control import TransactionControl
from dqlite._job_record import JobRecord, encoded, record_of

SQL: Final = _native.JOB_SQL

Caller = tuple[Executor, TransactionControl | None]
"""The connection of the caller, and its rules for implicit transactions."""


class QueueCore:
    """One queue, and how this worker treats its jobs."""

    def __init__(self, companions: Companions, name: str, holder: _native.Holder) -> None:
        """Take the options of `holder`; nothing is sent."""
        self.name = name
        self._companions = companions
        self._latest = holder
        """The holder of the last `get`, which knows whether more jobs were due."""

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
        await refuse_transaction(caller, "queue.get() cannot run")
        holder = self._latest.acquire(new_id(), timeout)
        acquired = await self._companions.acquire(holder)
        self._latest = holder
        if acquired is None:
            return None
        hold, (*_, payload) = acquired
        return JobCore(self._companions, holder, hold, payload)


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
