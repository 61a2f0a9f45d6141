"""Retries with exponential backoff."""

from __future__ import annotations

import asyncio
import random
import sys
from collections.abc import Awaitable, Callable
from typing import Final, NoReturn, TypeVar

from dqliteclient._validate import validate_max_attempts, validate_seconds
from dqliteclient.exceptions import (
    ClusterError,
    ClusterPolicyError,
    DqliteConnectionError,
    DqliteError,
)

__all__ = ["retry_with_backoff"]

T = TypeVar("T")

_GROUP_SIZE_MAX: Final = 20

# The generator of the operating system, so that forked workers do not retry simultaneously.
_random: Final = random.SystemRandom()


async def retry_with_backoff(  # noqa: PLR0917 - the published signature
    func: Callable[[], Awaitable[T]],
    max_attempts: int = 5,
    base_delay: float = 0.1,
    max_delay: float = 10.0,
    jitter: float = 0.1,
    max_elapsed_seconds: float | None = None,
    retryable_exceptions: tuple[type[BaseException], ...] = (
        OSError,
        DqliteConnectionError,
        ClusterError,
    ),
    excluded_exceptions: tuple[type[BaseException], ...] = (ClusterPolicyError,),
) -> T:
    """Return ``await func()``; repeat it after a pause if it raises a retryable exception.

    Pauses double from `base_delay` to `max_delay` seconds and vary by the fraction `jitter`. No
    attempt starts after `max_elapsed_seconds`. The last exception is raised if all attempts fail,
    with the earlier ones as its cause. If the connection breaks during a write, the write may have
    taken effect: do not retry functions that must run only once.
    """
    validate_max_attempts(max_attempts)
    validate_seconds(base_delay, "base_delay", zero=True)
    validate_seconds(max_delay, "max_delay", zero=True)
    validate_seconds(jitter, "jitter", zero=True, below=1)
    if max_elapsed_seconds is not None:
        validate_seconds(max_elapsed_seconds, "max_elapsed_seconds", zero=False)
    loop = asyncio.get_running_loop()
    end = float("inf") if max_elapsed_seconds is None else loop.time() + max_elapsed_seconds
    failures: list[BaseException] = []
    pause = min(base_delay, max_delay)
    while True:
        try:
            return await func()
        except BaseException as error:
            if not _retryable(error, retryable_exceptions, excluded_exceptions):
                raise
            failures.append(error)
        if len(failures) < max_attempts:
            varied = min(pause * (1 + _random.uniform(-jitter, jitter)), max_delay)
            await asyncio.sleep(min(varied, end - loop.time()))
        if len(failures) >= max_attempts or loop.time() >= end:
            _give_up(failures)
        pause = min(2 * pause, max_delay)


def _give_up(failures: list[BaseException]) -> NoReturn:
    """Raise the last exception; its cause is a group of the first ones."""
    last = failures[-1]
    if len(failures) == 1 or sys.version_info < (3, 11):  # 3.10 has no exception groups
        raise last
    named = failures[:_GROUP_SIZE_MAX]
    if more := len(failures) - len(named):
        named.append(DqliteError(f"... and {more} more failures"))
    text = f"retry exhausted after {len(failures)} attempts"
    raise last from BaseExceptionGroup(text, named)  # noqa: F821 - since Python 3.11


def _retryable(
    error: BaseException,
    retryable: tuple[type[BaseException], ...],
    excluded: tuple[type[BaseException], ...],
) -> bool:
    """Return True if the exception, or each one of an exception group, is retryable."""
    leaves: tuple[BaseException, ...] | None = getattr(error, "exceptions", None)
    if leaves is not None and hasattr(error, "split") and not isinstance(error, excluded):
        return all(_retryable(leaf, retryable, excluded) for leaf in leaves)
    return isinstance(error, retryable) and not isinstance(error, excluded)
