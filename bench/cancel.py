"""How soon a connection answers again after an endless statement was given up.

Needs a built package with an executable.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import tempfile
import threading
import time
from statistics import median

import dqlite
import dqlite.aio
from dqlite.testing import Cluster

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"
RUNS_S = 0.05
"""The statement is given up after this time."""
ROUNDS = 20


async def cancel(url):
    async with dqlite.aio.connect(url) as connection:
        begun = time.perf_counter()
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(connection.fetch(ENDLESS), RUNS_S)
        await connection.fetchval("SELECT 1")
        return time.perf_counter() - begun


def time_out(url):
    with dqlite.connect(url) as connection:
        begun = time.perf_counter()
        with contextlib.suppress(dqlite.StatementTimeoutError):
            connection.fetch(ENDLESS, timeout=RUNS_S)
        connection.fetchval("SELECT 1")
        return time.perf_counter() - begun


def press_ctrl_c(url):
    with dqlite.connect(url) as connection:
        begun = time.perf_counter()
        with contextlib.suppress(KeyboardInterrupt):
            threading.Timer(RUNS_S, os.kill, (os.getpid(), signal.SIGINT)).start()
            connection.fetch(ENDLESS)
        connection.fetchval("SELECT 1")
        return time.perf_counter() - begun


def main():
    signal.signal(signal.SIGINT, signal.default_int_handler)  # ignored in the background
    ways = {
        "cancelled task": lambda url: asyncio.run(cancel(url)),
        "timeout": time_out,
        "Ctrl-C": press_ctrl_c,
    }
    with tempfile.TemporaryDirectory() as directory, Cluster(directory, size=1) as cluster:
        for name, way in ways.items():
            late_ms = [(way(cluster.url()) - RUNS_S) * 1000 for _ in range(ROUNDS)]
            print(f"{name}: median {median(late_ms):.1f} ms, longest {max(late_ms):.1f} ms")


if __name__ == "__main__":
    main()
