"""Schedules of job queues: periods, cron expressions, and what happens to their next job."""

from __future__ import annotations

import json
import subprocess
from datetime import datetime, timedelta, timezone
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

import dqlite

STORED = Path(__file__).parents[1] / "stored_data"
DAY = 24 * 3600
NEXT_JOB = "SELECT id FROM _dqlite_jobs WHERE schedule IS NOT NULL"


def next_job(conn, queue) -> dqlite.JobRecord:
    assert queue.get(timeout=0) is None  # a worker puts the next job of a cron expression
    (row,) = conn.fetch(NEXT_JOB)
    return queue.find(row[0])


def test_cron_expression_follows_its_time_zone(conn):
    queue, berlin = conn.queue("q"), ZoneInfo("Europe/Berlin")
    hour = (datetime.now(berlin).hour + 12) % 24 or 1
    hour += hour == 2  # this hour does not exist on one day of the year
    for payload in ("old", "new"):
        queue.schedule("report", payload, cron=f"15 {hour} * * *", zone="Europe/Berlin")
        job = next_job(conn, queue)
        assert (job.id, job.payload) == (1, payload)
    assert f"{job.due_at.astimezone(berlin):%H:%M:%S}" == f"{hour:02}:15:00"
    assert timedelta() < job.due_at - datetime.now(timezone.utc) < timedelta(days=1)
    assert queue.unschedule("report")
    assert (queue.get(timeout=0), conn.fetch(NEXT_JOB)) == (None, [])


def test_each_run_knows_its_due_time_also_in_a_retry(conn):
    queue = conn.queue("q", backoff=0)
    queue.schedule("tick", cron="* * * * * *")
    first = queue.get()
    first.fail("once")
    jobs = sorted([queue.get(), queue.get()], key=lambda job: job.id)
    assert (jobs[0].id, jobs[0].due_at) == (first.id, first.due_at)
    assert first.due_at < jobs[1].due_at
    assert first.due_at.microsecond == jobs[1].due_at.microsecond == 0


def test_missed_runs_give_one_job(conn):
    queue = conn.queue("q")
    queue.schedule("yearly", cron="0 0 1 1 *")
    conn.execute("UPDATE _dqlite_schedules SET plan_at = 1700000000000")
    assert queue.get(timeout=0).due_at == datetime(2024, 1, 1, tzinfo=timezone.utc)
    assert next_job(conn, queue).due_at > datetime.now(timezone.utc)


@pytest.mark.parametrize("times", [{"every": 0.5}, {"cron": "* * * * * *"}], ids=str)
@pytest.mark.parametrize("end", ["delete", "cancel", "sql"])
def test_end_of_the_next_job_skips_only_that_run(conn, times, end):
    queue = conn.queue("q")
    queue.schedule("tick", "t", **times)
    while not conn.fetch(NEXT_JOB):
        queue.get(timeout=0)
    skipped = queue.find(conn.fetchval(NEXT_JOB))
    if end == "sql":
        conn.execute("DELETE FROM _dqlite_jobs")
    else:
        assert getattr(queue, end)(skipped.id)
    job = queue.get()
    assert (job.payload, job.due_at > skipped.due_at) == ("t", True)


def test_overdue_run_survives_a_change_of_the_times(conn):
    queue = conn.queue("q")
    queue.schedule("daily", "overdue", every=DAY)
    conn.execute("UPDATE _dqlite_jobs SET due_at = 0")
    queue.schedule("daily", "next", cron="0 0 1 1 *")
    assert conn.fetchval("SELECT last_run_at FROM _dqlite_schedules") is None
    assert queue.get(timeout=0).payload == "overdue"
    assert next_job(conn, queue).payload == "next"


def change_times_while_overdue(conn, queue):
    queue.schedule("daily", every=DAY)
    conn.execute("UPDATE _dqlite_jobs SET due_at = 0")
    queue.schedule("daily", every=365 * DAY)


def test_overdue_run_of_the_former_times_is_the_last_run(conn):
    queue = conn.queue("q")
    change_times_while_overdue(conn, queue)
    with queue.get(timeout=0) as job:
        (row,) = conn.fetch("SELECT last_job, last_run_at IS NOT NULL FROM _dqlite_schedules")
        assert tuple(row) == (job.id, 1)
        assert queue.unschedule("daily")
    assert queue.find(job.id).state == "done"


def test_unschedule_removes_the_overdue_run_of_the_former_times(conn):
    queue = conn.queue("q")
    change_times_while_overdue(conn, queue)
    assert queue.unschedule("daily")
    assert conn.fetchval("SELECT count(*) FROM _dqlite_jobs") == 0


@pytest.mark.parametrize("times", [{"every": 0.1}, {"cron": "* * * * * *"}], ids=str)
def test_each_job_has_the_priority_of_its_schedule(conn, times):
    queue = conn.queue("q")
    for priority in 3, 7:
        queue.schedule("tick", priority=priority, **times)
        for _ in range(2):
            with queue.get() as job:
                assert queue.find(job.id).priority == priority

    with pytest.raises(dqlite.ProgrammingError, match="integer"):
        queue.schedule("tick", priority="high", **times)


@pytest.mark.parametrize(
    ("hours", "hours_later"), [("*", 1), ("*/2", 1), ("0-22/2", 1), ("0-23", 2), ("0-23/1", 2)]
)
def test_only_a_wildcard_or_a_step_above_1_fires_in_a_repeated_hour(conn, hours, hours_later):
    queue = conn.queue("q")
    queue.schedule("s", cron=f"30 {hours} * * *", zone="Europe/Berlin")
    first = datetime(2021, 10, 31, 0, 30, tzinfo=timezone.utc)  # 2:30 in summer time
    conn.execute("UPDATE _dqlite_schedules SET plan_at = ?", [int(first.timestamp()) * 1000])
    assert queue.get(timeout=0).due_at == first + timedelta(hours=hours_later)


def test_negative_offset_counts_back(conn):
    queue = conn.queue("q")
    queue.schedule("daily", every=DAY, offset=-2 * 3600)
    assert f"{queue.find(conn.fetchval(NEXT_JOB)).due_at:%H:%M}" == "22:00"


def test_schedule_that_a_worker_cannot_compute_does_not_stop_the_queue(conn):
    queue = conn.queue("q")
    queue.schedule("report", cron="0 9 * * *")
    conn.execute("UPDATE _dqlite_schedules SET zone = 'Mars/Olympus'")
    queue.put("x")
    assert queue.get(timeout=0).payload == "x"
    assert "no such time zone" in conn.fetchval("SELECT error FROM _dqlite_schedules")


@pytest.fixture(params=["a7e9b047", "ae8cb237", "6e1904e4"])
def stored(request, url, tmp_path) -> dict:
    """Fill the database with the tables that a released commit wrote; return their `facts.json`.

    The queue `timers` has four schedules from 5 January 2026: `hourly` and `planned` have their
    next jobs, `unplanned` has none yet, and the next run of `skipped` was cancelled. The two
    schedules of the queue `ahead` last ran under a clock in the year 2099.
    """
    unpack = ["tar", "--no-same-owner", "-xf", STORED / f"{request.param}-schedules.tar.xz"]
    subprocess.run(unpack, cwd=tmp_path, check=True)
    restore = [dqlite.node.EXECUTABLE, "restore", "work.db", url]
    subprocess.run(restore, cwd=tmp_path, check=True, capture_output=True)
    return json.loads((tmp_path / "facts.json").read_text())


@pytest.mark.needs("xz")
def test_stored_schedules_run(stored, conn):
    timers = conn.queue("timers")
    jobs = [timers.get(timeout=0) for _ in range(4)]
    assert {job.payload: f"{job.due_at:%Y-%m-%d %H:%M}" for job in jobs} == {
        "hourly": "2026-01-05 12:30",
        "planned": "2026-01-06 08:00",
        "unplanned": "2026-02-01 00:00",
        "skipped": "2026-01-07 00:00",
    }

    ahead, counts = conn.queue("ahead"), {"period": 0, "cron": 0}
    while min(counts.values()) < 2:
        with ahead.get(timeout=30) as job:
            assert job.due_at.year < 2099
            counts[job.payload] += 1


@pytest.mark.needs("xz")
def test_stored_jobs_leases_and_feed_open_whole(stored, conn, url):
    listed = subprocess.check_output([dqlite.node.EXECUTABLE, "jobs", url, "--json"])
    assert {it["queue"]: it["due"] for it in json.loads(listed)} == {
        "ahead": 2,
        "mail": 2,
        "timers": 4,
    }

    mail = conn.queue("mail", backoff=0)
    assert mail.put("again", key="once") is None  # migrates
    assert [(it.state, it.payload, it.result, it.error) for it in map(mail.find, range(1, 5))] == [
        ("done", {"to": "Zoë"}, [1, None], None),
        ("dead", b"\0\xff", None, "useless"),
        ("running", "claimed", None, None),
        ("waiting", "due", None, None),
    ]
    jobs = [mail.get(timeout=30) for _ in range(2)]
    assert {job.payload: job.attempt for job in jobs} == {"claimed": 2, "due": 1}

    assert conn.lease("held").holder().value == "h1:80"
    with conn.lease("held", timeout=30) as held, conn.lease("released") as released:
        assert (held.token, released.token) == (2, 3)

    conn.execute("DELETE FROM items")
    row = {"id": 1, "v": 0.1}
    feed = [[(it.old, it.new) for it in one.changes] for one in conn.changes(stored["cursor"])]
    assert feed == [[(None, row)], [(row, None)]]
    assert conn.fetchval("PRAGMA integrity_check") == "ok"


@pytest.mark.parametrize(
    ("times", "text"),
    [
        ({}, "either"),
        ({"every": 1, "cron": "* * * * *"}, "either"),
        ({"every": 1, "zone": "UTC"}, "either"),
        ({"cron": "* * * * *", "offset": 5}, "either"),
        ({"every": 1, "offset": float("nan")}, "not a time"),
        ({"every": 1, "offset": float("-inf")}, "not a time"),
        ({"cron": ""}, "the fields are"),
        ({"cron": "0 25 * * *"}, "the fields are"),
        ({"cron": "0 9 * *"}, "the fields are"),
        ({"cron": "0 0 9 * * * 2040"}, "the fields are"),
        ({"cron": "5/15 * * * *"}, "the fields are"),
        ({"cron": "0 9 * * FRI-MON"}, "the fields are"),
        ({"cron": "@reboot"}, "the fields are"),
        ({"cron": "0 0 30 2 *"}, "never fires"),
        ({"cron": "0 9 * * *", "zone": "Berlin"}, "no such time zone"),
        ({"cron": "0 9 * * *", "zone": "localtime"}, "no such time zone"),
        ({"cron": "0 9 * * *", "zone": "../../etc/passwd"}, "no such time zone"),
    ],
    ids=str,
)
def test_wrong_times_are_refused_when_they_are_given(conn, times, text):
    with pytest.raises(dqlite.ProgrammingError, match=text):
        conn.queue("q").schedule("s", **times)
    assert conn.fetch("SELECT * FROM sqlite_master") == []


def test_plan_continues_from_a_skipped_run_that_has_passed(conn):
    conn.queue("q").schedule("s", cron="@daily")
    conn.execute("DELETE FROM _dqlite_jobs")
    conn.execute("UPDATE _dqlite_schedules SET skipped_at = 86400000")

    # A worker plans the skipped run again, as it does after a change of the times.
    conn.execute("UPDATE _dqlite_schedules SET plan_at = NULL, planned_for = skipped_at")

    assert conn.fetchval("SELECT count(*) FROM _dqlite_jobs") == 0
    assert conn.fetchval("SELECT plan_at FROM _dqlite_schedules") == 86400000
