"""Benchmarks of the five transactions of TPC-C. They are not an official TPC result."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from clusters import LOAD_TIMEOUT_S, Nodes
from measure import OURS, POSTGRES, READ_COMMITTED, Bench, Sides
from postgres import postgres_nodes
from tpcc.database import VIOLATIONS, load

import dqlite

CLIENTS = {"1 client": 1, "4 clients": 4}
SECONDS_FACTOR = 2
"""Its transactions are long, so a turn needs more time to see enough of each kind."""
DATABASES = {OURS: "default-mode", READ_COMMITTED: "row-locks"}
"""Each mode has its own, so that all databases grow alike, and a violation names its mode."""


def tpcc(bench: Bench) -> None:
    """the transactions of TPC-C from 1 and 4 clients, beside PostgreSQL"""
    with ExitStack() as stack:
        nodes = Nodes(stack, bench, bench.executable)
        for database in DATABASES.values():
            nodes.execute(load(), database)
        servers = postgres_nodes(stack, bench, [*load(), "VACUUM"])

        clients = {name: [nodes.follower_url(database)] for name, database in DATABASES.items()}
        clients[READ_COMMITTED].append("--read-committed")
        clients |= {name: [server.url()] for name, server in servers.items()}

        longer = replace(bench, seconds=SECONDS_FACTOR * bench.seconds)
        sides: Sides = {
            (name, column): partial(longer.script, "tpcc", *words, "--clients", count)
            for column, count in CLIENTS.items()
            for name, words in clients.items()
        }
        taken = bench.in_turns(sides, prefix="tpcc: ")

        for name, database in DATABASES.items():
            with dqlite.connect(nodes.url(database), timeout=LOAD_TIMEOUT_S) as connection:
                verify(name, connection.fetchval)
        for name, server in servers.items():
            verify(name, server.value)

    bench.grid("tpcc", "all five transactions", taken, "per_second")
    for column in CLIENTS:
        for name in DATABASES:
            bench.faster(taken, (name, column), POSTGRES, 1, "tpcc: ")


def verify(name: str, value: Callable[[str], str | int]) -> None:
    """The rates of a database that is not consistent are worthless, so the part fails."""
    for condition, rows in VIOLATIONS.items():
        if count := int(value(f"SELECT count(*) FROM {rows}")):
            text = f"{name}: {count} rows break the condition that {condition}"
            raise RuntimeError(text)
