"""Benchmarks of Django's orders at READ COMMITTED, with and without routing to the leader."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial

from clusters import Nodes
from measure import OURS, POSTGRES, Bench, Sides, Taken, latency, rate
from postgres import Postgres, is_installed
from web_shop import ORDERS

from parts.shop_sql import POSTGRES_DIALECT, SQLITE_DIALECT

ORDER = ["order", "django", "--read-committed"]
ROUND_TRIPS_US = {"1 ms": 1000, "10 ms": 10_000}
ROUTED = f"{OURS}, routed"

ALONE, MANY, HOT = "order, 1 client", "orders, 18 clients", "hot orders, 18 clients"
COLUMNS = {ALONE: [], MANY: ["--clients", "18"], HOT: ["--clients", "18", "--hot"]}
"""The further arguments of `web_shop.py`."""


def routing(bench: Bench) -> None:
    """orders at READ COMMITTED on a follower's machine, and routed to the leader's"""
    rows: list[list[str]] = []
    for distance, round_trip_us in ROUND_TRIPS_US.items():
        taken = measure(bench, distance, round_trip_us)
        alone, many, hot = (f"{column}, {distance}" for column in COLUMNS)
        for name in dict.fromkeys(name for name, _ in taken):
            cells = [latency(taken[name, alone]), rate(taken[name, many]), rate(taken[name, hot])]
            rows.append([name, distance, *cells])

        bench.faster(taken, (OURS, many), POSTGRES, 1.1)
        bench.faster(taken, (OURS, hot), POSTGRES, 1.1)
        bench.faster(taken, (ROUTED, many), f"{POSTGRES}, routed", 1.0)
    bench.table("routing", ["READ COMMITTED, with TLS", "between machines", *COLUMNS], rows)


def measure(bench: Bench, distance: str, round_trip_us: int) -> Taken:
    routed = [*ORDER, "--crossing-us", str(round_trip_us)]
    with ExitStack() as stack:
        ours = Nodes(stack, bench, bench.executable, round_trip_us=round_trip_us)
        ours.execute(SQLITE_DIALECT.load(ORDERS))
        clients = {
            OURS: [ours.follower_url(), *ORDER],
            ROUTED: [ours.url_beside(ours.leader()), *routed],
        }

        if is_installed(bench):
            server = Postgres(stack, bench, round_trip_us=round_trip_us)
            server.execute([*POSTGRES_DIALECT.load(ORDERS), "VACUUM ANALYZE"])
            clients[POSTGRES] = [server.url(), *ORDER]
            clients[f"{POSTGRES}, routed"] = [server.url(server.port), *routed]

        sides: Sides = {
            (name, f"{column}, {distance}"): partial(bench.script, "web_shop", *client, *words)
            for name, client in clients.items()
            for column, words in COLUMNS.items()
        }
        return bench.in_turns(sides, prefix="routing: ")
