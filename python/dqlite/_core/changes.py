"""The change feed: tracking tables, and reading their changes."""

from __future__ import annotations

from collections import deque
from datetime import datetime, timezone
from time import monotonic
from typing import Any, Final

from dqlite import _native, exceptions
from dqlite._change_set import Change, ChangeSet
from dqlite._core.batch import execute_batch
from dqlite._core.executor import Executor
from dqlite._core.options import deadline_after
from dqlite._core.transaction_control import TransactionControl
from dqlite._core.watch import OwnConnection, wait_for_commit

_LOG: Final = _native.ChangeLog
_ROWS: Final = _native.Projection("all", "tuple", "raw")


async def track(core: Executor, table: str, control: TransactionControl | None) -> None:
    """Make the leader record the changes of a table."""
    found = await _query(core, _LOG.FIND_TABLE, (table,))
    await execute_batch(core, _LOG.track(table, found[0][0] if found else None), ..., control)


async def untrack(core: Executor, table: str, control: TransactionControl | None) -> None:
    """Stop recording the changes of a table."""
    await execute_batch(core, _LOG.untrack(table), ..., control)


async def retain(core: Executor, size: int, control: TransactionControl | None) -> None:
    """Set the retention, in bytes."""
    if size < 0:
        text = f"the retention is a number of bytes, not {size}"
        raise exceptions.ProgrammingError(text)
    await execute_batch(core, _LOG.retain(size), ..., control)


async def cursor(core: Executor) -> str:
    """Return the present end of the feed."""
    newest = await _query(core, _LOG.NEWEST, ())
    return _LOG.cursor(newest[0] if newest else None)


async def _query(
    core: Executor, sql: str, args: tuple[Any, ...], after: str | None = None
) -> list[Any]:
    try:
        rows: list[Any] = await core.perform(_ROWS, sql, args)
    except exceptions.DatabaseError as error:
        _LOG.explain(error.raw_message, after)
        raise
    return rows


class FeedReader(OwnConnection):
    """The part of a `ChangeFeed` that does not depend on the way of waiting."""

    def __init__(
        self, like: Executor, after: str | None, *, follow: bool, accept_altered: bool
    ) -> None:
        """Made by `Connection.changes`; nothing is sent."""
        _LOG.page_arguments(after)  # checks the cursor
        super().__init__(like)
        self._follow = follow
        self._accepts_altered = accept_altered
        self._ready: deque[ChangeSet] = deque()
        self._end = after
        """The place after `_ready`."""
        self._is_at_end = False
        """Whether the last query of the session has reached the end of the log."""

    async def _next_of_loop(self) -> ChangeSet | None:
        if self._follow:
            return await self._next(None)
        found = await self._catch_up()
        if found is None:
            self._is_at_end = False  # the next loop looks again
        return found

    async def _next(self, timeout: float | None) -> ChangeSet | None:
        deadline = deadline_after(timeout)
        if timeout is not None and not self._ready:
            self._is_at_end = False  # the time may be too short for a wait
        while (found := await self._catch_up()) is None:
            left = None if deadline is None else deadline - monotonic()
            if left is not None and left <= 0:
                break
            self._is_at_end = not await wait_for_commit(self._core, left)
        return found

    async def _catch_up(self) -> ChangeSet | None:
        while not self._ready and not self._is_at_end:
            rows = await _query(self._core, _LOG.PAGE, _LOG.page_arguments(self._end), self._end)
            sets, self._end, has_more = _LOG.page(self._end, rows, self._accepts_altered)
            self._ready.extend(_change_set(*one) for one in sets)
            self._is_at_end = not has_more
        return self._ready.popleft() if self._ready else None


def _change_set(cursor: str, seconds: float, changes: list[Any], altered: list[str]) -> ChangeSet:
    time = datetime.fromtimestamp(seconds, timezone.utc)
    return ChangeSet(cursor, time, [Change(*change) for change in changes], altered)
