"""Benchmarks of SQL over HTTP, beside the wire protocol on the same nodes."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial

from clusters import DATABASE, Nodes
from measure import Bench, Sides, digits

from parts.reads import POINTS
from parts.transactions import ORDERS
from parts.writes import ROWS

CLIENTS = 16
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
        # The listener has no certificate, so the wire protocol has no TLS either.
        cluster = Nodes(stack, bench, bench.executable, has_secret=False, serves_http=True)
        cluster.execute([*ROWS, *ORDERS, *POINTS])
        leader, follower = cluster.leader(), cluster.follower()

        sides: Sides = {}
        for column, (work, _) in WORKS.items():
            sides[WIRE, column] = partial(bench.rust, work, cluster.url(), CLIENTS)
            for row, node in {LEADER: leader, FOLLOWER: follower}.items():
                target = f"{cluster.http_addresses[node.address]}/{DATABASE}"
                sides[row, column] = partial(bench.rust, f"http-{work}", target, CLIENTS)
        taken = bench.in_turns(sides)

    # The rates of the wire protocol are in other tables, so this one has only the ratios.
    rows = []
    for row in (LEADER, FOLLOWER):
        shares = [taken.ratio((row, column), WIRE, "per_second") for column in WORKS]
        rows.append([row, *(digits(100 * share, " %") for share in shares)])
    bench.table("http", [f"{CLIENTS} clients", *WORKS], rows)

    for column, (_, share) in WORKS.items():
        bench.faster(taken, (LEADER, column), WIRE, share)
        bench.faster(taken, (FOLLOWER, column), LEADER, 0.6)
