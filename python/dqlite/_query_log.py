"""What a query logger receives."""

from __future__ import annotations

from typing import NamedTuple

from dqlite import exceptions


class LoggedQuery(NamedTuple):
    """A statement that has run. It does not contain the parameters."""

    sql: str
    params_count: int
    """The number of parameters."""
    rows: int
    """The number of returned or changed rows; -1 if it is not known yet."""
    elapsed: float
    """Seconds from the call to the answer."""
    wait: float
    """The part of `elapsed` that was spent waiting for other statements."""
    address: str | None
    """The node that answered."""
    exception: exceptions.Error | None
    """The error, or None."""
