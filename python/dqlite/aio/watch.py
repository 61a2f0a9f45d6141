"""Live queries."""

from __future__ import annotations

from typing import Any

from dqlite import exceptions
from dqlite._core.watch import LiveQuery

__all__ = ["Watch"]


class Watch(LiveQuery):
    """The results of a query: the present one, and then each that differs from the last.

    Results are committed states, and never go back in time. The query runs only while a call
    waits, so a slow reader gets the newest result. It has a connection of its own, and reconnects
    by itself. After an error or a cancelled call, the next call continues.

    A call raises an error if the query fails, or if no node is found within ``connect_timeout``. An
    idle watch exchanges a message every 5 s, and notices a frozen node within 7 s.
    """

    async def next(self, timeout: float | None = None) -> list[Any] | None:
        """Return the next result; None if nothing changes within `timeout` seconds."""
        return await self._next(timeout)

    def __aiter__(self) -> Watch:
        """Return itself."""
        return self

    async def __anext__(self) -> list[Any]:
        """Return the next result, until it is closed."""
        try:
            rows = await self._next(None)
        except exceptions.Error:
            if not self.closed:
                raise
            rows = None
        if rows is None:
            raise StopAsyncIteration
        return rows

    async def __aenter__(self) -> Watch:
        """Return itself."""
        return self

    async def __aexit__(self, *_exception: object) -> None:
        """Close it."""
        self.close()
