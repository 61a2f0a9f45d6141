"""Benchmarks of small writes: single inserts, and transactions of two."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial

from clusters import (
    DATABASE,
    FLOOR,
    HIQLITE,
    HIQLITE_IMMEDIATE,
    directory,
    echo_server,
    hiqlite_nodes,
    our_nodes,
    upstream_nodes,
)
from measure import OURS, Bench, Sides, digits, duration, latency, rate
from postgres import POSTGRES, postgres_nodes

ROWS = ["CREATE TABLE t (id INTEGER PRIMARY KEY, v)"]
ORDERS = [
    "CREATE TABLE orders (id INTEGER PRIMARY KEY, customer INTEGER)",
    "CREATE TABLE lines (id INTEGER PRIMARY KEY, order_id INTEGER, article TEXT)",
]
WRITERS = {"1 writer": 1, "8 writers": 8, "64 writers": 64}
SPREAD = "8 writers, 8 databases"
INTERACTIVE = "BEGIN to COMMIT"
BATCHED = "one batch"
CONCURRENT = f"{OURS}, `CONCURRENT`"
READ_COMMITTED = f"{OURS}, READ COMMITTED"


def writers(bench: Bench) -> None:
    """single inserts by 1, 8 and 64 clients, in Rust and Python, beside upstream and hiqlite"""
    with ExitStack() as stack:
        sides: Sides = {}
        nodes = our_nodes(stack, bench, ROWS) | upstream_nodes(stack, bench, ROWS)
        for name, cluster in nodes.items():
            for column, clients in WRITERS.items():
                sides[name, column] = partial(bench.rust, "insert", cluster.url(), clients)
            for number in range(8):
                cluster.execute(ROWS, f"{DATABASE}-{number}")
            sides[name, SPREAD] = partial(bench.rust, "insert", cluster.url(), 8, 8)
        sides |= python_writers(bench, f"dqlite://{nodes[OURS].leader().address}/{DATABASE}")
        for name, peer in hiqlite_nodes(stack, bench, ROWS).items():
            for column, clients in WRITERS.items():
                sides[name, column] = partial(peer.run, "insert", clients)
        sides[FLOOR, "1 writer"] = partial(bench.rust, "floor", str(directory(stack)))
        taken = bench.in_turns(sides)
    bench.grid("writers", "single inserts", taken, rate)
    bench.faster(taken, (OURS, "1 writer"), HIQLITE_IMMEDIATE, 1.5)
    bench.faster(taken, (OURS, "1 writer"), HIQLITE, 1)
    bench.shorter(taken, (OURS, "1 writer"), FLOOR, 1.8)
    bench.faster(taken, (OURS, "8 writers"), HIQLITE, 2)
    bench.faster(taken, (OURS, "64 writers"), HIQLITE, 2)
    ratio = taken[OURS, SPREAD]["per_second"] / taken[OURS, "8 writers"]["per_second"]
    bench.target(f"{SPREAD}: throughput over one database", ratio, 1)


def python_writers(bench: Bench, url: str) -> Sides:
    """Our asyncio client and dqlite-client, each with all its writers in one process."""
    clients = {f"{OURS}, Python's asyncio": "asyncio"}
    if bench.has_other_packages():
        clients[f"{OURS}, Python's dqlite-client 0.8.0"] = "dqlite-client"

    sides: Sides = {}
    for name, client in clients.items():
        for column, count in WRITERS.items():
            sides[name, column] = partial(bench.python_clients, client, "insert", url, count)
    return sides


def transactions(bench: Bench) -> None:
    """BEGIN, two inserts and COMMIT by 64 clients, beside PostgreSQL, upstream and hiqlite"""
    with ExitStack() as stack:
        sides: Sides = {}
        ours = our_nodes(stack, bench, ORDERS)
        for name, cluster in (ours | upstream_nodes(stack, bench, ORDERS)).items():
            sides[name, INTERACTIVE] = partial(bench.rust, "transaction", cluster.url(), 64)
        deferred = partial(bench.rust, "deferred", ours[OURS].url(), 64)
        sides[f"{OURS}, `DEFERRED`", INTERACTIVE] = deferred
        sides[CONCURRENT, INTERACTIVE] = partial(bench.rust, "concurrent", ours[OURS].url(), 64)
        with_row_locks = partial(bench.rust, "read-committed", ours[OURS].url(), 64)
        sides[READ_COMMITTED, INTERACTIVE] = with_row_locks
        for name, server in postgres_nodes(stack, bench, ORDERS).items():
            sides[name, INTERACTIVE] = partial(server.orders, 64)
        echo = echo_server(stack, bench)
        sides[FLOOR, INTERACTIVE] = partial(bench.rust, "echo-transaction", echo, 64)
        sides[OURS, BATCHED] = partial(bench.rust, "batch", ours[OURS].url(), 64)
        for name, peer in hiqlite_nodes(stack, bench, ORDERS).items():
            sides[name, BATCHED] = partial(peer.run, "transaction", 64)
        taken = bench.in_turns(sides)
    rows = [
        [*side, digits(one["per_second"]), latency(one), duration(one["p99_ms"])]
        for side, one in taken.items()
    ]
    bench.table("transactions", ["64 clients", "sent as", "transactions/s", "median", "p99"], rows)
    bench.faster(taken, (OURS, INTERACTIVE), POSTGRES, 1)
