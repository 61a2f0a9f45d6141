"""Each job comes to an end: timeouts, cancellations, interruptions, crashes, keys and pauses."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import dqlite

HOUR = 3600

FROZEN_WORKER = """
import os, signal, sys, dqlite
conn = dqlite.connect(sys.argv[1])
with conn.queue("q", ttl=0.4).get().transaction():
    conn.execute("INSERT INTO log VALUES ('frozen')")
    os.kill(os.getpid(), signal.SIGSTOP)
"""

CRASHING_WORKER = """
import os, sys, dqlite
queue = dqlite.connect(sys.argv[1]).queue("q", ttl=0.2, attempts=3, backoff=0)
jobs = [queue.get(timeout=0) for _ in range(3)]
if any(job and job.payload == "crash" for job in jobs):
    os._exit(9)
for job in filter(None, jobs):
    job.complete()
"""


def test_attempt_that_exceeds_its_timeout_fails(conn, until):
    queue = conn.queue("q", ttl=HOUR, timeout=0.1, attempts=1)
    job_id = queue.put("x")
    job = queue.get()
    until(lambda: queue.find(job_id).state == "dead")
    assert (job.is_cancelled, "timeout of 100ms" in queue.find(job_id).error) == (True, True)
    with pytest.raises(dqlite.LeaseLostError, match="timed out"):
        job.complete()


def test_timeout_ends_the_transaction_of_a_hung_job(conn, url, until):
    conn.execute("CREATE TABLE log (who)")
    job_id = conn.queue("q").put("x")
    with dqlite.connect(url) as worker:
        job = worker.queue("q", ttl=0.4, timeout=2, attempts=1).get()

        def hang() -> None:
            with job.transaction():
                worker.execute("INSERT INTO log VALUES ('hung')")
                until(lambda: conn.queue("q").find(job_id).state == "dead")

        with pytest.raises(dqlite.OperationalError):
            hang()
    assert conn.fetch("SELECT * FROM log") == []


def test_frozen_worker_does_not_keep_the_write_lock(conn, url):
    conn.execute("CREATE TABLE log (who)")
    conn.queue("q").put("x")
    with subprocess.Popen([sys.executable, "-c", FROZEN_WORKER, url]) as worker:
        try:
            os.waitpid(worker.pid, os.WUNTRACED)
            conn.busy_timeout = 100
            conn.execute("INSERT INTO log VALUES ('other')", timeout=100)
        finally:
            worker.kill()
    assert conn.fetchval("SELECT group_concat(who) FROM log") == "other"


def test_living_holders_keep_transactions_beyond_the_keepalive_timeout(conn, url):
    def hold_lease() -> None:
        with dqlite.connect(f"{url}_2") as other, other.lease("a", ttl=2) as lease:
            with lease.transaction():
                time.sleep(3)
            assert lease.token == 1

    queue = conn.queue("q", ttl=2)
    queue.put("x")
    with ThreadPoolExecutor() as threads:
        holder = threads.submit(hold_lease)
        with (job := queue.get()).transaction():
            time.sleep(3)
            assert not job.is_cancelled
        holder.result()
    assert queue.find(job.id)[1:5] == ("done", "x", 0, 1)


def test_worker_learns_of_a_cancellation(conn, until):
    queue = conn.queue("q", ttl=0.4)
    running, waiting = queue.put("running"), queue.put("waiting")
    job = queue.get()
    assert not job.is_cancelled
    assert [queue.cancel(it) for it in (running, waiting, running, 99)] == [True] * 2 + [False] * 2
    until(lambda: job.is_cancelled)
    assert [it.error for it in queue.dead_letters()] == ["cancelled"] * 2
    assert queue.get(timeout=0) is None
    assert queue.retry(waiting)
    assert queue.get().payload == "waiting"


async def test_job_that_its_worker_always_cancels_becomes_a_dead_letter(url):
    async def handle(job) -> None:
        async with job:
            await asyncio.sleep(HOUR)

    async with dqlite.create_pool(url) as pool:
        queue, attempts = pool.queue("q", attempts=2, backoff=0), []
        await queue.put("x")
        while len(attempts) < 9 and (job := await queue.get(timeout=0)):
            attempts.append(job.attempt)
            with suppress(asyncio.TimeoutError):
                await asyncio.wait_for(handle(job), 0.01)
        assert attempts == [1, 1, 1, 2]
        assert (await queue.dead_letters())[0].error.startswith("CancelledError")


@pytest.mark.parametrize(("status", "attempts"), [(2, 1), ("text", 1), (0, 0), (None, 0)])
def test_exit_with_an_error_counts_as_an_attempt(conn, status, attempts):
    queue = conn.queue("q")
    job_id = queue.put("x")
    with suppress(SystemExit), queue.get():
        sys.exit(status)
    assert queue.find(job_id)[1:5] == ("waiting", "x", 0, attempts)


@pytest.mark.long
def test_crashing_job_does_not_take_its_neighbours_along(conn, url, until):
    queue = conn.queue("q", attempts=3, backoff=0)
    ids = [queue.put(payload) for payload in ("crash", "a", "b")]

    def has_ended() -> bool:
        subprocess.run([sys.executable, "-c", CRASHING_WORKER, url], check=False)
        return all(queue.find(it).ended_at for it in ids)

    until(has_ended)
    assert [queue.find(it).state for it in ids] == ["dead", "done", "done"]


def test_expired_claim_and_delayed_job_return_after_a_backlog(conn, url, until):
    queue = conn.queue("q", backoff=0)
    with conn.transaction():
        lost = queue.put("lost", priority=2)
        delayed = queue.put("delayed", priority=1, delay=HOUR)
        for number in range(20):
            queue.put(number)
    with dqlite.connect(url) as dead:
        assert dead.queue("q").get().id == lost
    queue.get().complete()
    for job_id, gets in (lost, 2), (delayed, 1):
        found = []
        for _ in range(gets):  # a claim expires in two steps
            conn.execute("UPDATE _dqlite_jobs SET due_at = 1 WHERE id = ?", job_id)
            with queue.get() as job:
                found.append(job.id)
        assert job_id in [*found, queue.get().id]


def test_full_pool_costs_no_attempt(url):
    with dqlite.ConnectionPool(url, max_size=1, acquire_timeout=0.05) as pool:
        queue = pool.queue("q", attempts=1)
        first, second = queue.put("transaction"), queue.put("block")
        with pool.acquire() as conn:
            jobs = [queue.get(), queue.get()]
            with pytest.raises(dqlite.PoolTimeoutError), jobs[0].transaction():
                pytest.fail("the pool has a second connection")
            with jobs[1]:
                pass
            assert conn.queue("q").find(first)[1:5] == ("waiting", "transaction", 0, 0)
            assert conn.queue("q").find(second).state == "done"


@pytest.mark.parametrize("end", ["complete", "reject", "cancel", "delete"])
def test_one_rerun_waits_for_the_running_job_with_its_key(conn, end):
    queue = conn.queue("q", backoff=0)
    assert [queue.put(n, key="k", rerun=True) for n in (1, 2)] == [1, None]
    job = queue.get()
    assert queue.put(3, key="k") is None
    rerun = queue.put(4, key="k", rerun=True)
    job.fail("once")
    assert queue.put(5, key="k", rerun=True) is None
    job = queue.get()
    assert (job.payload, queue.put(6, key="k", rerun=True), queue.get(0)) == (1, None, None)
    getattr(job, end)("") if hasattr(job, end) else getattr(queue, end)(job.id)
    assert (queue.put(7, key="k", rerun=True), queue.get(0).id) == (None, rerun)
    with pytest.raises(dqlite.ProgrammingError, match="needs a key"):
        queue.put(8, rerun=True)


def test_paused_queue_keeps_its_jobs_and_its_resumption_wakes_a_worker(
    conn, relay, database, until
):
    queue = conn.queue("q")
    assert [queue.pause(), queue.pause()] == [True, False]
    queue.put("x")
    conn.queue("other").put("y")
    assert (queue.get(timeout=0), conn.queue("other").get(timeout=0).payload) == (None, "y")
    with dqlite.connect(relay, database=database) as worker, ThreadPoolExecutor() as threads:
        waiter = threads.submit(worker.queue("q").get)
        until(lambda: b"_dqlite_jobs" in relay.heard)
        assert [queue.resume(), queue.resume()] == [True, False]
        assert waiter.result().payload == "x"
