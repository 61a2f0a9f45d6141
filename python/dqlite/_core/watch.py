"""Waiting for commits: live queries, and positions for other processes."""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic
from types import SimpleNamespace
from typing import Any, Final, Literal

from dqlite import _native, exceptions
from dqlite._core.executor import Executor
from dqlite._core.finalizer import skipped_at_exit
from dqlite._core.options import Timeout, deadline_after, seconds_left

_FOREVER: Final = float("inf")


async def wait_for_commit(core: Executor, timeout: float | None) -> bool:
    """Wait for a commit that may change the result of the last query of `core`.

    Returns True if the query should run again: after such a commit, after the loss of the session,
    and after a pause on a server that cannot wait. Returns False after `timeout`, but at the
    latest after some seconds; a further call continues the wait.
    """
    wait = _native.Wait(_FOREVER if timeout is None else timeout)
    answer = await core.wait(wait, may_reconnect=False)
    if answer is None:
        await core.sleep(wait.poll_interval)
    return answer is None or answer[0]


async def position(core: Executor) -> str:
    """Return the position of the node of `core`."""
    return (await _wait_or_refuse(core, _native.Wait()))[1]


async def wait_for_position(core: Executor, text: str, timeout: Timeout) -> None:
    """Wait until the node of `core` has reached a position."""
    seconds = core.seconds(timeout)
    wait = _native.Wait(_FOREVER if seconds is None else seconds, text)
    if not (await _wait_or_refuse(core, wait))[0]:
        reason = wait.not_reached(core.address or "the node")
        raise exceptions.StatementTimeoutError(reason, address=core.address, outcome="refused")


async def _wait_or_refuse(core: Executor, wait: _native.Wait) -> tuple[bool, str]:
    answer = await core.wait(wait, may_reconnect=True)
    if answer is None:
        raise exceptions.NotSupportedError(wait.NO_POSITIONS)
    return answer


class OwnConnection:
    """Waits for commits on a connection of its own."""

    def __init__(self, like: Executor) -> None:
        """Take the options of `like`; nothing is sent."""
        like.check()
        self._core = like.another(like.options._replace(config=like.options.config.for_watch()))

    @property
    def address(self) -> str | None:
        """The node of the current session, or None."""
        return self._core.address

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self._core.closed

    def close(self) -> None:
        """Close the connection. A loop over this object ends, also in another task or thread."""
        self._core.close()

    @skipped_at_exit
    def __del__(self) -> None:
        """Close its connection, so that ``break`` leaves nothing open."""
        core: Executor | None = getattr(self, "_core", None)
        if core is not None and not core.closed:
            core.discard()


class LiveQuery(OwnConnection):
    """The part of a `Watch` that does not depend on the way of waiting."""

    def __init__(
        self,
        like: Executor,
        sql: str,
        args: tuple[Any, ...],
        row_factory: Callable[..., Any] | None,
    ) -> None:
        """Made by `Connection.watch`; nothing is sent."""
        super().__init__(like)
        if _native.statement_kind(sql) != "read":
            text = "a live query must be a statement that only reads"
            raise exceptions.ProgrammingError(text)
        self._sql, self._args, self._row_factory = sql, args, row_factory
        self._last: list[_native.Record] | None = None
        self._next_step: Literal["query", "wait"] = "query"
        """A wait is valid only while `_last` is the result of the session's last query."""

    async def _next(self, timeout: float | None) -> list[Any] | None:
        deadline = deadline_after(timeout)
        while True:
            if self._next_step == "query" or await wait_for_commit(
                self._core, seconds_left(deadline)
            ):
                rows = await self._query()
                if rows is not None:
                    return rows
            if deadline is not None and monotonic() >= deadline:
                return None

    async def _query(self) -> list[Any] | None:
        """Return the result if it differs from the last one."""
        self._next_step = "query"
        result = await self._core.perform(self._core.projections.result, self._sql, self._args)

        # The node counts a live query from its first wait. Without this one, a program that pauses
        # after the first result would keep the place of a writer.
        if self._last is not None or not await wait_for_commit(self._core, 0):
            self._next_step = "wait"

        if result.rows == self._last:
            return None
        self._last = result.rows
        return _converted(result, self._row_factory)


def _converted(result: _native.Result, factory: Callable[..., Any] | None) -> list[Any]:
    if factory is _native.Record:
        return list(result.rows)
    if factory is None:
        return [tuple(row) for row in result.rows]
    cursor = SimpleNamespace(description=[(name, *[None] * 6) for name in result.columns or ()])
    return [factory(cursor, tuple(row)) for row in result.rows]
