"""Keeps the state of a schedule that a worker of version 0.1 removes during a deployment.

Such a worker removes all schedules that its settings lack. A schedule that is stored anew would
repeat a cancelled run, and lose an overdue one. So a trigger copies each removed schedule to a
tombstone, from which a worker that has the schedule restores it.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from dqlite.connection import Connection

_TABLE: Final = "_dqlite_schedule_tombstones"
_NOW: Final = "CAST(strftime('%s', 'now') AS INTEGER)"
_IS_EXPIRED: Final = f"removed_at < {_NOW} - 3600"
"""After an hour the removal was meant, and the schedule starts anew if it ever returns."""

_COLUMNS: Final = (
    "queue, name, payload, priority, period_ms, offset_ms, cron, zone, last_run_at, last_job"
)
_OLD_COLUMNS: Final = ", ".join(f"old.{column}" for column in _COLUMNS.split(", "))
_TAKE_NEWER: Final = ", ".join(
    f"{column} = excluded.{column}" for column in (*_COLUMNS.split(", "), "plan_at", "removed_at")
)
_CREATE: Final = (
    (
        f"CREATE TABLE IF NOT EXISTS {_TABLE} ({_COLUMNS}, skipped_at, plan_at, removed_at,"
        " PRIMARY KEY (queue, name))"
    ),
    # At `plan_at`, a worker puts the job for the first run after that time. So a schedule that had
    # a job gets a time in the past. That job still exists before the deletion.
    # A second removal keeps the first tombstone, which may hold an overdue run. But if the schedule
    # has run since, that tombstone would repeat the run.
    (
        "CREATE TRIGGER IF NOT EXISTS _dqlite_schedules_bury BEFORE DELETE ON _dqlite_schedules"
        f" WHEN old.queue GLOB 'django:*' BEGIN INSERT INTO {_TABLE}"
        f" VALUES ({_OLD_COLUMNS}, old.skipped_at,"
        " coalesce((SELECT min(due_at - 1, created_at) FROM _dqlite_jobs"
        " WHERE queue = old.queue AND schedule = old.name),"
        f" min(old.plan_at, coalesce(old.postponed_from, old.plan_at))), {_NOW})"
        f" ON CONFLICT (queue, name) DO UPDATE SET {_TAKE_NEWER}"
        " WHERE excluded.last_run_at > coalesce(last_run_at, 0);"
        f" UPDATE {_TABLE} SET skipped_at = coalesce(old.skipped_at, skipped_at)"
        " WHERE queue = old.queue AND name = old.name; END"
    ),
)

_OF_NAME: Final = "WHERE queue = ?1 AND name = ?2"
_NEXT_JOB: Final = "WHERE queue = ?1 AND schedule = ?2"
_RESTORE_SCHEDULE: Final = (
    f"INSERT INTO _dqlite_schedules ({_COLUMNS}) SELECT {_COLUMNS} FROM {_TABLE} {_OF_NAME}",
    # The insertion of a period has put a job. It loses its time first, or it counts as skipped.
    f"UPDATE _dqlite_jobs SET due_at = -1 {_NEXT_JOB}",
    f"DELETE FROM _dqlite_jobs {_NEXT_JOB}",
    f"UPDATE _dqlite_schedules SET plan_at = (SELECT plan_at FROM {_TABLE} {_OF_NAME}) {_OF_NAME}",
)
_RESTORE_SKIP: Final = (
    (
        "UPDATE _dqlite_schedules SET skipped_at ="
        f" coalesce(skipped_at, (SELECT skipped_at FROM {_TABLE} {_OF_NAME})) {_OF_NAME}"
    ),
    (
        f"DELETE FROM _dqlite_jobs {_NEXT_JOB}"
        f" AND due_at = (SELECT skipped_at FROM _dqlite_schedules {_OF_NAME})"
    ),
)


def install(conn: Connection) -> None:
    """Create the table and its trigger, once the schedules have the columns of this version."""
    columns = {column[1] for column in conn.fetch("PRAGMA table_info(_dqlite_schedules)")}
    if "skipped_at" in columns:
        for statement in _CREATE:
            conn.execute(statement)


def are_due(conn: Connection, queue: str, names: Collection[str]) -> bool:
    """Return whether `restore` has work."""
    return any(is_expired or name in names for name, is_expired in _read(conn, queue))


def restore(conn: Connection, queue: str, names: Collection[str]) -> None:
    """Restore the removed schedules with these names inside a transaction. Forget expired ones."""
    for name, is_expired in _read(conn, queue):
        if is_expired:
            forget(conn, queue, name)
        elif name in names:
            # Somebody else may have stored the schedule again, and its next run may have begun.
            is_stored = conn.fetchval(f"SELECT 1 FROM _dqlite_schedules {_OF_NAME}", [queue, name])
            statements = _RESTORE_SKIP if is_stored else (*_RESTORE_SCHEDULE, *_RESTORE_SKIP)
            for statement in statements:
                conn.execute(statement, [queue, name])
            forget(conn, queue, name)


def forget(conn: Connection, queue: str, name: str) -> None:
    """Delete the tombstone of a schedule, if there is one."""
    if _is_installed(conn):
        conn.execute(f"DELETE FROM {_TABLE} {_OF_NAME}", [queue, name])


def _read(conn: Connection, queue: str) -> list[tuple[str, bool]]:
    """Return the name of each tombstone of a queue, and whether it has expired."""
    if not _is_installed(conn):
        return []
    rows = conn.fetch(f"SELECT name, {_IS_EXPIRED} FROM {_TABLE} WHERE queue = ?", [queue])
    return [(name, bool(is_expired)) for name, is_expired in rows]


def _is_installed(conn: Connection) -> bool:
    return conn.fetchval("SELECT 1 FROM sqlite_master WHERE name = ?", [_TABLE]) is not None
