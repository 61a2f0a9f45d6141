"""Workers and holders of 8937a087 and a7e9b047 run beside ours, with those commits' statements."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

import dqlite

STORED = Path(__file__).parents[1] / "stored_data"
OLD = json.loads((STORED / "8937a087-statements.json").read_text())
PREVIOUS = json.loads((STORED / "a7e9b047-statements.json").read_text())
HOUR_MS = 3_600_000


@pytest.fixture
def old(conn):
    """Run a statement of the older version on its tables, and return the first row."""
    conn.executescript(f"{OLD['SCHEMA']}; {OLD['LEASE_SCHEMA']}")
    return lambda name, *args: conn.fetchrow(OLD[name], ["q", *args])


def test_both_versions_share_a_queue(conn, old):
    for number in range(3):
        old("PUT", str(number), number, 0, f"key {number}")
    assert old("CLAIM", 7, HOUR_MS)[2] == "2"
    queue = conn.queue("q")
    assert queue.find(1).state == "waiting"
    job = queue.get(timeout=0)  # migrates
    assert job.payload == 1
    assert old("PUT", "duplicate", 0, 0, "key 1") is None
    new = queue.put("new", priority=9)
    assert old("CLAIM", 8, HOUR_MS)[2] == '"new"'
    old("POSTPONE", 8, HOUR_MS, "later", None)
    old("RENEW", 7)
    old("COMPLETE", 7, 1000, None)
    job.complete()
    assert (queue.get(timeout=0).payload, queue.get(timeout=0)) == (0, None)
    assert old("LOOK")[0] > 0
    assert [queue.find(it).state for it in (1, 2, 3, new)] == ["running", "done", "done", "waiting"]


def test_older_producer_wakes_a_worker(conn, old, relay, database, until):
    with dqlite.connect(relay, database=database) as worker, ThreadPoolExecutor() as threads:
        waiter = threads.submit(worker.queue("q").get)
        until(lambda: conn.fetch("SELECT 1 FROM sqlite_master WHERE name = '_dqlite_schedules'"))
        old("PUT", "1", 0, 0, None)
        assert waiter.result().payload == 1


def test_several_processes_migrate_at_once(conn, old, url):
    def put(number) -> None:
        with dqlite.connect(url) as other:
            other.queue("q").put(number)

    with ThreadPoolExecutor() as threads:
        list(threads.map(put, range(4)))
    assert old("CLAIM", 7, HOUR_MS) is not None
    assert conn.fetchval("SELECT count(*) FROM _dqlite_jobs") == 4


def test_schedule_fires_once_whichever_version_defines_and_claims_it(conn, old, until):
    queue, planned = conn.queue("q"), "SELECT schedule FROM _dqlite_jobs WHERE schedule NOT NULL"
    old("SCHEDULE", "tick", None, 100, 0)
    queue.schedule("tick", every=0.1)
    old("SCHEDULE", "tick", None, 100, 0)
    until(lambda: old("CLAIM", 7, HOUR_MS))
    queue.get().complete()
    assert [row[0] for row in conn.fetch(planned)] == ["tick"]
    assert queue.unschedule("tick")

    queue.schedule("cron", cron="* * * * * *")
    until(lambda: queue.get(timeout=0) is None and conn.fetch(planned))
    claimed = until(lambda: old("CLAIM", 8, HOUR_MS))[0]
    assert queue.get().id == claimed + 1


def test_older_schedule_ends_with_unschedule_but_not_with_delete(conn, old):
    queue = conn.queue("q")
    for name in "kept", "ended":
        old("SCHEDULE", name, name, 300, 0)
    assert queue.delete(1)
    old("UNSCHEDULE", "ended")
    assert [queue.get().payload for _ in range(2)] == ["kept"] * 2


def test_worker_of_a7e9b047_defines_plans_and_claims_after_our_migration(conn, until):
    def run(name, *args):
        return conn.fetchrow(PREVIOUS[name], args)

    def claim():
        run("PROMOTE", "q")
        return run("CLAIM", "q", 7, HOUR_MS, "old", None)

    conn.executescript("; ".join(PREVIOUS["SCHEMA"]))
    queue = conn.queue("q", backoff=0)
    assert queue.get(timeout=0) is None  # migrates

    run("SCHEDULE", "q", "tick", '"t"', None, None, "* * * * * *", "UTC")
    plan = run("READ", "q")
    first_ms = plan[1] // 1000 * 1000 + 1000
    run("PLAN", *plan, first_ms)
    assert until(claim)[3] == first_ms
    run("POSTPONE", "q", 7, 0, "once", None, 0)
    assert run("LOOK", "q", "old")[0] >= first_ms

    retried, following = sorted([queue.get(), queue.get()], key=lambda job: job.id)
    assert (retried.attempt, following.attempt, following.payload) == (2, 1, "t")
    assert following.due_at > retried.due_at


def test_run_that_was_cancelled_before_our_migration_stays_skipped(conn):
    conn.executescript("; ".join(PREVIOUS["SCHEMA"]))
    week_ms = 7 * 24 * HOUR_MS
    offset_ms = conn.fetchval("SELECT unixepoch() * 1000") + 24 * HOUR_MS
    conn.execute(PREVIOUS["SCHEDULE"], ["q", "weekly", None, week_ms, offset_ms, None, None])
    assert conn.queue("q").cancel(1)

    conn.queue("q").schedule("weekly", every=2 * week_ms / 1000, offset=offset_ms / 1000)
    next_run = conn.fetchval("SELECT due_at FROM _dqlite_jobs WHERE state = 'waiting'")
    assert next_run == offset_ms + 2 * week_ms


def test_older_processes_keep_the_priority_and_a_cancellation(conn, old):
    queue, period_ms = conn.queue("q"), 100_000 * HOUR_MS
    waiting = "SELECT priority FROM _dqlite_jobs WHERE state = 'waiting'"
    queue.schedule("rare", every=period_ms / 2000, priority=5)

    for statement in PREVIOUS["SCHEMA"]:  # it has found no tables, just before our migration
        with suppress(dqlite.OperationalError):
            conn.execute(statement)
    conn.execute(PREVIOUS["SCHEDULE"], ["q", "rare", None, period_ms, 0, None, None])
    assert conn.fetchval(waiting) == 5

    assert queue.cancel(conn.fetchval("SELECT id FROM _dqlite_jobs"))
    old("SCHEDULE", "rare", None, period_ms, 0)
    assert conn.fetch(waiting) == []


def test_both_versions_share_a_lease(conn, old, until):
    def take() -> int | None:
        with suppress(dqlite.StatementTimeoutError), conn.lease("q", timeout=0) as lease:
            lease.publish("ours")
            old("LEASE_TAKE", 8, 200, 1, 1)
            assert (old("LEASE_READ")[0], lease.holder().value) == (2, "ours")
            return lease.token
        return None

    old("LEASE_TAKE", 7, 200, 0, 0)
    assert conn.lease("q").holder() == (1, None, None)  # migrates
    old("LEASE_RENEW", 7)
    assert until(take) == 2
    token, _, _, renewals = old("LEASE_READ")
    old("LEASE_TAKE", 9, 200, token, renewals)
    assert conn.lease("q").holder() == (3, None, None)
    old("LEASE_RELEASE", 9)
    assert conn.lease("q").holder() is None
