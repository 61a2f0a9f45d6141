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

    async def call_init(self, core: Executor) -> None:
        """Call `init`, and arrange that later sessions of the connection get it, too."""
        with core.running_init(partial(self._call, self.init)):
            await self._call(self.init, core)

    async def call_check(self, core: Executor) -> None:
        """Call `check`."""
        await self._call(self.check, core)

    async def call_setup(self, core: Executor) -> None:
        """Call `setup`."""
        await self._call(self.setup, core)

    def check_failed(self, error: exceptions.Error) -> exceptions.Error:
        """Return the error of a borrower whose new session has failed `check` with `error`."""
        text = "a new session did not pass the check of the pool"
        failure = exceptions.ConnectionFailedError(text, stage="open")
        failure.__cause__ = error
        return failure

    async def call_reset(self, core: Executor) -> None:
        """Call `reset` with a returned connection."""
        await self._call(self.reset, core)

    async def _call(self, hook: Hook | None, core: Executor) -> None:
        if hook is not None:
            await call_with_connection(hook, self.row_factory, core)
