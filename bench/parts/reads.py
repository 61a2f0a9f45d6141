"""Benchmarks of reads from Rust and from Python, on a follower's machine."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack
from functools import partial

from clients import KEYS
from clusters import Nodes, local_file, our_nodes
from measure import FILE, OURS, Bench, Sides, latency
from postgres import Postgres, postgres_nodes

from parts.shop_sql import inserts
from parts.writes import ROWS

POINTS = [
    "CREATE TABLE point (id INTEGER PRIMARY KEY, name TEXT)",
    *inserts("point", "i, 'name ' || i", KEYS),
    "ANALYZE point",
]
POINT_SCRIPT = rf"""
\set key random(1, {KEYS})
SELECT id, name FROM point WHERE id = :key;
"""
READERS = {"one row, 1 reader": 1, "one row, 64 readers": 64}
ALL_ROWS = "all rows, 1 reader"

ASYNC_POINT, BULK = "point query, asyncio", "row of `executemany`"
PYTHON_WORKS = {
    "point query, cursor": "cursor-point",
    "point query, `fetch()`": "fetch-point",
    ASYNC_POINT: "asyncio-point",
    "100,000 rows": "rows",
    BULK: "many",
}
"""The work of `clients.py` in each column."""
FILE_WORKS = {"cursor-point", "rows", "many"}


def reads(bench: Bench) -> None:
    """point queries, 100,000 rows and `executemany`, beside PostgreSQL and a file"""
    tables = [*POINTS, *ROWS]
    with ExitStack() as stack:
        ours, servers = our_nodes(stack, bench, tables), postgres_nodes(stack, bench, tables)
        file = local_file(stack, tables)
        from_rust(bench, ours, servers, file)

        targets = {name: cluster.follower_url() for name, cluster in ours.items()}
        targets |= {name: server.url() for name, server in servers.items()}
        from_python(bench, targets | {FILE: file})


def from_rust(
    bench: Bench, ours: Mapping[str, Nodes], servers: Mapping[str, Postgres], file: str
) -> None:
    sides: Sides = {}
    for column, clients in READERS.items():
        for name, cluster in ours.items():
            urls = {name: cluster.follower_url(), f"{name}, from the leader": cluster.url()}
            for row, url in urls.items():
                sides[row, column] = partial(bench.rust, "point", url, clients)
        for name, server in servers.items():
            sides[name, column] = partial(server.pgbench, POINT_SCRIPT, clients)

    for name, cluster in ours.items():
        sides[name, ALL_ROWS] = partial(bench.rust, "rows", cluster.follower_url())
    for name, server in servers.items():
        sides[name, ALL_ROWS] = partial(server.pgbench, "SELECT id, name FROM point;", 1)
    sides[FILE, ALL_ROWS] = partial(bench.rust, "sqlite-rows", file)

    taken = bench.in_turns(sides, prefix="Rust: ")
    bench.grid("points", "queries", taken, "per_second")
    bench.shorter(taken, (OURS, ALL_ROWS), FILE, 1.3)


def from_python(bench: Bench, targets: Mapping[str, str]) -> None:
    sides: Sides = {}
    for column, work in PYTHON_WORKS.items():
        for name, target in targets.items():
            if name != FILE or work in FILE_WORKS:
                sides[name, column] = partial(bench.script, "clients", work, target)
    taken = bench.in_turns(sides)

    bench.grid("python", "Python", taken, "median_ms")
    point, bulk = (latency(taken[OURS, column]) for column in (ASYNC_POINT, BULK))
    bench.headlines["point query with asyncio, over a Unix socket"] = point
    bench.headlines["bulk insert with `executemany`"] = f"{bulk} per row"
