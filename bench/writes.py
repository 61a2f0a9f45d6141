"""Benchmarks of writes: clients of three nodes that insert rows, and what idle nodes cost."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import clusters
from clusters import IMMEDIATE, DqliteCluster, MixedNodes, Nodes, UnmodifiedNodes, hiqlite_nodes
from measure import (
    Bench,
    Measure,
    Result,
    digits,
    embedded,
    milliseconds,
    python,
    rust,
)

HEAD = "dqlite"
"""Nodes of this checkout with default options."""

ROWS = ["CREATE TABLE t (id INTEGER PRIMARY KEY, v)"]
ORDERS = [
    "CREATE TABLE orders (id INTEGER PRIMARY KEY, customer)",
    "CREATE TABLE lines (id INTEGER PRIMARY KEY, order_id, article)",
]
"""The tables that the program `workload` creates on other clusters by itself."""


def writers(bench: Bench) -> None:
    """single inserts by 1, 8 and 64 clients, compared with upstream and hiqlite"""
    with ExitStack() as stack:
        nodes = our_nodes(stack, bench)
        nodes["upstream"] = stack.enter_context(UnmodifiedNodes())
        others = hiqlite_nodes(stack)
        for cluster in others.values():
            cluster.execute(ROWS)
        rows = []
        for clients, databases in [(1, 1), (8, 1), (64, 1), (8, 8)]:
            text = "1 writer" if clients == 1 else f"{clients} writers"
            text += f", {databases} databases" if databases > 1 else ""
            sides: dict[str, Measure] = {
                name: partial(rust, "insert", [cluster.url()], clients, bench.seconds, databases)
                for name, cluster in nodes.items()
            }
            # hiqlite has one database.
            for name, cluster in others.items() if databases == 1 else ():
                sides[name] = partial(embedded, cluster, "insert", clients, bench.seconds)
            taken = bench.in_turns(text, sides)
            rows.append([text, *(commits(taken.get(name)) for name in [*nodes, *others])])
            require(bench, text, taken)
    bench.table("writers", ["work", *nodes, *others], rows)


def require(bench: Bench, text: str, taken: Mapping[str, Result]) -> None:
    """The least by which 64 writers must be faster than those of hiqlite."""
    if text == "64 writers" and IMMEDIATE in taken:
        measured = taken[HEAD].per_second / taken[IMMEDIATE].per_second
        bench.require(f"{text}, over {IMMEDIATE}", 2.0, measured)


def transactions(bench: Bench) -> None:
    """two related rows in one transaction, by 64 clients"""
    with ExitStack() as stack:
        nodes: dict[str, DqliteCluster] = {HEAD: stack.enter_context(Nodes(bench.executable))}
        for name, path in bench.others.items():
            nodes[name] = stack.enter_context(Nodes(path))
        nodes["upstream"] = stack.enter_context(UnmodifiedNodes())
        sides: dict[str, Measure] = {
            f"{name}, BEGIN to COMMIT": partial(
                rust, "transaction", [cluster.url()], 64, bench.seconds
            )
            for name, cluster in nodes.items()
        }
        batch = partial(rust, "batch", [nodes[HEAD].url()], 64, bench.seconds)
        sides = {f"{HEAD}, one batch": batch} | sides
        for name, cluster in hiqlite_nodes(stack).items():
            cluster.execute(ORDERS)
            sides[f"{name}, `txn`"] = partial(embedded, cluster, "transaction", 64, bench.seconds)
        taken = bench.in_turns("transactions", sides)
    rows = [
        [name, digits(one.per_second), milliseconds(one.median_ms), milliseconds(one.p99_ms)]
        for name, one in taken.items()
    ]
    bench.table(
        "transactions", ["64 clients, two rows each", "transactions/s", "median", "p99"], rows
    )


def clients(bench: Bench) -> None:
    """throughput of 64 writers through a Python pool and SQLAlchemy, relative to Rust"""
    kinds = {"Python, pool": "pool", "SQLAlchemy, `AUTOCOMMIT`": "sqlalchemy"}
    with ExitStack() as stack:
        nodes = our_nodes(stack, bench)
        taken = {}
        for text in ("Rust", *kinds):
            sides: dict[str, Measure] = {}
            for name, cluster in nodes.items():
                if text == "Rust":
                    sides[name] = partial(rust, "insert", [cluster.url()], 64, bench.seconds)
                else:
                    arguments = (kinds[text], "insert", cluster.url(), 64, bench.seconds)
                    sides[name] = partial(python, *arguments)
            taken[text] = bench.in_turns(f"64 writers, {text}", sides)
    rows = [
        [text, *(share(taken[text][name], taken["Rust"][name]) for name in nodes)] for text in kinds
    ]
    bench.table("clients", ["64 writers", *nodes], rows)


def share(result: Result, baseline: Result) -> str:
    """The throughput in percent of that of the baseline."""
    return f"{100 * result.per_second / baseline.per_second:.0f} %"


def idle(bench: Bench) -> None:
    """CPU of idle nodes, and 64 writers of a cluster with an upstream node"""
    executables = {HEAD: bench.executable, **bench.others}
    with ExitStack() as stack:
        nodes: dict[str, Nodes] = {}
        for name, path in executables.items():
            nodes[name] = stack.enter_context(Nodes(path))
            nodes[f"{name}, one upstream node"] = stack.enter_context(MixedNodes(path))
        cpu = idle_cpu({name: one.processes for name, one in nodes.items()}, 5 * bench.seconds)
        sides = {
            name: partial(rust, "insert", [cluster.url()], 64, bench.seconds)
            for name, cluster in nodes.items()
        }
        taken = bench.in_turns("mixed clusters", sides)
    rows = [[name, f"{cpu[name]:.1f} %", share(taken[name], taken[HEAD])] for name in nodes]
    bench.table("idle", ["three nodes", "idle CPU", "relative throughput, 64 writers"], rows)


def idle_cpu(processes: Mapping[str, Sequence[int]], seconds: float) -> dict[str, float]:
    """Percent of one CPU that the processes of each cluster use together."""

    def used(pids: Sequence[int]) -> float:
        ticks = 0
        for pid in pids:
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            ticks += int(fields[11]) + int(fields[12])
        return ticks / os.sysconf("SC_CLK_TCK")

    time.sleep(clusters.SETTLE_S)
    before = {name: used(pids) for name, pids in processes.items()}
    time.sleep(seconds)
    return {name: 100 * (used(pids) - before[name]) / seconds for name, pids in processes.items()}


def our_nodes(stack: ExitStack, bench: Bench) -> dict[str, DqliteCluster]:
    """Nodes of this checkout, without group commit, and of other versions."""
    return {
        HEAD: stack.enter_context(Nodes(bench.executable)),
        "`group_commit` off": stack.enter_context(Nodes(bench.executable, group_commit=False)),
        **{name: stack.enter_context(Nodes(path)) for name, path in bench.others.items()},
    }


def commits(one: Result | None) -> str:
    if one is None or math.isnan(one.per_second):
        return "-"
    return f"{digits(one.per_second)}/s, {milliseconds(one.median_ms)}"
