"""Benchmarks of single inserts."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial

from clusters import our_nodes
from measure import OURS, POSTGRES, Bench, Sides
from postgres import postgres_nodes

ROWS = ["CREATE TABLE t (id INTEGER PRIMARY KEY, v bigint)"]
INSERT_SCRIPT = r"""
\set key random(1, 100000)
INSERT INTO t (v) VALUES (:key);
"""
WRITERS = {"1 writer": 1, "8 writers": 8, "64 writers": 64}
PLAIN = "without the secret"


def writers(bench: Bench) -> None:
    """single inserts by 1, 8 and 64 clients, with and without the secret, beside PostgreSQL"""
    with ExitStack() as stack:
        clusters = our_nodes(stack, bench, ROWS)
        for name, cluster in our_nodes(stack, bench, ROWS, has_secret=False).items():
            clusters[f"{name}, {PLAIN}"] = cluster
        servers = postgres_nodes(stack, bench, ROWS)

        sides: Sides = {}
        for column, clients in WRITERS.items():
            for name, cluster in clusters.items():
                sides[name, column] = partial(bench.rust, "insert", cluster.follower_url(), clients)
            for name, server in servers.items():
                sides[name, column] = partial(server.pgbench, INSERT_SCRIPT, clients)
        taken = bench.in_turns(sides)

    bench.grid("writers", "single inserts", taken, "per_second")
    for column in WRITERS:
        bench.faster(taken, (OURS, column), POSTGRES, 1)
