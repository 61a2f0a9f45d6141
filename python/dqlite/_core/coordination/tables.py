"""Runs the statements of jobs and leases, and first creates or migrates the tables they need."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from dqlite import _native, exceptions
from dqlite._core.executor import RUN, Executor
from dqlite._core.transaction import Block
from dqlite._core.transaction_control import TransactionControl

RESULT: Final = _native.Projection("result", "tuple", "raw")

Caller = tuple[Executor, TransactionControl | None]
"""The connection of the caller, and its rules for implicit transactions."""


async def run(
    caller: Caller, schema: Sequence[str], sql: str, args: tuple[Any, ...]
) -> _native.Result:
    """Run a statement, and repeat it after the statements of `schema` if it needs them."""
    try:
        return await _perform(caller, sql, args)
    except exceptions.OperationalError as error:
        if _native.schema_trouble(error.raw_message) is None:
            raise
    await migrate(caller[0], schema)
    return await _perform(caller, sql, args)


async def run_if_jobs(caller: Caller, sql: str, args: tuple[Any, ...]) -> _native.Result | None:
    """Like `run` for a statement on jobs, but return None if their table does not exist."""
    try:
        return await _perform(caller, sql, args)
    except exceptions.OperationalError as error:
        trouble = _native.schema_trouble(error.raw_message)
        if trouble is None:
            raise
    return None if trouble == "no_jobs" else await run(caller, _native.JOB_SCHEMA, sql, args)


async def migrate(core: Executor, schema: Sequence[str]) -> None:
    """Run the statements of a schema in one transaction, or in the open one."""
    core.check_outside_call()
    block = Block(core, "immediate", force_rollback=False, timeout=..., is_part_of_call=True)

    with core.allowing("nothing"):
        async with block:
            for sql in schema:
                try:
                    await core.perform(RUN, sql, ())
                except exceptions.OperationalError as error:
                    if not error.raw_message.startswith(_native.DUPLICATE_COLUMN):
                        raise


async def _perform(caller: Caller, sql: str, args: tuple[Any, ...]) -> _native.Result:
    caller[0].check_outside_call()
    result: _native.Result = await caller[0].perform(RESULT, sql, args, ..., caller[1])
    return result
