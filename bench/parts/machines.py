"""Benchmarks of an application on a follower's machine, with 1 ms between the machines."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial

from clusters import Nodes, local_file
from measure import FILE, OURS, POSTGRES, READ_COMMITTED, Bench, Sides, latency
from postgres import postgres_nodes
from web_shop import ORDERS

from parts.shop_sql import POSTGRES_DIALECT, SQLITE_DIALECT

TITLE = "Time of a request on a follower's machine, 1 ms from the leader"
ROUND_TRIP_US = 1000
PAGE, DJANGO_PAGE = "page, driver", "page, Django"
COLUMNS = {
    PAGE: (["page", "driver"], 0.25),
    DJANGO_PAGE: (["page", "django"], 0.6),
    "page, Django with `ATOMIC_REQUESTS`": (["page", "django", "--atomic"], 0.7),
    "order, driver": (["order", "driver"], 0.85),
    "order, Django": (["order", "django"], 1.0),
}
"""The arguments of `web_shop.py`, and the longest time over PostgreSQL's."""
HEADLINE = "page with 20 reads on a follower's machine, 1 ms from the leader"


def machines(bench: Bench) -> None:
    """pages and orders on a follower's machine, 1 ms from the leader, beside others"""
    with ExitStack() as stack:
        ours = Nodes(stack, bench, bench.executable, round_trip_us=ROUND_TRIP_US)
        ours.execute(SQLITE_DIALECT.load(ORDERS))
        tables = [*POSTGRES_DIALECT.load(ORDERS), "VACUUM ANALYZE"]
        servers = postgres_nodes(stack, bench, tables, round_trip_us=ROUND_TRIP_US)
        file = local_file(stack, SQLITE_DIALECT.load(ORDERS))

        sides: Sides = {}
        for column, (words, _) in COLUMNS.items():
            run = partial(bench.script, "web_shop")
            sides[OURS, column] = partial(run, ours.follower_url(), *words)
            if column not in (PAGE, DJANGO_PAGE):
                sides[READ_COMMITTED, column] = partial(sides[OURS, column], "--read-committed")
            for name, server in servers.items():
                sides[name, column] = partial(run, server.url(), *words)
            if "page" in words:
                sides[FILE, column] = partial(run, file, *words)
        taken = bench.in_turns(sides)

    bench.grid("machines", "median", taken, "median_ms")
    bench.charted |= {side: taken[side]["median_ms"] for side in sides if side[0] != FILE}
    bench.headlines[HEADLINE] = latency(taken[OURS, PAGE])

    for column, (_, limit) in COLUMNS.items():
        for row in (OURS, READ_COMMITTED):
            if (row, column) in taken:
                bench.shorter(taken, (row, column), POSTGRES, limit)
    bench.shorter(taken, (OURS, DJANGO_PAGE), FILE, 1.3)
