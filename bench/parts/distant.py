"""Benchmarks of transactions whose clients are on other machines."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial

from clusters import Nodes
from measure import OURS, Bench, Sides, digits
from postgres import POSTGRES, postgres_nodes

from parts.writes import CONCURRENT, ORDERS, READ_COMMITTED

ROUND_TRIPS_US = {"0.2 ms": 200, "1 ms": 1000}
HEADLINE = "64 clients, 1 ms"
MODES: dict[str, tuple[str, list[str]]] = {
    OURS: ("transaction", []),
    READ_COMMITTED: ("read-committed", ["--mode", "READ_COMMITTED"]),
    CONCURRENT: ("concurrent", ["--mode", "CONCURRENT"]),
}
"""The work of the Rust clients, and the further arguments of `orm.py`."""


def distant(bench: Bench) -> None:
    """BEGIN to COMMIT through a relay with round trips of 0.2 and 1 ms, beside PostgreSQL"""
    with ExitStack() as stack:
        ours = Nodes(stack, bench, bench.executable, delayed=False)
        ours.execute(ORDERS)
        servers = postgres_nodes(stack, bench, ORDERS)
        django = partial(bench.script, "orm.py", "django", "--seconds", bench.seconds)
        sides: Sides = {}
        for time, microseconds in ROUND_TRIPS_US.items():
            url = ours.distant_url(stack, bench, microseconds)
            for name, (work, words) in MODES.items():
                sides[name, f"64 clients, {time}"] = partial(bench.rust, work, url, 64)
                sides[name, f"Django, {time}"] = partial(django, url, *words)
            for name, server in servers.items():
                url = server.distant_url(stack, bench, microseconds)
                sides[name, f"64 clients, {time}"] = partial(server.orders, 64, url)
                sides[name, f"Django, {time}"] = partial(django, url)
        taken = bench.in_turns(sides)
    bench.grid("distant", "transactions/s", taken, lambda one: digits(one["per_second"]))
    rate = digits(taken[CONCURRENT, HEADLINE]["per_second"], " per second")
    bench.headlines["`BEGIN CONCURRENT` transactions from 64 clients, 1 ms away"] = rate
    bench.faster(taken, (CONCURRENT, HEADLINE), POSTGRES, 1.2)
    bench.faster(taken, (READ_COMMITTED, HEADLINE), POSTGRES, 1.0)
