"""Benchmarks with much data: small writes beside a large commit, and the start of a node."""

from __future__ import annotations

import math
import mmap
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from clusters import DATABASE, FLOOR, Nodes, directory, our_nodes
from measure import Bench, Results, Sides, duration, latency

import dqlite
from dqlite.testing import free_addresses
from parts import scale
from parts.writes import ROWS

TIMEOUT_S = 120
LARGE_COMMIT = (
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 64) "
    "REPLACE INTO t SELECT i, randomblob(1024 * 1024) FROM n"
)
AFTERMATH_S = 0.5
"""Followers still apply a large commit after its acknowledgement."""
SNAPSHOT_S = 2.0
"""Then the nodes write snapshots, which must not slow the next side."""
LONGEST = "longest small write"


def commit(bench: Bench) -> None:
    """the longest small write beside a commit of 64 MiB"""
    with ExitStack() as stack:
        sides: Sides = {}
        for name, cluster in our_nodes(stack, bench, ROWS).items():
            cluster.execute(ROWS, "large")
            sides[name, LONGEST] = partial(write_beside_commit, cluster)
        sides[FLOOR, LONGEST] = partial(write_three_logs, directory(stack))
        taken = bench.in_turns(sides)
    rows = [[name, duration(one["commit_ms"]), latency(one)] for (name, _), one in taken.items()]
    bench.table("commit", ["64 MiB", "large transaction", LONGEST], rows)


def write_beside_commit(cluster: Nodes) -> Results:
    """One client inserts small rows, while another one writes to another database."""

    def large_transaction() -> float:
        with dqlite.connect(cluster.url("large"), timeout=TIMEOUT_S) as large:
            took = scale.timed(lambda: large.execute(LARGE_COMMIT))
        time.sleep(AFTERMATH_S)
        return took

    with dqlite.connect(cluster.url(), timeout=TIMEOUT_S) as small, ThreadPoolExecutor() as thread:
        insert = partial(small.execute, "INSERT INTO t (v) VALUES (1)")
        insert()
        running, longest = thread.submit(large_transaction), 0.0
        while not running.done():
            longest = max(longest, scale.timed(insert))
    time.sleep(SNAPSHOT_S)
    return {"median_ms": longest * 1000, "commit_ms": running.result() * 1000}


def write_three_logs(folder: Path) -> Results:
    """The time until two of three new files have 64 MiB on disk."""

    def write(name: str) -> float:
        file = os.open(folder / name, os.O_WRONLY | os.O_CREAT | os.O_DIRECT | os.O_DSYNC)
        written = os.write(file, entry)
        os.close(file)
        assert written == len(entry)
        return time.perf_counter()

    # `O_DIRECT` needs aligned memory.
    with mmap.mmap(-1, 64 << 20) as entry, ThreadPoolExecutor(3) as threads:
        entry.write(os.urandom(len(entry)))
        begin = time.perf_counter()
        ends = sorted(threads.map(write, (f"{begin}-{node}" for node in range(3))))
    return {"median_ms": (ends[1] - begin) * 1000, "commit_ms": math.nan}


def start(bench: Bench) -> None:
    """the start of a single node with 2,000 MiB; at most 3 turns"""
    column = f"start with {bench.mebibytes:,} MiB"
    with ExitStack() as stack:
        sides: Sides = {}
        for name, executable in bench.versions.items():
            address, path = free_addresses(1)[0], directory(stack)
            node = dqlite.Node(address, path, executable=str(executable))
            stack.callback(node.stop)
            with bench.attempt(name):
                with started(node) as connection:
                    scale.fill(connection, bench.mebibytes)
                node.stop(TIMEOUT_S)
                sides[name, column] = partial(restart, node, bench.mebibytes)
        taken = bench.in_turns(sides, most_turns=3)
    bench.grid("start", "one node", taken, latency)


def restart(node: dqlite.Node, mebibytes: int) -> Results:
    """The time until a stopped node has answered a query for its last row."""
    begin = time.perf_counter()
    with started(node) as connection:
        last = connection.fetchval("SELECT max(id) FROM point")
        took = time.perf_counter() - begin
    node.stop(TIMEOUT_S)
    assert last == mebibytes * scale.ROWS_PER_MEBIBYTE
    return {"median_ms": took * 1000}


def started(node: dqlite.Node) -> dqlite.Connection:
    node.start(TIMEOUT_S)
    node.wait_ready(TIMEOUT_S)
    return node.connect(DATABASE, timeout=TIMEOUT_S)
