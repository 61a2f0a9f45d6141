"""Schedules, claims, retries and leases on a leader whose clock is wrong for a while.

The node runs with a library that shifts its wall clock. Times are days since `START`. The clock of
the workers stays as it is, so it is years away from the leader's in all tests.
"""

from __future__ import annotations

import json
import os
import struct
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime, timedelta, timezone
from pathlib import Path

import pytest

import dqlite
import dqlite.aio

pytestmark = pytest.mark.needs("cc")

START = datetime(2040, 1, 1, tzinfo=timezone.utc)
DAY_S = 24 * 3600
YEAR = 366
HOUR_MS = 3_600_000
OLD = json.loads((Path(__file__).parents[1] / "stored_data/a7e9b047-statements.json").read_text())
NEXT_JOB = "SELECT id FROM _dqlite_jobs WHERE schedule IS NOT NULL"

SHIFTED_CLOCK = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>

static int (*real_clock)(clockid_t, struct timespec *);
static volatile long long *shift_s;

__attribute__((constructor)) static void map_shift(void) {
    real_clock = dlsym(RTLD_NEXT, "clock_gettime");
    int file = open(getenv("SHIFT_FILE"), O_RDONLY | O_CLOEXEC);
    shift_s = mmap(NULL, sizeof *shift_s, PROT_READ, MAP_SHARED, file, 0);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = real_clock(clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += *shift_s;
    return result;
}
"""

daily = pytest.mark.parametrize("times", [{"every": DAY_S}, {"cron": "0 0 * * *"}], ids=str)
twice_daily = pytest.mark.parametrize(
    "other", [{"every": DAY_S / 2}, {"cron": "0 0,12 * * *"}], ids=str
)


class Clock:
    """The wall clock of the node. It keeps running after `set`."""

    def __init__(self, folder: Path) -> None:
        source, library = folder / "clock.c", folder / "clock.so"
        source.write_text(SHIFTED_CLOCK)
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
        self._shift = folder / "shift"
        self._shift.write_bytes(bytes(8))
        self.env = {"LD_PRELOAD": str(library), "SHIFT_FILE": str(self._shift)}

    def set(self, day: float) -> None:
        shift_s = round(START.timestamp() + day * DAY_S - time.time())
        with self._shift.open("r+b") as file:
            os.write(file.fileno(), struct.pack("q", shift_s))


@pytest.fixture(scope="module")
def clock(tmp_path_factory):
    return Clock(tmp_path_factory.mktemp("clock"))


@pytest.fixture(scope="module")
def server(tmp_path_factory, addresses, clock):
    with dqlite.Node(*addresses(1), tmp_path_factory.mktemp("server"), env=clock.env) as node:
        node.wait_ready(30)
        yield node


@pytest.fixture
def queue(conn, clock):
    clock.set(0.5)
    return conn.queue("q")


@pytest.fixture
def work(queue, clock):
    """Set the clock to each given day, and run the due jobs. Return the days of these jobs."""

    def work_on(*days: float) -> list[float]:
        due = []
        for day in days:
            clock.set(day)
            while job := queue.get(timeout=0):
                job.complete()
                due.append(day_of(job))
        return due

    return work_on


def day_of(job) -> float:
    return (job.due_at - START) / timedelta(days=1)


def define(conn, version: str, times: dict) -> None:
    """Define the schedule `daily` as a process of this version does."""
    if version == "ours":
        conn.queue("q").schedule("daily", **times)
    elif "every" in times:
        period_ms = int(times["every"] * 1000)
        conn.execute(OLD["SCHEDULE"], ["q", "daily", None, period_ms, 0, None, None])
    else:
        conn.execute(OLD["SCHEDULE"], ["q", "daily", None, None, None, times["cron"], "UTC"])


def listed(url, *command: str) -> dict:
    output = subprocess.check_output([dqlite.node.EXECUTABLE, "jobs", *command, url, "--json"])
    (row,) = json.loads(output)
    return row


@daily
@pytest.mark.parametrize("wrong_day", [2.5, YEAR + 0.5])
def test_schedule_goes_on_after_a_clock_that_was_ahead(queue, work, times, wrong_day):
    queue.schedule("daily", **times)
    assert work(wrong_day) == [1]
    assert work(0.6) == []
    assert work(1.1, 2.1, 3.1, 4.1) == [1, 2, 3, 4]


@daily
def test_schedule_that_was_defined_under_a_wrong_clock_starts(queue, work, clock, times):
    clock.set(YEAR + 0.5)
    queue.schedule("daily", **times)
    assert work(0.5) == []
    queue.schedule("daily", **times)  # another process starts
    assert work(0.6, 1.1, 2.1) == [1, 2]


@daily
def test_schedule_goes_on_if_the_clock_is_corrected_during_its_job(queue, work, clock, times):
    queue.schedule("daily", **times)
    clock.set(YEAR + 0.5)
    with queue.get(timeout=0):
        clock.set(0.5)
    assert work(0.6, 1.1, 2.1) == [1, 2]


@daily
def test_schedule_follows_a_clock_that_is_corrected_in_two_steps(queue, work, times):
    queue.schedule("daily", **times)
    assert work(YEAR + 0.5, 30.5, 0.5) == [1]
    assert work(1.1, 2.1) == [1, 2]


@daily
def test_single_run_that_was_early_is_not_repeated(queue, work, times):
    queue.schedule("daily", **times)
    assert work(1.5, 0.6, 1.1, 2.1) == [1, 2]


@pytest.mark.parametrize("times", [{"every": 1}, {"cron": "* * * * * *"}], ids=str)
def test_small_step_back_repeats_no_run(queue, work, times):
    queue.schedule("tick", **times)
    due = work(*(0.5 + seconds / DAY_S for seconds in (10, 20, 30, 7, 10, 20, 40)))
    assert len(due) >= 4
    assert due == sorted(set(due))


@daily
def test_clock_that_is_behind_for_a_moment_adds_no_run(queue, work, times):
    queue.schedule("daily", **times)
    assert work(0.55, 0.5 - YEAR, 0.6) == []
    assert work(1.1, 2.1) == [1, 2]


@daily
@pytest.mark.parametrize("days", [[0.6], [0.5 - YEAR, 0.6]], ids=["right", "behind"])
def test_cancelled_run_stays_skipped(conn, queue, work, times, days):
    queue.schedule("daily", **times)
    assert work(0.55) == []
    assert queue.cancel(conn.fetchval("SELECT id FROM _dqlite_jobs"))
    assert work(*days, 1.1, 2.1) == [2]


@daily
@pytest.mark.parametrize("end", ["cancel", "delete"])
@pytest.mark.parametrize("version", ["ours", "a7e9b047"])
def test_skipped_run_does_not_return_with_the_same_definition(
    conn, queue, work, *, times, end, version
):
    queue.schedule("daily", **times)
    assert work(0.55) == []
    assert getattr(queue, end)(conn.fetchval(NEXT_JOB))

    define(conn, version, times)
    assert work(0.6, 1.1, 2.1) == [2]


@pytest.mark.long
@daily
@twice_daily
@pytest.mark.parametrize("version", ["ours", "a7e9b047"])
@pytest.mark.parametrize("returns", [False, True], ids=["changed", "changed back"])
def test_skipped_run_does_not_return_with_other_times(
    conn, queue, work, clock, *, times, other, version, returns
):
    clock.set(0.25)
    queue.schedule("daily", **times)
    assert work(0.3) == []
    assert queue.cancel(conn.fetchval(NEXT_JOB))

    define(conn, version, other)
    assert work(0.6) == [0.5]
    if returns:
        define(conn, version, times)
    assert work(0.7, 1.1, 1.6, 2.1) == ([2] if returns else [1.5, 2])


@daily
@twice_daily
def test_replaced_job_is_no_skipped_run(queue, work, times, other):
    for definition in times, other, times:
        queue.schedule("daily", **definition)
        assert work(0.6) == []
    assert work(1.1) == [1]


@daily
@pytest.mark.parametrize("then", [None, {"every": 100 * DAY_S}, {"cron": "0 0 1 6 *"}], ids=str)
@pytest.mark.parametrize("last", ["completed", "cancelled"])
def test_run_that_no_worker_has_planned_survives_a_deployment(
    conn, queue, work, clock, *, times, then, last
):
    queue.schedule("daily", "old", **times)
    assert work(0.55) == []
    if last == "cancelled":
        assert queue.cancel(conn.fetchval(NEXT_JOB))
    else:
        clock.set(1.1)
        queue.get(timeout=0).complete()

    clock.set(3.5)
    queue.schedule("daily", "new", **(then or times))
    job = queue.get(timeout=0)
    assert (day_of(job), job.payload) == (2, "old" if then else "new")
    job.complete()
    assert work(3.6) == []


@daily
@twice_daily
def test_other_times_do_not_repeat_the_last_run_after_a_small_step_back(
    queue, work, clock, times, other
):
    queue.schedule("daily", **times)
    assert work(1 + 5 / DAY_S) == [1]
    clock.set(1 - 30 / DAY_S)
    queue.schedule("daily", **other)
    assert work(1.1, 1.6) == [1.5]


def test_run_is_not_lost_while_a_worker_cannot_compute_the_times(conn, queue, work, url):
    queue.schedule("daily", cron="0 0 * * *")
    conn.execute("UPDATE _dqlite_schedules SET zone = 'Mars/Olympus'")
    assert work(0.9, 1.1) == []
    assert listed(url)["due"] == 1

    conn.execute("UPDATE _dqlite_schedules SET zone = 'UTC'")
    assert work(1.2, 1.3, 2.1) == [1, 2]


@daily
def test_operator_sees_the_last_and_the_next_run(conn, queue, work, clock, url, *, times):
    def runs() -> list:
        row = listed(url, "schedules")
        return [row["last_run"] and row["last_run"][5:13], row["last_state"], row["next_run"][5:13]]

    queue.schedule("daily", **times)
    assert runs() == [None, None, "01-02T00"]
    clock.set(1.26)
    queue.get(timeout=0).reject("useless")
    assert runs() == ["01-02T06", "dead", "01-03T00"]

    assert work(1.3) == []
    queue.cancel(conn.fetchval(NEXT_JOB))
    assert runs() == ["01-02T06", "dead", "01-04T00"]


@daily
def test_operator_sees_a_schedule_that_stands_still(queue, work, clock, url, times):
    queue.schedule("daily", **times)
    work(YEAR + 0.5)
    clock.set(0.5)
    assert listed(url)["oldest_due_s"] > YEAR * DAY_S

    work(0.5)
    assert listed(url)["due"] == 0
    assert listed(url, "schedules")["next_run"] == "2040-01-02T00:00:00Z"

    clock.set(1.5)  # the worker has gone
    assert round(listed(url)["oldest_due_s"] / DAY_S, 1) == 0.5


def test_waiting_worker_notices_the_correction(queue, clock, relay, database, until):
    clock.set(YEAR)
    queue.schedule("tick", every=2)
    with ThreadPoolExecutor() as threads, dqlite.connect(relay, database=database) as worker:

        def run_until_corrected() -> None:
            while day_of(job := worker.queue("q").get()) > 1:
                job.complete()

        waiter = threads.submit(run_until_corrected)
        until(lambda: b"_dqlite_queue_signals" in relay.heard)
        clock.set(0.5)
        until(waiter.done)
        waiter.result()


async def test_worker_of_a_queue_that_is_never_empty_notices_the_correction(url, clock):
    async with dqlite.aio.connect(url) as conn:
        queue = conn.queue("q")
        clock.set(YEAR)
        await queue.schedule("tick", "tick", every=0.1)
        await conn.execute("UPDATE _dqlite_jobs SET priority = 1, due_at = due_at + 60000")
        for _ in range(3):
            await queue.put("backlog")
        await (await queue.get()).complete()

        clock.set(0.5)
        deadline = time.monotonic() + 30
        while (job := await queue.get()).payload != "tick":
            assert time.monotonic() < deadline, "the schedule does not run"
            await queue.put("backlog")
            await job.complete()
        assert day_of(job) < 1


@daily
def test_schedule_goes_on_that_an_older_worker_has_run_under_the_wrong_clock(
    conn, queue, work, clock, times
):
    queue.schedule("daily", **times)
    work(0.55)

    clock.set(YEAR + 0.5)
    conn.execute(OLD["PROMOTE"], ["q"])
    assert conn.fetchrow(OLD["CLAIM"], ["q", 7, HOUR_MS, "old", None])
    conn.execute(OLD["COMPLETE"], ["q", 7, 1000, None])

    assert work(0.6, 1.1, 2.1) == [1, 2]


def test_claim_of_a_dead_worker_expires_after_the_correction(conn, url, clock, until):
    clock.set(YEAR)
    with dqlite.connect(url) as worker:
        worker.queue("q").put("x")
        worker.execute(OLD["CLAIM"], ["q", 7, 200, "dead", None])

    clock.set(0.5)
    queue = conn.queue("q", backoff=0)
    assert until(lambda: queue.get(timeout=0)).attempt == 2


def test_live_worker_keeps_its_job_while_the_clock_jumps(conn, queue, work):
    queue.put("x")
    with conn.queue("q", ttl=DAY_S).get() as job:  # no renewal comes in between
        assert work(0.5 - YEAR, 0.5, 0.5 - YEAR, 0.5) == []
    assert (queue.find(job.id).state, queue.find(job.id).attempt) == ("done", 1)


@pytest.mark.parametrize("end", ["fail", "release"])
def test_pause_between_attempts_starts_again_after_the_correction(conn, work, clock, end):
    queue = conn.queue("q", backoff=600)
    queue.put("x")
    job = queue.get()
    clock.set(YEAR)
    if end == "fail":
        job.fail("once")
    else:
        job.release(600)

    assert work(0.5) == []
    assert len(work(0.51)) == 1


def test_clock_that_is_behind_does_not_shorten_a_long_delay(queue, work):
    queue.put("released")
    queue.get().release(DAY_S)
    queue.put("delayed", delay=DAY_S)
    assert work(0.5 - YEAR, 0.6) == []
    assert len(work(1.6)) == 2


@pytest.mark.parametrize("wrong_days", [[], [YEAR + 0.6]], ids=["renewed", "warned"])
def test_script_takes_the_lease_of_a_dead_holder_after_the_correction(conn, clock, wrong_days):
    def token_on(day: float) -> int | None:
        clock.set(day)
        with suppress(dqlite.StatementTimeoutError), conn.lease("a", timeout=0) as lease:
            return lease.token
        return None

    assert token_on(YEAR + 0.5) == 1
    conn.execute("UPDATE _dqlite_leases SET holder = 7, ttl_ms = ?", [HOUR_MS])  # never renewed
    assert not any(map(token_on, wrong_days))
    assert [token_on(day) for day in (0.5, 0.6, 0.7)] == [None, None, 2]


def test_dead_letter_that_is_retried_under_a_wrong_clock_runs(conn, work, clock):
    queue = conn.queue("q", attempts=1)
    job_id = queue.put("x")
    queue.get().fail("once")
    clock.set(YEAR)
    assert queue.retry(job_id)
    assert len(work(0.5)) == 1


def test_pause_of_an_older_worker_starts_again_after_the_correction(conn, queue, work, clock):
    queue.put("x")
    assert conn.fetchrow(OLD["CLAIM"], ["q", 7, HOUR_MS, "old", None])
    clock.set(YEAR)
    conn.execute(OLD["POSTPONE"], ["q", 7, 600_000, "once", None, 0])

    assert work(0.5) == []
    assert len(work(0.51)) == 1


@pytest.mark.parametrize("last_step", ["put", "claim", "failure"])
def test_operator_sees_a_job_whose_workers_went_under_a_wrong_clock(
    conn, queue, clock, url, last_step
):
    clock.set(YEAR + 0.5)
    queue.put("x")
    if last_step == "claim":
        assert conn.fetchrow(OLD["CLAIM"], ["q", 7, HOUR_MS, "dead", None])
    elif last_step == "failure":
        queue.get().fail("once")

    clock.set(0.5)
    statistics = listed(url)
    assert (statistics["due"], round(statistics["oldest_due_s"] / DAY_S)) == (1, YEAR)


def test_pause_from_before_the_migration_starts_again(conn, queue, work, clock):
    for statement in OLD["SCHEMA"]:
        conn.execute(statement)
    clock.set(YEAR)
    queue.put("x")
    assert conn.fetchrow(OLD["CLAIM"], ["q", 7, HOUR_MS, "old", None])
    conn.execute(OLD["POSTPONE"], ["q", 7, 600_000, "once", None, 0])

    assert work(0.5) == []
    assert len(work(0.51)) == 1


@pytest.mark.parametrize("pause_s", [3000, DAY_S])
def test_pause_that_a_worker_has_seen_is_not_due(queue, work, clock, url, pause_s):
    clock.set(0.52)
    queue.put("x")
    queue.get().release(pause_s)
    assert work(0.5) == []
    assert listed(url)["due"] == 0
