"""The callbacks of a pool: for new, borrowed and returned connections."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple, TypeAlias

from dqlite import exceptions
from dqlite.aio._executor import Executor
from dqlite.aio.connection import Connection, call_with_connection
from dqlite.rows import RowFactory

Hook: TypeAlias = Callable[[Connection], object]
"""Called with a connection of the pool. An awaitable result is awaited."""


class PoolHooks(NamedTuple):
    """The callbacks. Each receives a temporary `Connection`, which is unusable afterwards."""

    init: Hook | None
    check: Hook | None
    setup: Hook | None
    reset: Hook | None
    row_factory: RowFactory | None

    async def started(self, core: Executor) -> None:
        """Call `init` with a connection that has a new session, unless its reconnection has."""
        if not core.has_reconnected:
            with core.running_init(partial(self._call, self.init)):
                await self._call(self.init, core)

    async def borrowed(self, core: Executor) -> bool:
        """Call `check` and `setup` with a connection; return False if `check` fails."""
        try:
            await self._call(self.check, core)
        except exceptions.Error:
            return False
        await self._call(self.setup, core)
        return True

    async def returned(self, core: Executor) -> None:
        """Call `reset` with a returned connection."""
        await self._call(self.reset, core)

    async def _call(self, hook: Hook | None, core: Executor) -> None:
        if hook is not None:
            await call_with_connection(hook, self.row_factory, core)
