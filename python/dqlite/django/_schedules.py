"""Keeps the schedules of a queue equal to the settings of its living workers.

During a deployment, workers with different settings share a queue, and any of them may start last.
So each worker lists the names of its schedules in a table, and renews that listing regularly. A
schedule stays while a worker lists it, and the worker that started last decides its definition.

Workers of version 0.1 list nothing, and store their schedules only at their start. So only a
starting worker removes a schedule that no listing has had.
"""

from __future__ import annotations

import json
import logging
import os
from typing import Any, Final
from uuid import uuid4

from dqlite._core.queue import schedule_times
from dqlite._job_record import encoded
from dqlite.connection import Connection
from dqlite.queues import Queue

RENEWAL_INTERVAL_S: Final = 5.0
_GRACE_S: Final = 20
"""A listing expires in two steps of this time, like the claim of a job. So it survives an outage
and a jump of the leader's clock, after which all listings are overdue at once."""

_NOW: Final = "CAST(strftime('%s', 'now') AS INTEGER)"
_TABLE: Final = "_dqlite_schedule_listings"
_CREATE: Final = (
    f"CREATE TABLE IF NOT EXISTS {_TABLE} (queue TEXT NOT NULL, worker TEXT NOT NULL,"
    " start INTEGER NOT NULL, names TEXT NOT NULL, due_at INTEGER NOT NULL,"
    " warned INTEGER NOT NULL DEFAULT 0, is_stopped INTEGER NOT NULL DEFAULT 0,"
    " PRIMARY KEY (queue, worker)) WITHOUT ROWID"
)
_NEXT_START: Final = f"SELECT max({_NOW}, coalesce(max(start), 0) + 1) FROM {_TABLE}"
_RENEW: Final = (
    f"REPLACE INTO {_TABLE} (queue, worker, start, names, due_at)"
    f" VALUES (?, ?, ?, ?, {_NOW} + {_GRACE_S})"
)
_EXPIRE: Final = f"DELETE FROM {_TABLE} WHERE queue = ? AND warned AND due_at < {_NOW}"
_WARN: Final = (
    f"UPDATE {_TABLE} SET warned = due_at < {_NOW}, due_at = {_NOW} + {_GRACE_S}"
    f" WHERE queue = ? AND due_at NOT BETWEEN {_NOW} AND {_NOW} + {_GRACE_S}"
)
"""Also starts a deadline again that was set before the clock went back."""
_LISTINGS: Final = f"SELECT worker, names FROM {_TABLE} WHERE queue = ? ORDER BY start"
_STOP: Final = f"UPDATE {_TABLE} SET is_stopped = 1 WHERE queue = ? AND worker = ?"
_FORGET_STOPPED: Final = f"DELETE FROM {_TABLE} WHERE queue = ? AND is_stopped"
_DEFINITIONS: Final = (
    "SELECT name, payload, period_ms, offset_ms, cron, zone FROM _dqlite_schedules WHERE queue = ?"
)

_PROGRAM_ID: Final = uuid4().hex
_starts: Final[dict[tuple[str, str], int]] = {}
"""The place of a worker in the order of starts, by worker and queue. A worker that was frozen
until its listing expired returns with the same place, and not as the newest."""

_log: Final = logging.getLogger("django.tasks")


def store(
    conn: Connection, queue: Queue, wanted: dict[str, dict[str, Any]], *, is_start: bool
) -> None:
    """Renew the listing of this process, store its schedules, and remove those of other settings.

    `wanted` has the arguments of `Queue.schedule` by name.
    """
    with conn.transaction():
        conn.execute(_CREATE)
        if is_start:
            conn.execute(_FORGET_STOPPED, [queue.name])

        former_owners = _owners(conn, queue)
        _renew_listing(conn, queue, sorted(wanted))
        owners = _owners(conn, queue)
        stored = _stored_definitions(conn, queue)

        for name, arguments in wanted.items():
            is_outdated = owners[name] == _worker_id() and stored.get(name) != _columns(arguments)
            if is_outdated or name not in stored:
                queue.schedule(name, **arguments)

        removable = stored.keys() if is_start else stored.keys() & former_owners.keys()
        unlisted = sorted(removable - owners.keys())
        for name in unlisted:
            queue.unschedule(name)

    for name in unlisted:
        _log.warning(
            "Removed the schedule %r of the queue %s: no running worker has it in its settings",
            name,
            queue.name,
        )


def mark_stopped(conn: Connection, queue: Queue) -> None:
    """Let the next worker that starts ignore the listing of this process.

    For running workers the listing expires as usual. They would otherwise remove a schedule, with
    its next job, during a restart of the only worker that has it.
    """
    if _has_table(conn, _TABLE):
        conn.execute(_STOP, [queue.name, _worker_id()])


def _renew_listing(conn: Connection, queue: Queue, names: list[str]) -> None:
    """Renew the listing of this process, and let overdue ones expire."""
    if names:  # without a listing, an idle worker commits nothing
        worker = _worker_id()
        start = _starts.setdefault((worker, queue.name), conn.fetchval(_NEXT_START))
        conn.execute(_RENEW, [queue.name, worker, start, json.dumps(names)])

    conn.execute(_EXPIRE, [queue.name])
    conn.execute(_WARN, [queue.name])


def _owners(conn: Connection, queue: Queue) -> dict[str, str]:
    """Return each listed name with the id of the last worker that has listed it."""
    owners: dict[str, str] = {}
    for worker, listed in conn.fetch(_LISTINGS, [queue.name]):
        owners.update(dict.fromkeys(json.loads(listed), worker))
    return owners


def _stored_definitions(conn: Connection, queue: Queue) -> dict[str, tuple[Any, ...]]:
    if not _has_table(conn, "_dqlite_schedules"):
        return {}
    return {name: tuple(columns) for name, *columns in conn.fetch(_DEFINITIONS, [queue.name])}


def _columns(arguments: dict[str, Any]) -> tuple[Any, ...]:
    """Return a definition as `_stored_definitions` would."""
    times = {key: value for key, value in arguments.items() if key != "payload"}
    return encoded(arguments["payload"]), *schedule_times(**times)


def _has_table(conn: Connection, name: str) -> bool:
    return conn.fetchval("SELECT 1 FROM sqlite_master WHERE name = ?", [name]) is not None


def _worker_id() -> str:
    """Return an id that differs between machines, and between the children of a fork."""
    return f"{_PROGRAM_ID}:{os.getpid()}"
