"""The methods of `dqlite.aio` on a connection that has implicit transactions."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from dqlite._core import changes
from dqlite._core.options import Timeout
from dqlite._core.script import run_script
from dqlite._core.transaction_control import TransactionControl
from dqlite.aio._executor import Executor
from dqlite.aio.connection import Connection
from dqlite.aio.cursor import Cursor

if TYPE_CHECKING:
    from dqlite import bulk


class NativeView(Connection):
    """Serves ``native``, queues and leases. Their writes begin the implicit transaction."""

    def __init__(
        self, core: Executor, control: TransactionControl, catch_up: Callable[[], Awaitable[None]]
    ) -> None:
        """Share the session and the rules of a connection of `dqlite.aio.dbapi`."""
        super().__init__(core)
        self._control, self._catch_up = control, catch_up
        self._submit = _decline  # the fast path sends no BEGIN

    async def executescript(self, script: str, /, *, timeout: Timeout = ...) -> Cursor:
        """Run a script inside the implicit transaction, which ``sqlite3`` would commit first."""
        await run_script(
            self._core, script, timeout, self._control, self._count_changes, as_sqlite3=False
        )
        return self.cursor()

    async def bulk_load(self, table: str, source: bulk.AsyncSource, **options: Any) -> int:
        """Insert many rows. The blocks of the load are savepoints of the implicit transaction."""
        begin = partial(self._core.imply_begin, "INSERT", self._control)
        await self._core.exclusively(begin, options.get("timeout", ...))
        return await super().bulk_load(table, source, **options)

    async def track_changes(self, table: str) -> None:
        """Track a table. Like DDL, the calls that set up the feed begin no transaction."""
        await changes.track(self._core, table, None)

    async def untrack_changes(self, table: str) -> None:
        """Stop tracking a table."""
        await changes.untrack(self._core, table, None)

    async def set_change_retention(self, size: int) -> None:
        """Set the retention, in bytes."""
        await changes.retain(self._core, size, None)

    def _implicit(self) -> TransactionControl:
        return self._control

    @asynccontextmanager
    async def _any_connection(self) -> AsyncGenerator[Connection]:
        await self._catch_up()  # waits for earlier calls, and sends a COMMIT that is owed
        yield self


def _decline(*_statement: object) -> None:
    return None
