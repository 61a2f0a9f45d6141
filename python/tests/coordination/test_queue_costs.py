"""What queues cost with many priorities, idle workers, waiting calls and held jobs."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import dqlite
import dqlite.aio
from dqlite import _native

HOUR = 3600


def test_no_statement_of_a_worker_scans_the_jobs(conn):
    conn.queue("q").put("x")
    holder = _native.Holder.of_job("q", (30, 1, None), (5, 1000, 1000))
    holder.begin_acquire(0)
    plans = []
    while (action := holder.action())[0] == "run":
        sql, args, _ = action[1]
        plans += [row[3] for row in conn.fetch(f"EXPLAIN QUERY PLAN {sql}", args)]
        holder.resume(1, tuple(conn.fetchrow(sql, args)))
    searches = [it for it in plans if "_dqlite_jobs_next " in it]
    assert searches
    assert all("(queue=? AND <expr>" in it for it in searches), searches
    # Only the check for a suspect job reads the running ones.
    scans = {it for it in plans if "SCAN _dqlite" in it or "B-TREE" in it}
    assert scans == {"SCAN _dqlite_jobs USING INDEX _dqlite_jobs_running"}


def test_jobs_of_another_queue_do_not_wake_an_idle_worker(conn, relay, database, until):
    busy = conn.queue("busy")
    for queue in busy, conn.queue("idle"):
        queue.put("x")
        queue.get().complete()
    with dqlite.connect(relay, database=database) as worker, ThreadPoolExecutor() as threads:
        waiter = threads.submit(worker.queue("idle").get)
        until(lambda: b"_dqlite_jobs" in relay.heard)
        before = len(relay.heard)
        for number in range(100):
            busy.put(number)
            busy.get().complete()
        requests = len(dqlite.wire.decode(bytes(relay.heard[before:]), "requests"))
        conn.queue("idle").put("y")
        assert waiter.result().payload == "y"
    assert requests < 30


def sockets() -> int:
    count = 0
    for descriptor in Path("/proc/self/fd").iterdir():
        with suppress(OSError):
            count += str(descriptor.readlink()).startswith("socket:")
    return count


async def test_waiting_calls_share_their_sockets(url):
    async def hold(pool) -> int:
        async with pool.lease("a", ttl=HOUR) as lease:
            return lease.token

    before = sockets()
    async with dqlite.create_pool(url, max_size=2) as pool:
        queue = pool.queue("q", ttl=HOUR)
        assert await asyncio.gather(*(queue.get(0.05) for _ in range(100))) == [None] * 100
        waiters = asyncio.gather(*(pool.queue("q", ttl=HOUR).get() for _ in range(100)))
        async with pool.transaction() as conn:
            for number in range(100):
                await conn.queue("q").put(number)
        assert sorted(job.payload for job in await waiters) == list(range(100))
        assert sorted(await asyncio.gather(*(hold(pool) for _ in range(50)))) == [*range(1, 51)]
        assert sockets() - before < 30


def test_one_statement_renews_all_claims(conn, until):
    queue = conn.queue("q", ttl=1)
    with conn.transaction():
        for number in range(50):
            queue.put(number)
    jobs = [queue.get() for _ in range(50)]
    deadlines = "SELECT count(DISTINCT due_at), min(due_at > started_at + 1000) FROM _dqlite_jobs"
    until(lambda: tuple(conn.fetchrow(deadlines)) == (1, 1))
    assert not any(job.is_cancelled for job in jobs)
