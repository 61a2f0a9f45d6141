"""`executemany` for asyncio, whose parameter sets may come from an asynchronous iterable."""

from __future__ import annotations

from collections.abc import AsyncIterable, Iterable
from typing import Any, Final

from dqlite import _native, exceptions
from dqlite._core.executor import Executor
from dqlite._core.options import Timeout, deadline_after, seconds_left
from dqlite._core.transaction import all_or_nothing
from dqlite._core.transaction_control import TransactionControl
from dqlite._sql.parameters import Params

ASYNC_SETS_MAX: Final = 2048
"""The number of parameter sets of an asynchronous iterable that are sent together."""

Sets = Iterable[Params] | AsyncIterable[Params]


async def perform_many(  # noqa: PLR0917 - the arguments of `Executor.perform`
    core: Executor,
    projection: _native.Projection,
    sql: str,
    sets: Sets,
    timeout: Timeout,
    control: TransactionControl | None = None,
) -> Any:
    """Run `sql` with each set; return the rows changed, or those of RETURNING."""
    seconds = core.seconds(timeout)
    deadline = deadline_after(seconds)

    async def send(lot: Iterable[Params], first: int, total: Any) -> Any:
        try:
            done = await core.perform_sets(projection, sql, lot, seconds_left(deadline))
        except exceptions.Error as error:
            if error.index is not None:
                error.index += first
            raise
        return done if total is None else total + done

    async def send_all() -> Any:
        if not isinstance(sets, AsyncIterable):
            return await send(sets, 0, None)
        lot: list[Params] = []
        total, sent = None, 0
        async for one in sets:
            lot.append(one)
            if len(lot) == ASYNC_SETS_MAX:
                total, sent, lot = await send(lot, sent, total), sent + len(lot), []
        return await send(lot, sent, total)

    return await all_or_nothing(core, sql, send_all, seconds, control, sets=sets)
