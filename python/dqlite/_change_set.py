"""What the change feed gives."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal


@dataclass(frozen=True, slots=True)
class Change:
    """The change of one row. Its values are those that SQLite stores, without conversions.

    Text that is not UTF-8 is given as bytes.
    """

    table: str
    """The name of the table."""
    operation: Literal["insert", "update", "delete"]
    """What has happened."""
    old: dict[str, Any] | None
    """The row before; None for an insert."""
    new: dict[str, Any] | None
    """The row after; None for a delete."""


@dataclass(frozen=True, slots=True)
class ChangeSet:
    """What one transaction has changed in the tracked tables."""

    cursor: str
    """The place after this transaction, for ``changes(after=...)``."""
    time: datetime
    """The time of its last change, by the leader's clock."""
    changes: list[Change]
    """Its changes of rows, in order."""
    altered: list[str]
    """The feed's tables that it has altered, dropped, created, tracked or untracked. Their rows may
    have changed in ways that the feed does not show.

    With ``accept_altered``, it also names the tables of a statement whose rows exceed a limit,
    whether or not the database has grown. Rows count with their size in the feed, and for a
    transaction also if they were rolled back to a savepoint. In a failed statement, each old or new
    row counts 32 bytes more, and its tables are named whether or not SQLite has kept its changes.
    """
