"""`JobRecord`, `LeaseHolder`, and the stored form of payloads and results."""

from __future__ import annotations

import json
from datetime import datetime, timezone
from typing import Any, Literal, NamedTuple

from dqlite import _native, exceptions


class JobRecord(NamedTuple):
    """A job as it is stored. Times are those of the leader's clock."""

    id: int
    """The id, which is never used again in this database."""
    state: Literal["waiting", "running", "done", "dead"]
    """``"dead"`` is a dead letter: its last attempt has failed."""
    payload: Any
    """The data that was put."""
    priority: int
    """Jobs with a higher priority start first."""
    attempt: int
    """The number of attempts that have begun."""
    error: str | None
    """The error of the last failed attempt."""
    result: Any
    """The value that the worker has completed it with."""
    due_at: datetime
    """When a waiting job may start."""
    created_at: datetime
    """When it was put."""
    started_at: datetime | None
    """When its last attempt began."""
    ended_at: datetime | None
    """When it was completed, or became a dead letter."""


class LeaseHolder(NamedTuple):
    """The holder of a lease, as others see it."""

    token: int
    """A number that rises with each holder."""
    process: str | None
    """Its host name and process id; None if the holder has not stored them."""
    value: Any
    """What it has published; None before that."""


def holder_of(_cursor: object, row: tuple[Any, ...]) -> LeaseHolder:
    """Convert a row of the query for the holder. This is a row factory."""
    return LeaseHolder(row[0], row[1], decoded(row[2]))


def record_of(row: tuple[Any, ...]) -> JobRecord:
    """Convert a row of the table."""
    fields = [*row[:7], *(None if millis is None else time_of(millis) for millis in row[7:])]
    record = JobRecord._make(fields)
    return record._replace(payload=decoded(record.payload), result=decoded(record.result))


def encoded(value: Any) -> str | bytes | None:
    """Return bytes and None as they are, and other values as JSON; DataError if that fails."""
    if value is None:
        return None
    try:
        stored = value if isinstance(value, bytes) else json.dumps(value, allow_nan=False)
    except (TypeError, ValueError) as error:
        text = f"a job's payload or result is bytes, or a value that JSON can hold: {error}"
        raise exceptions.DataError(text, outcome="not_sent") from error
    _native.check_payload(len(stored))
    return stored


def decoded(stored: Any) -> Any:
    """Return the value of a column. Programs in Rust may store texts that are not JSON."""
    if not isinstance(stored, str):
        return stored
    try:
        return json.loads(stored)
    except ValueError:
        return stored


def time_of(millis: int) -> datetime:
    """Convert a time of the tables."""
    return datetime.fromtimestamp(millis / 1000, timezone.utc)
