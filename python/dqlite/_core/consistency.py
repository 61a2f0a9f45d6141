"""Consistency levels: which node serves a read, and which writes it sees."""

from __future__ import annotations

import re
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, TypeAlias

from dqlite import _native, exceptions

if TYPE_CHECKING:
    from dqlite._core.session_state import SessionState

Consistency: TypeAlias = Literal["leader", "linearizable", "local"]
"""Who answers a read.

``leader``: the leader; after a failover, a replaced leader can answer with older data for a moment.
``linearizable``: the leader, after a majority has confirmed that it leads, so that a statement
sees every write that was acknowledged before the call, or before its transaction began. ``local``:
any node, from its own memory.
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


_OF_SESSION: Final = re.compile(r"last_insert_rowid|changes\s*\(", re.IGNORECASE)


def connection_for(connection: Any, level: ReadLevel | None, sql: str) -> Any:
    """Return the connection that runs `sql` if reads have this level: for the ORMs.

    Writes, transactions and statements about the session itself stay on `connection`. So does
    everything at level ``linearizable``; see `confirming`.
    """
    if level is None or connection.in_transaction:
        return connection
    if level.consistency in {connection.consistency, "linearizable"}:
        return connection
    reads = _native.statement_kind(sql) == "read"
    if not reads or _native.statement_verb(sql) not in {"select", "values"}:
        return connection
    if _OF_SESSION.search(sql) is not None:
        return connection
    return connection.with_consistency(
        level.consistency,
        max_staleness=level.max_staleness,
        leader_fallback=level.leader_fallback,
    )


def confirming(state: SessionState, level: ReadLevel | None) -> AbstractContextManager[None]:
    """Return the block in which an ORM runs a statement of this level on its own connection."""
    is_linearizable = level is not None and level.consistency == "linearizable"
    return state.linearizable() if is_linearizable else nullcontext()


FENCE: Final = (
    "INSERT INTO _dqlite_fence VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET n = n + 1",
    (
        "CREATE TABLE IF NOT EXISTS _dqlite_fence"
        " (id INTEGER PRIMARY KEY CHECK (id = 1), n INTEGER) WITHOUT ROWID"
    ),
)
"""What replaces a barrier if the server has none: a write that only the leader can commit.

Its table has no row ids, so that it leaves ``last_insert_rowid()`` alone.
"""

_RESULT: Final = _native.Projection("result")


def confirmation(
    level: Consistency, session: _native.Connection, sql: str
) -> Literal["barrier", "fence"] | None:
    """Return how a majority must confirm the leader before a statement.

    A transaction is confirmed once, before its BEGIN.
    """
    if level != "linearizable" or session.in_transaction:
        return None
    if session.has_barriers:
        return "barrier"
    return "fence" if _needs_fence(sql) else None


def _needs_fence(sql: str) -> bool:
    """Return whether a statement reads. A write relies on its commit."""
    kind = _native.statement_kind(sql)
    if kind == "read" and _native.statement_verb(sql) in {"select", "values"}:
        return "from" in sql.lower()  # others read no table, such as SELECT changes()
    return kind in {"read", "begin"} or _native.statement_verb(sql) == "savepoint"


def write_fence(session: _native.Connection, seconds: float | None) -> None:
    """Let a majority confirm that the node of this session leads."""
    try:
        try:
            session.run(_RESULT, FENCE[0], (), seconds)
        except exceptions.OperationalError as error:
            if not is_missing_table(error):
                raise
            for statement in reversed(FENCE):
                session.run(_RESULT, statement, (), seconds)
    except exceptions.Error as error:
        raise not_read(error) from error.__cause__


def is_missing_table(error: exceptions.Error) -> bool:
    """Return whether the database has no table for `FENCE` yet."""
    return "no such table: _dqlite_fence" in error.raw_message


def not_read(error: exceptions.Error) -> exceptions.Error:
    """Return the error of a read whose confirmation has failed. The read was not sent.

    It does not matter whether the write of the confirmation has taken effect.
    """
    if error.outcome is exceptions.Outcome.UNKNOWN:
        error.outcome = exceptions.Outcome.REFUSED
        if not isinstance(error, exceptions.StatementTimeoutError):
            error.retry = "elsewhere"
    return error
