"""The tables of jobs, schedules and leases that earlier versions have stored keep their rows."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import dqlite
from dqlite.django import _schedules

STORED = Path(__file__).parents[1] / "stored_data"
OLD = json.loads((STORED / "8937a087-statements.json").read_text())
PREVIOUS = json.loads((STORED / "a7e9b047-statements.json").read_text())
HOUR_MS = 3_600_000


@pytest.fixture
def old(conn):
    """Run a statement of the older version on its tables, and return the first row."""
    conn.executescript(f"{OLD['SCHEMA']}; {OLD['LEASE_SCHEMA']}")
    return lambda name, *args: conn.fetchrow(OLD[name], ["q", *args])


def test_jobs_keep_their_state_priority_and_key(conn, old):
    for number in range(3):
        old("PUT", str(number), number, 0, f"key {number}")
    assert old("CLAIM", 7, HOUR_MS)[2] == "2"
    queue = conn.queue("q")
    assert queue.find(1).state == "waiting"

    job = queue.get(timeout=0)  # migrates
    assert job.payload == 1
    queue.put("duplicate", key="key 0")
    job.complete()
    assert (queue.get(timeout=0).payload, queue.get(timeout=0)) == (0, None)
    assert [queue.find(it).state for it in (1, 2, 3)] == ["running", "done", "running"]


def test_several_processes_migrate_at_once(conn, old, url):
    def put(number) -> None:
        with dqlite.connect(url) as other:
            other.queue("q").put(number)

    with ThreadPoolExecutor() as threads:
        list(threads.map(put, range(4)))
    assert conn.fetchval("SELECT count(*) FROM _dqlite_jobs") == 4


def test_older_schedule_ends_with_unschedule_but_not_with_delete(conn, old):
    queue = conn.queue("q")
    for name in "kept", "ended":
        old("SCHEDULE", name, name, 300, 0)
    assert queue.delete(1)
    old("UNSCHEDULE", "ended")
    assert [queue.get().payload for _ in range(2)] == ["kept"] * 2


def test_run_that_was_cancelled_before_our_migration_stays_skipped(conn):
    conn.executescript("; ".join(PREVIOUS["SCHEMA"]))
    week_ms = 7 * 24 * HOUR_MS
    offset_ms = conn.fetchval("SELECT unixepoch() * 1000") + 24 * HOUR_MS
    conn.execute(PREVIOUS["SCHEDULE"], ["q", "weekly", None, week_ms, offset_ms, None, None])
    assert conn.queue("q").cancel(1)

    conn.queue("q").schedule("weekly", every=2 * week_ms / 1000, offset=offset_ms / 1000)
    next_run = conn.fetchval("SELECT due_at FROM _dqlite_jobs WHERE state = 'waiting'")
    assert next_run == offset_ms + 2 * week_ms


def test_lease_keeps_its_holder_and_token(conn, old):
    old("LEASE_TAKE", 7, 200, 0, 0)
    assert conn.lease("q").holder() == (1, None, None)  # migrates
    with conn.lease("q") as lease:
        assert lease.token == 2


def test_starting_django_worker_drops_the_trigger_of_0_4_0_and_leaves_its_table(conn):
    queue = conn.queue("django:default")
    times = {"every": 3600, "offset": 0.0, "cron": None, "zone": None}
    queue.schedule("kept", **times)
    queue.schedule("removed", **times)
    conn.executescript(
        "CREATE TABLE _dqlite_schedule_tombstones (name);"
        "CREATE TRIGGER _dqlite_schedules_bury BEFORE DELETE ON _dqlite_schedules"
        " BEGIN INSERT INTO _dqlite_schedule_tombstones VALUES (old.name); END"
    )

    _schedules.store(conn, queue, {"kept": {"payload": None, **times}})
    left = conn.fetch("SELECT type FROM sqlite_master WHERE sql GLOB '*tombstones*'")
    assert [row[0] for row in left] == ["table"]
    assert [row[0] for row in conn.fetch("SELECT name FROM _dqlite_schedules")] == ["kept"]
