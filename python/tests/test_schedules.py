"""Schedules of job queues: periods, cron expressions, and what happens to their next job."""

from __future__ import annotations

from datetime import datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest

import dqlite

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
    assert queue.get(timeout=0).payload == "overdue"
    assert next_job(conn, queue).payload == "next"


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
