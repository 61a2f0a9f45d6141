"""What it costs when SQL calls a Python function, beside ``sqlite3`` and a plain round trip.

Needs a built package with an executable.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import sqlite3
import tempfile
import time
from statistics import median

import dqlite
import dqlite.aio
from dqlite.testing import free_addresses

CALLS = """
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?) SELECT sum(own(i)) FROM n
"""
TURNS = 5


def microseconds(work, count):
    """Return the median time of one of the `count` steps of `work`."""
    times = []
    for _ in range(TURNS):
        begun = time.perf_counter()
        work()
        times.append(time.perf_counter() - begun)
    return median(times) / count * 1e6


def calls(connection, count):
    connection.create_function("own", 1, abs)
    return microseconds(lambda: connection.execute(CALLS, (count,)).fetchall(), count)


def calls_with_asyncio(url, count):
    async def work():
        async with dqlite.aio.connect(url) as connection:
            connection.create_function("own", 1, abs)
            await connection.fetchval(CALLS, count)

    return microseconds(lambda: asyncio.run(work()), count)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--calls", type=int, default=20_000)
    count = parser.parse_args().calls
    (address,) = free_addresses(1)
    with (
        tempfile.TemporaryDirectory() as directory,
        dqlite.Node(address, directory),
        dqlite.connect(f"{address}/app") as remote,
        contextlib.closing(sqlite3.connect(":memory:")) as local,
    ):
        results = {
            "a call": calls(remote, count),
            "a call, with asyncio": calls_with_asyncio(f"{address}/app", count),
            "a call in sqlite3": calls(local, count),
            "`SELECT 1`": microseconds(
                lambda: [remote.fetchval("SELECT 1") for _ in range(count)], count
            ),
        }
    print("| over TCP on loopback | µs |\n|---|---|")
    for name, result in results.items():
        print(f"| {name} | {result:.1f} |")


if __name__ == "__main__":
    main()
