"""Jobs per second of 64 workers, beside rows per second of 64 writers, on three nodes.

Needs a built package with an executable. Clients in Rust need the program ``workload``.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import subprocess
import sys
import tempfile
import time
from contextlib import AsyncExitStack

import dqlite
import dqlite.aio
from dqlite.testing import Cluster

INSERT = "INSERT INTO t (v) VALUES (?)"
COPIES = """
    INSERT INTO _dqlite_jobs (queue, payload, priority, due_at, created_at)
    WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers LIMIT ?)
    SELECT 'bench', n, 0, n, n FROM numbers
"""
MAX_JOBS_PER_SECOND = 20_000


async def insert(conn, _queue):
    await conn.execute(INSERT, 1)


async def complete(_conn, queue):
    await (await queue.get()).complete()


async def transaction(conn, queue):
    job = await queue.get()
    async with job.transaction():
        await conn.execute(INSERT, job.payload)


WORKS = {
    "insert": ("rows inserted", insert),
    "job": ("jobs ended by complete()", complete),
    "job-transaction": ("jobs with an insert in job.transaction()", transaction),
}


async def in_python(work, url, given):
    async def repeat(conn):
        queue, done = conn.queue("bench"), 0
        while time.monotonic() < end:
            await WORKS[work][1](conn, queue)
            done += begin < time.monotonic() < end
        return done

    async with AsyncExitStack() as stack:
        connect = dqlite.aio.connect
        clients = [await stack.enter_async_context(connect(url)) for _ in range(given.clients)]
        await asyncio.gather(*(WORKS[work][1](conn, conn.queue("bench")) for conn in clients))
        begin = time.monotonic() + given.seconds / 5
        end = begin + given.seconds
        return sum(await asyncio.gather(*map(repeat, clients))) / given.seconds


def in_rust(work, url, given):
    command = [given.workload, "run", work, url, f"--clients={given.clients}"]
    printed = subprocess.check_output([*command, f"--seconds={given.seconds}"])
    return json.loads(printed)["per_second"]


def prepare(url, jobs):
    with dqlite.connect(url) as conn:
        conn.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
        conn.queue("bench").put(0)
        conn.execute(COPIES, jobs)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", type=int, default=64)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--workload", help="such as target/release/workload")
    given = parser.parse_args()
    languages = {"asyncio": lambda *arguments: asyncio.run(in_python(*arguments))}
    if given.workload:
        languages["Rust"] = in_rust
    with tempfile.TemporaryDirectory() as directory, Cluster(directory) as cluster:
        for language, measure in languages.items():
            rates = {}
            for work, (text, _) in WORKS.items():
                url = cluster.url(f"{language}-{work}")
                prepare(url, 0 if work == "insert" else int(given.seconds * MAX_JOBS_PER_SECOND))
                rate = rates[work] = measure(work, url, given)
                share = rate / rates["insert"]
                print(f"{language:8}{text:42}{rate:8.0f} per second, {share:.2f} of the inserts")
    return 0


if __name__ == "__main__":
    sys.exit(main())
