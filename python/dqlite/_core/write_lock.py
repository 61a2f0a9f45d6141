"""What the statements of a transaction prove about the write lock. No I/O.

Nodes do not report the lock. So these rules name only the certain cases. For example,
``CREATE TABLE IF NOT EXISTS`` may take no lock, and a concurrent transaction may take it early.
"""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

from dqlite import _native
from dqlite._core.transaction_control import TAKE_WRITE_LOCK, begin_statement

LockState: TypeAlias = Literal[
    "unknown", "held", "deferred", "deferred_written", "concurrent", "concurrent_written"
]
"""``deferred_written`` holds the lock, unless the table was a temporary or an attached one."""

_AFTER_BEGIN: Final[dict[str, LockState]] = {
    begin_statement("immediate"): "held",
    begin_statement("exclusive"): "held",
    begin_statement("deferred"): "deferred",
    begin_statement("concurrent"): "concurrent",
}
_CHANGES_OF_ROWS: Final = frozenset({"insert", "update", "delete", "replace"})


def locks_at_begin(mode: str) -> bool:
    """Return whether a transaction of this mode takes the lock at its start."""
    return mode in {"immediate", "exclusive"}


def state_after(state: LockState, sql: str) -> LockState:
    """Return the state of a transaction after a statement that has succeeded."""
    if state == "unknown":
        return _AFTER_BEGIN.get(sql, "unknown")
    if state == "deferred":
        return "deferred_written" if changes_rows(sql) else state
    if state == "concurrent" and changes_rows(sql):
        return "concurrent_written"
    if state in {"concurrent", "concurrent_written"} and sql == TAKE_WRITE_LOCK:
        return "held"
    return state


def changes_rows(sql: str) -> bool:
    """Return whether a statement needs the lock, unless its table is temporary or attached."""
    return _native.statement_verb(sql) in _CHANGES_OF_ROWS
