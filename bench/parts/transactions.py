"""Benchmarks of many short transactions at once, from Rust, Django and SQLAlchemy."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack
from functools import partial

from clusters import Nodes, our_nodes
from measure import OURS, POSTGRES, READ_COMMITTED, Bench, Sides, digits
from postgres import Postgres, postgres_nodes

ORDERS = [
    "CREATE TABLE orders (id INTEGER PRIMARY KEY, customer INTEGER)",
    "CREATE TABLE lines (id INTEGER PRIMARY KEY, order_id INTEGER, article TEXT)",
]
ORDER_SCRIPT = r"""
\set key random(1, 100000)
BEGIN;
INSERT INTO orders (customer) VALUES (:key) RETURNING id \gset
INSERT INTO lines (order_id, article) VALUES (:id, 'tea');
COMMIT;
"""
CLIENTS = 64
ROUND_TRIP_US = 1000
NEAR, DISTANT = f"{CLIENTS} clients", f"{CLIENTS} clients, 1 ms"
NEAR_ORMS = {"Django": "django", "SQLAlchemy": "sqlalchemy"}
DISTANT_ORMS = {"Django, 1 ms": "django"}
"""The work of `orm.py` in each column."""
HEADLINES = {
    OURS: "transactions from 64 clients, 1 ms away",
    READ_COMMITTED: "transactions at READ COMMITTED from 64 clients, 1 ms away",
}


def transactions(bench: Bench) -> None:
    """BEGIN, two inserts and COMMIT, without a delay and at 1 ms, beside PostgreSQL"""
    with ExitStack() as stack:
        sides: Sides = {}
        for round_trip_us, column, orms in (
            (0, NEAR, NEAR_ORMS),
            (ROUND_TRIP_US, DISTANT, DISTANT_ORMS),
        ):
            ours = our_nodes(stack, bench, ORDERS, round_trip_us=round_trip_us)
            servers = postgres_nodes(stack, bench, ORDERS, round_trip_us=round_trip_us)
            sides |= native_sides(bench, column, ours, servers)
            for orm_column, work in orms.items():
                sides |= orm_sides(bench, orm_column, work, ours, servers)
        taken = bench.in_turns(sides)

    bench.grid("transactions", "transactions", taken, "per_second")
    for row, label in HEADLINES.items():
        bench.headlines[label] = digits(taken[row, DISTANT]["per_second"], " per second")

    for column in (NEAR, *NEAR_ORMS):
        bench.faster(taken, (OURS, column), POSTGRES, 1)
    for column in (DISTANT, *DISTANT_ORMS):
        bench.faster(taken, (READ_COMMITTED, column), POSTGRES, 1)


def native_sides(
    bench: Bench, column: str, ours: Mapping[str, Nodes], servers: Mapping[str, Postgres]
) -> Sides:
    """The Rust clients and pgbench. An older version may lack row locks."""
    sides: Sides = {}
    for name, cluster in ours.items():
        url = cluster.follower_url()
        sides[name, column] = partial(bench.rust, "transaction", url, CLIENTS)
        if name == OURS:
            sides[READ_COMMITTED, column] = partial(bench.rust, "read-committed", url, CLIENTS)
        sides[f"{name}, concurrent", column] = partial(bench.rust, "concurrent", url, CLIENTS)
        sides[f"{name}, one batch", column] = partial(bench.rust, "batch", url, CLIENTS)

    for name, server in servers.items():
        sides[name, column] = partial(server.pgbench, ORDER_SCRIPT, CLIENTS)
    return sides


def orm_sides(
    bench: Bench, column: str, work: str, ours: Mapping[str, Nodes], servers: Mapping[str, Postgres]
) -> Sides:
    clients = {name: [cluster.follower_url()] for name, cluster in ours.items()}
    clients[READ_COMMITTED] = [*clients[OURS], "--read-committed"]
    clients |= {name: [server.url()] for name, server in servers.items()}

    run = partial(bench.script, "orm", work)
    return {(name, column): partial(run, *words) for name, words in clients.items()}
