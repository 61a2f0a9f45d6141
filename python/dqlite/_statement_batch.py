"""The results of `execute_batch`."""

from __future__ import annotations

from typing import NamedTuple

from dqlite import _native


class StatementResult(NamedTuple):
    """The result of one statement of `execute_batch`."""

    rows: list[_native.Record]
    """The rows of a query or a RETURNING clause."""
    rowcount: int
    """The number of inserted, changed or deleted rows; -1 for a query."""
    lastrowid: int | None
    """The row id of the last row that an INSERT or REPLACE has inserted, else None."""
