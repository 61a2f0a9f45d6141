"""The arguments and results of `execute_batch`."""

from __future__ import annotations

from typing import NamedTuple, TypeAlias

from dqlite import _native
from dqlite._sql.parameters import Params

Statement: TypeAlias = str | tuple[str, Params]
"""A statement of a batch: its text, or its text and its parameters."""


class StatementResult(NamedTuple):
    """The result of one statement of `execute_batch`."""

    rows: list[_native.Record]
    """The rows of a query or a RETURNING clause."""
    rowcount: int
    """The number of inserted, changed or deleted rows; -1 for a query."""
    lastrowid: int | None
    """The row id of the last row that an INSERT or REPLACE has inserted, else None."""
