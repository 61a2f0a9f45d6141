"""Consistency levels: which node serves a read, and which writes it sees."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from itertools import pairwise
from typing import Any, Final, Literal, NamedTuple, TypeAlias

from dqlite import _native, exceptions
from dqlite._sql.text import words

Consistency: TypeAlias = Literal["leader", "linearizable", "local", "fresh"]
"""Who answers a read.

``leader``: the leader; after a failover, a replaced leader can answer with older data for a moment.
``linearizable``: the leader, after a majority has confirmed that it leads, so that a statement
sees every write that was acknowledged before the call, or before its transaction began. ``local``:
any node, from its own memory. ``fresh``: the node of this machine, which sees all that a ``leader``
read would see.
"""


class ReadLevel(NamedTuple):
    """A consistency level and its options."""

    consistency: Consistency
    max_staleness: float | None
    leader_fallback: bool

    def applied(self, config: _native.Config) -> _native.Config:
        """Return a configuration with this level; ProgrammingError for an unknown one."""
        return config.with_consistency(
            self.consistency,
            max_staleness=self.max_staleness,
            leader_fallback=self.leader_fallback,
        )


_OF_SESSION: Final = {(name, "(") for name in ("changes", "last_insert_rowid", "total_changes")}
"""The tokens of calls that ask about the session itself."""


def can_switch(own: Consistency, wanted: Consistency) -> bool:
    """Return whether an ORM's connection at the level `own` runs a statement of another level."""
    if wanted in {own, "local"}:
        return False
    return wanted == "linearizable" or (own != "local" and "fresh" in {own, wanted})


def connection_for(connection: Any, level: ReadLevel | None, sql: str) -> Any:
    """Return the connection that runs `sql` if reads have this level: for the ORMs.

    Writes, locks, transactions and statements about the session itself stay on `connection`. So
    does everything at a level to which it can switch; see `session_state.confirming`.
    """
    if level is None or connection.in_transaction:
        return connection
    own = connection.consistency
    if level.consistency == own or can_switch(own, level.consistency):
        return connection
    if _native.statement_verb(sql) not in {"select", "values"}:
        return connection
    if _native.calls_lock_function(sql) or not _OF_SESSION.isdisjoint(pairwise(words(sql))):
        return connection
    return connection.with_consistency(
        level.consistency,
        max_staleness=level.max_staleness,
        leader_fallback=level.leader_fallback,
    )


async def write_fence(run: Callable[[str], Awaitable[object]]) -> object:
    """Confirm the leader on a server without barriers, by a write that only the leader can commit.

    An error is that of a read which was not sent: it does not matter whether the write took effect.
    """
    try:
        try:
            return await run(_native.FENCE_WRITE)
        except exceptions.OperationalError as error:
            if not error.raw_message.startswith("no such table"):
                raise
        await run(_native.FENCE_CREATE)
        return await run(_native.FENCE_WRITE)
    except exceptions.Error as error:
        if error.outcome is exceptions.Outcome.UNKNOWN:
            error.outcome = exceptions.Outcome.REFUSED
            if not isinstance(error, exceptions.StatementTimeoutError):
                error.retry = "elsewhere"
        raise
