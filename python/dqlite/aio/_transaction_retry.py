"""`run_transaction` for asyncio; the rules are those of `dqlite._core.transaction_retry`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from time import monotonic
from typing import TYPE_CHECKING, Any, TypeVar

from dqlite import exceptions
from dqlite._core.transaction_retry import (
    CREATE,
    INSERT,
    TokenUsed,
    TransactionAttempts,
    UnansweredCommit,
    is_missing_table,
    is_used,
    token_bytes,
)
from dqlite.aio import _event_loop
from dqlite.aio.transaction import Transaction
from dqlite.transaction import Mode

if TYPE_CHECKING:
    from dqlite.aio._executor import Executor
    from dqlite.aio.connection import Connection

T = TypeVar("T")


async def run_transaction(
    connection: Connection,
    executor: Executor,
    work: Callable[[], Awaitable[T]],
    *,
    mode: Mode,
    attempts: int,
    timeout: float,
    token: str | bytes | None,
    if_applied: object,
) -> Any:
    """Run `work` in a transaction until it has taken effect exactly once, or raise."""
    key = None if token is None else token_bytes(token)
    retries = TransactionAttempts(
        attempts=attempts, timeout=timeout, has_token=bool(key), now=monotonic()
    )
    with executor.limited(retries.deadline):
        return await _run_attempts(connection, executor, work, retries, mode, key, if_applied)


async def _run_attempts(  # noqa: PLR0917 - a part of `run_transaction`
    connection: Connection,
    executor: Executor,
    work: Callable[[], Awaitable[T]],
    retries: TransactionAttempts,
    mode: Mode,
    key: bytes | None,
    if_applied: object,
) -> Any:
    doubt = UnansweredCommit()
    result: Any = None
    while True:
        try:
            seconds = retries.begin_timeout(monotonic())
            async with Transaction(
                executor, mode, force_rollback=False, timeout=..., begin_timeout=seconds
            ):
                if key is not None:
                    await _claim(connection, key)
                result = await work()
        except TokenUsed:
            return doubt.settle(key or b"", result, if_applied)
        except exceptions.Error as error:
            doubt.note(error)
            pause = retries.pause_after(error, monotonic())
            if pause is None:
                if doubt.error is not None and doubt.error is not error:
                    raise doubt.error from error
                raise
            await _event_loop.sleep(pause)
        else:
            return result


async def _claim(connection: Connection, key: bytes) -> None:
    """Insert the token; TokenUsed if it is stored already."""
    try:
        try:
            await connection.execute(INSERT, key)
        except exceptions.OperationalError as error:
            if not is_missing_table(error):
                raise
            await connection.execute(CREATE)
            await connection.execute(INSERT, key)
    except exceptions.IntegrityError as error:
        if not is_used(error):
            raise
        raise TokenUsed from None
