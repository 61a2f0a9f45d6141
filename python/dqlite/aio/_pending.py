"""Coroutines that can also be entered with ``async with``."""

from __future__ import annotations

from collections.abc import Coroutine, Generator
from types import TracebackType
from typing import Any, Protocol, TypeVar


class Closeable(Protocol):
    """A connection or a cursor."""

    async def close(self) -> None:
        """Close it."""
        ...


T = TypeVar("T")
C = TypeVar("C", bound=Closeable)


class PendingValue(Coroutine[Any, Any, T]):
    """A coroutine whose result ``async with`` returns, too."""

    __slots__ = ("_result", "_work")

    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        """Wrap a coroutine that was not awaited yet."""
        self._work = work
        self._result: T | None = None

    def __await__(self) -> Generator[Any, Any, T]:
        """Wait for the result."""
        return self._work.__await__()

    async def __aenter__(self) -> T:
        """Wait for the result."""
        self._result = await self._work
        return self._result

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Do nothing: a value is not closed."""

    def send(self, value: Any, /) -> Any:
        """Resume the coroutine, as event loops do."""
        return self._work.send(value)

    def throw(self, *error: Any) -> Any:
        """Raise an exception in the coroutine."""
        return self._work.throw(*error)

    def close(self) -> None:
        """End the coroutine."""
        self._work.close()


class PendingResult(PendingValue[C]):
    """A coroutine; ``async with`` also closes its result at the end of the block."""

    __slots__ = ()

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Close the result."""
        if self._result is not None:
            await self._result.close()
