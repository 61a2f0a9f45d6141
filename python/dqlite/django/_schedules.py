"""Keeps the schedules of a queue equal to the settings of its living workers.

During a deployment, workers with different settings share a queue, and any of them may start last.
So each worker lists the names of its schedules in a table, and renews that listing regularly. A
schedule stays while a worker lists it, and the worker that started last decides its definition.

A stored schedule may be in no listing. Only a starting worker removes such a schedule.
"""

from __future__ import annotations

import json
import logging
import os
import time
from typing import Any, Final, NamedTuple
from uuid import uuid4

from dqlite._core.coordination.queue import schedule_times
from dqlite._job_record import encoded
from dqlite.connection import Connection
from dqlite.queues import Queue

RENEWAL_INTERVAL_S: Final = 5.0
_GRACE_S: Final = 20
"""A listing expires in two steps of this time, like the claim of a job. So it survives an outage
and a jump of the leader's clock, after which all listings are overdue at once."""
_MAX_READS: Final = 4
"""How often a starting worker reads an overdue listing, twice in each renewal interval."""

_NOW: Final = "CAST(strftime('%s', 'now') AS INTEGER)"
_TABLE: Final = "_dqlite_schedule_listings"
_CREATE: Final = (
    f"CREATE TABLE IF NOT EXISTS {_TABLE} (queue TEXT NOT NULL, worker TEXT NOT NULL,"
    " start INTEGER NOT NULL, names TEXT NOT NULL, due_at INTEGER NOT NULL,"
    " missed INTEGER NOT NULL DEFAULT 0, is_stopped INTEGER NOT NULL DEFAULT 0,"
    " PRIMARY KEY (queue, worker)) WITHOUT ROWID"
)
_DROP_OLD_TRIGGER: Final = "DROP TRIGGER IF EXISTS _dqlite_schedules_bury"
"""A migration: version 0.4.0 has stored this trigger. Its workers create it again while they run,
so only a starting worker drops it. The schema would otherwise change at each renewal.

The trigger's table stays. Such a worker creates the table and the trigger in two commits. A drop
between them would leave a broken trigger, and each `ALTER TABLE ... RENAME` would fail."""
_NEXT_START: Final = f"SELECT max({_NOW}, coalesce(max(start), 0) + 1) FROM {_TABLE}"
_RENEWAL: Final = "/* dqlite renewal */"
"""Keeps the node from warning of a worker that waits for the transaction of its own task."""
_RENEW: Final = (
    f"REPLACE {_RENEWAL} INTO {_TABLE} (queue, worker, start, names, due_at)"
    f" VALUES (?, ?, ?, ?, {_NOW} + {_GRACE_S})"
)
_IS_EXPIRED: Final = "missed >= 2"
_AGE: Final = (
    f"UPDATE {_RENEWAL} {_TABLE}"
    f" SET missed = (missed + 1) * (due_at < {_NOW}), due_at = {_NOW} + {_GRACE_S}"
    f" WHERE queue = ? AND NOT {_IS_EXPIRED} AND due_at NOT BETWEEN {_NOW} AND {_NOW} + {_GRACE_S}"
)
"""Counts a missed deadline, or starts one again that was set before the clock went back."""
_LISTINGS: Final = (
    f"SELECT worker, names, {_IS_EXPIRED} FROM {_TABLE} WHERE queue = ? ORDER BY start"
)
_FORGET_EXPIRED: Final = f"DELETE FROM {_TABLE} WHERE queue = ? AND {_IS_EXPIRED}"
_STOP: Final = f"UPDATE {_TABLE} SET is_stopped = 1 WHERE queue = ? AND worker = ?"
_EXPIRE_STOPPED: Final = f"UPDATE {_TABLE} SET missed = 2 WHERE queue = ? AND is_stopped"
_OVERDUE: Final = (
    f"SELECT worker, names FROM {_TABLE} WHERE queue = ? AND NOT is_stopped"
    f" AND (missed > 0 OR due_at < {_NOW})"
)
_EXPIRE: Final = f"UPDATE {_TABLE} SET missed = 2 WHERE queue = ? AND worker = ?"
_DEFINITIONS: Final = (
    "SELECT name, payload, {priority}, period_ms, offset_ms, cron, zone FROM _dqlite_schedules"
    " WHERE queue = ?"
)

_PROGRAM_ID: Final = uuid4().hex
_starts: Final[dict[tuple[str, str], int]] = {}
"""The place of a worker in the order of starts, by worker and queue. A worker that was frozen
until its listing expired returns with the same place, and not as the newest."""

_log: Final = logging.getLogger("django.tasks")


Wanted = dict[str, dict[str, Any]]
"""The arguments of `Queue.schedule`, by the name of the schedule."""


class _Changes(NamedTuple):
    """How the stored schedules differ from the listings."""

    to_store: list[str]
    to_remove: list[str]
    has_expired_listing: bool


def store(conn: Connection, queue: Queue, wanted: Wanted, *, removes_unlisted: bool = True) -> None:
    """List and store the schedules of a starting worker, and remove those of former workers.

    With `removes_unlisted`, also remove the schedules that no listing has had.
    """
    if not wanted and not removes_unlisted and not _has_listings(conn, queue):
        return

    # Listings age only while a worker runs, so an overdue one may be days old. This worker must not
    # run the jobs of its schedules. But after an outage or a long transaction, the owner is about
    # to renew it. So the owner gets several turns of the write lock, and not only some time.
    silent: set[str] | None = None
    removed: list[str] = []
    for reads_left in reversed(range(_MAX_READS)):
        with conn.transaction():
            conn.execute(_CREATE)
            conn.execute(_DROP_OLD_TRIGGER)

            overdue = _overdue_workers(conn, queue, wanted)
            silent = overdue if silent is None else silent & overdue

            if not silent or reads_left == 0:
                conn.execute(_EXPIRE_STOPPED, [queue.name])
                for worker in silent:
                    conn.execute(_EXPIRE, [queue.name, worker])
                _renew_listing(conn, queue, wanted)
                removed = _apply_changes(conn, queue, wanted, removes_unlisted=removes_unlisted)
                break
        time.sleep(RENEWAL_INTERVAL_S / 2)
    _log_removals(queue, removed)


def renew(conn: Connection, queue: Queue, wanted: Wanted) -> None:
    """Renew the listing of a running worker, and repair the schedules.

    `conn` is in autocommit mode, and a transaction begins only if there is a change. A task may
    keep the GIL for seconds, and this thread would hold the write lock meanwhile.
    """
    if not wanted and not _has_listings(conn, queue):
        return

    _renew_listing(conn, queue, wanted)

    changes = _changes(conn, queue, wanted, removes_unlisted=False)
    if not any(changes):
        return

    with conn.transaction():
        removed = _apply_changes(conn, queue, wanted, removes_unlisted=False)
    _log_removals(queue, removed)


def mark_stopped(conn: Connection, queue: Queue) -> None:
    """Let the next worker that starts ignore the listing of this process.

    For running workers the listing expires as usual. They would otherwise remove a schedule, with
    its next job, during a restart of the only worker that has it.
    """
    if _has_table(conn, _TABLE):
        conn.execute(_STOP, [queue.name, _worker_id()])


def _overdue_workers(conn: Connection, queue: Queue, wanted: Wanted) -> set[str]:
    """Return the workers that have not renewed their listing, and have other schedules."""
    listings = conn.fetch(_OVERDUE, [queue.name])
    return {worker for worker, names in listings if set(json.loads(names)) - wanted.keys()}


def _renew_listing(conn: Connection, queue: Queue, wanted: Wanted) -> None:
    """Renew the listing of this process, and let overdue ones expire."""
    conn.execute(_CREATE)
    if wanted:  # without a listing, an idle worker commits nothing
        worker = _worker_id()
        start = _starts.setdefault((worker, queue.name), conn.fetchval(_NEXT_START))
        conn.execute(_RENEW, [queue.name, worker, start, json.dumps(sorted(wanted))])

    conn.execute(_AGE, [queue.name])


def _changes(conn: Connection, queue: Queue, wanted: Wanted, *, removes_unlisted: bool) -> _Changes:
    owners: dict[str, str] = {}
    expired: set[str] = set()
    for worker, names, is_expired in conn.fetch(_LISTINGS, [queue.name]):
        if is_expired:
            expired.update(json.loads(names))
        else:
            owners.update(dict.fromkeys(json.loads(names), worker))

    stored = _stored_definitions(conn, queue)
    to_store: list[str] = []
    for name, arguments in wanted.items():
        is_own = owners.get(name) == _worker_id()
        if name not in stored or (is_own and stored[name] != _columns(arguments)):
            to_store.append(name)

    removable = stored.keys() if removes_unlisted else stored.keys() & expired
    return _Changes(to_store, sorted(removable - owners.keys()), bool(expired))


def _apply_changes(
    conn: Connection, queue: Queue, wanted: Wanted, *, removes_unlisted: bool
) -> list[str]:
    """Change the schedules inside a transaction, and return the names of the removed ones."""
    changes = _changes(conn, queue, wanted, removes_unlisted=removes_unlisted)
    for name in changes.to_store:
        queue.schedule(name, **wanted[name])
    for name in changes.to_remove:
        queue.unschedule(name)

    # A listing goes only together with its schedules, or nobody would remove them.
    conn.execute(_FORGET_EXPIRED, [queue.name])
    return changes.to_remove


def _log_removals(queue: Queue, names: list[str]) -> None:
    for name in names:
        _log.warning(
            "Removed the schedule %r of the queue %s: no running worker has it in its settings",
            name,
            queue.name,
        )


def _stored_definitions(conn: Connection, queue: Queue) -> dict[str, tuple[Any, ...]]:
    table = {column[1] for column in conn.fetch("PRAGMA table_info(_dqlite_schedules)")}
    if not table:
        return {}

    # A stored table may lack the priority until its migration.
    query = _DEFINITIONS.format(priority="coalesce(priority, 0)" if "priority" in table else "0")
    return {name: tuple(columns) for name, *columns in conn.fetch(query, [queue.name])}


def _columns(arguments: dict[str, Any]) -> tuple[Any, ...]:
    """Return a definition as `_stored_definitions` would."""
    times = {key: value for key, value in arguments.items() if key not in {"payload", "priority"}}
    return encoded(arguments["payload"]), arguments.get("priority", 0), *schedule_times(**times)


def _has_listings(conn: Connection, queue: Queue) -> bool:
    return _has_table(conn, _TABLE) and conn.fetchval(_LISTINGS, [queue.name]) is not None


def _has_table(conn: Connection, name: str) -> bool:
    return conn.fetchval("SELECT 1 FROM sqlite_master WHERE name = ?", [name]) is not None


def _worker_id() -> str:
    """Return an id that differs between machines, and between the children of a fork."""
    return f"{_PROGRAM_ID}:{os.getpid()}"
