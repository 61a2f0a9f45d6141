"""`executemany`: one statement with many parameter sets; all take effect or none."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from dqlite._connect_options import Timeout
from dqlite._core.executor import Executor
from dqlite._core.transaction import Block
from dqlite._core.transaction_control import TransactionControl, check_readonly


async def all_or_nothing(
    core: Executor,
    sql: str,
    send: Callable[[], Awaitable[Any]],
    timeout: Timeout,
    control: TransactionControl | None,
) -> Any:
    """Call `send`, which uses `Executor.perform_sets`, in a transaction or a savepoint.

    BEGIN is answered before the first execution, and COMMIT is sent after the last answer: the
    server continues with queued requests after an error.
    """
    if core.readonly:
        check_readonly(sql)
    has_begun = await core.imply_begin(sql, control)
    block = Block(core, "immediate", force_rollback=False, timeout=timeout)
    await block.start()
    try:
        done = await send()
    except BaseException as error:
        await block.undo(error)
        if block.is_savepoint:
            await core.end_if_aborted(error, timeout)
        if has_begun and control is not None and control.withdraws_begin(error):
            await core.rollback()
        raise
    await block.commit()
    return done
