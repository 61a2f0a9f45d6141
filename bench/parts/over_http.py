"""Benchmarks of SQL over HTTP, beside the wire protocol on the same nodes."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial

from clusters import DATABASE, Nodes
from measure import Bench, Results, Side, Sides, digits

from parts.writes import ORDERS, ROWS

CLIENTS = 16
POINTS = [
    "CREATE TABLE point (id INTEGER PRIMARY KEY, name TEXT)",
    (
        "WITH RECURSIVE n (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM n WHERE id < 100000) "
        "INSERT INTO point SELECT id, 'name ' || id FROM n"
    ),
]
WIRE, LEADER, FOLLOWER = "wire protocol", "HTTP, on the leader", "HTTP, through a follower"
WORKS = {
    "single inserts": ("insert", 0.75),
    "a batch of two inserts": ("batch", 0.65),
    "a batch of 100 inserts": ("long-batch", 0.65),
    "point queries": ("point", 0.4),
}
"""Each with the share of the wire protocol's rate that HTTP must reach on the leader."""


def http(bench: Bench) -> None:
    """inserts, batches and point queries over HTTP, on the leader and through a follower"""
    with ExitStack() as stack:
        cluster = Nodes(stack, bench, bench.executable, delayed=False, serves_http=True)
        cluster.execute([*ROWS, *ORDERS, *POINTS])
        leader = cluster.leader()
        follower = next(node for node in cluster.nodes if node is not leader)

        sides: Sides = {}
        for column, (work, _) in WORKS.items():
            sides[WIRE, column] = partial(bench.rust, work, cluster.url(), CLIENTS)
            for row, node in {LEADER: leader, FOLLOWER: follower}.items():
                target = f"{cluster.http_addresses[node.address]}/{DATABASE}"
                sides[row, column] = partial(bench.rust, f"http-{work}", target, CLIENTS)
        taken = bench.in_turns(sides)

    # The rates of the wire protocol are in other tables, so this one has only the ratios.
    shares: dict[Side, Results] = {}
    for (row, column), results in taken.items():
        if row != WIRE:
            percent = 100 * results["per_second"] / taken[WIRE, column]["per_second"]
            shares[row, column] = {"percent": percent}
    bench.grid("http", f"{CLIENTS} clients", shares, lambda it: digits(it["percent"], " %"))

    for column, (_, share) in WORKS.items():
        bench.faster(taken, (LEADER, column), WIRE, share)
        bench.faster(taken, (FOLLOWER, column), LEADER, 0.6)
