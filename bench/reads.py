"""Benchmarks of reads: point queries, large results, and writes beside readers."""

from __future__ import annotations

import sqlite3
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from statistics import median

import clusters
from clusters import DATABASE, Nodes, hiqlite_nodes
from measure import (
    MANY_ROWS,
    WORKLOAD,
    Bench,
    Measure,
    Result,
    digits,
    embedded,
    finished,
    microseconds,
    milliseconds,
    python,
    rust,
    start_rust,
)

NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100000)"
TABLES = [
    "CREATE TABLE t (id INTEGER PRIMARY KEY, v)",
    "CREATE TABLE point (id INTEGER PRIMARY KEY, name TEXT)",
    f"{NUMBERS} INSERT INTO point SELECT i, 'name ' || i FROM n",
]
READERS = 8

Reader = Callable[..., Result]
"""Runs clients with the arguments `work`, `clients` and `seconds`."""


def reads(bench: Bench) -> None:
    """point queries by 1, 8 and 64 clients, and 100,000 rows"""
    seconds = bench.seconds / 2
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-"))
        echo = clusters.host(stack, [WORKLOAD, "echo", f"{directory}/echo.sock"])["unix"]
        readers = all_readers(stack, bench, f"{directory}/sqlite.db")
        points: dict[str, Reader] = {
            "echo server, Rust": lambda _, **given: rust("echo", urls=[echo], **given),
            "echo server, asyncio": partial(python, "echo", url=echo),
            **readers,
        }
        cells: dict[str, list[str]] = {name: [] for name in points}
        for count in (1, 8, 64):
            sides: dict[str, Measure] = {
                name: partial(read, "point", clients=count, seconds=seconds)
                for name, read in points.items()
            }
            taken = bench.in_turns(f"point queries, {count} clients", sides)
            for name, one in taken.items():
                if count == 1:
                    cpu = "-" if one.cpu_us is None else digits(one.cpu_us, " µs")
                    cells[name] += [microseconds(one.median_ms), cpu]
                cells[name].append(digits(one.per_second))
            if count == 1:
                require(bench, taken)
        sides = {
            name: partial(read, "rows", clients=1, seconds=seconds)
            for name, read in readers.items()
        }
        scans = bench.in_turns("100,000 rows", sides)
    head = ["point queries", "median", "client CPU", "1 client", "8 clients", "64 clients"]
    bench.table("points", head, [[name, *row] for name, row in cells.items()])
    rows = [[name, milliseconds(one.median_ms)] for name, one in scans.items()]
    bench.table("rows", ["100,000 rows", "median"], rows)


def require(bench: Bench, taken: dict[str, Result]) -> None:
    """The most that a point query may take, compared with an echo."""
    for client in ("Rust", "asyncio"):
        echo, query = taken[f"echo server, {client}"], taken[client]
        text = f"point query of {client}, over an echo"
        bench.require(text, 1.5, query.median_ms / echo.median_ms, at_most=True)


def all_readers(stack: ExitStack, bench: Bench, file: str) -> dict[str, Reader]:
    """Clients with the same table, each on the kind of connection that it uses on one machine."""
    ours = stack.enter_context(Nodes(bench.executable))
    ours.execute(TABLES)
    readers: dict[str, Reader] = {
        "Rust": partial(rust, urls=[ours.unix_url()]),
        "Rust, TCP": partial(rust, urls=[ours.url()]),
        "Rust, three nodes, `local`": partial(rust, urls=ours.local_urls()),
        "asyncio": partial(python, "asyncio", url=ours.unix_url()),
        "asyncio, uvloop": partial(python, "uvloop", url=ours.unix_url()),
    }
    for name, path in bench.others.items():
        other = stack.enter_context(Nodes(path))
        other.execute(TABLES)
        readers[f"Rust, {name}"] = partial(rust, urls=[other.unix_url()])
        readers[f"Rust, TCP, {name}"] = partial(rust, urls=[other.url()])
    if bench.has_packages:
        url = f"dqlite://{ours.leader().address}/{DATABASE}"
        readers["dqlite-client 0.8.0"] = partial(python, "dqlite-client", url=url)
    for name, cluster in hiqlite_nodes(stack, ["interval"]).items():
        cluster.execute(TABLES)
        readers[f"{name}, in-process"] = partial(embedded, cluster)
        readers[f"{name}, three nodes"] = partial(embedded, cluster, everywhere=True)
    with sqlite3.connect(file) as connection:
        for sql in TABLES:
            connection.execute(sql)
    readers["`sqlite3`, in-process"] = partial(python, "sqlite3", url=file)
    return readers


def beside_reads(bench: Bench) -> None:
    """one writer beside 8 clients that read without a pause"""
    rates: list[float] = []
    with Nodes(bench.executable) as cluster:
        cluster.execute(TABLES)
        sides: dict[str, Measure] = {
            "no readers": partial(rust, "insert", [cluster.url()], 1, bench.seconds),
            "8 readers": partial(write_beside, cluster, bench.seconds, rates),
        }
        taken = bench.in_turns("writes beside readers", sides)
    rows = [
        [name, milliseconds(one.median_ms), milliseconds(one.p99_ms), queries]
        for (name, one), queries in zip(taken.items(), ["-", digits(median(rates))], strict=True)
    ]
    bench.table("beside", ["1 writer, with", "median", "p99", "queries/s"], rows)


def write_beside(cluster: Nodes, seconds: float, rates: list[float]) -> Result:
    """The readers begin before the writer and end after it."""
    pause = clusters.SETTLE_S
    readers = start_rust("point", [cluster.unix_url()], READERS, seconds + 2 * pause)
    time.sleep(pause)
    written = rust("insert", [cluster.url()], 1, seconds)
    rates.append(finished(readers).per_second)
    return written


def packages(bench: Bench) -> None:
    """synchronous queries and bulk inserts, beside dqlite-client and dqlite-dbapi"""
    cases = {
        "point query, synchronous": ("point", "sync", "dqlite-dbapi", 1),
        "row of `executemany` with 10,000 rows": ("many", "asyncio", "dqlite-client", MANY_ROWS),
    }
    rows = []
    with Nodes(bench.executable, 1) as node:
        node.execute(TABLES)
        for text, (work, own, peer, count) in cases.items():
            sides = {
                name: partial(python, name, work, node.url(), 1, bench.seconds)
                for name in ((own, peer) if bench.has_packages else (own,))
            }
            taken = bench.in_turns(text, sides)
            times = [one.median_ms / count for one in taken.values()]
            ratio = digits(times[1] / times[0]) if bench.has_packages else "-"
            rows.append([text, *map(microseconds, times), ratio])
    bench.table(
        "packages", ["work", "dqlite", "dqlite-client and dqlite-dbapi 0.8.0", "ratio"], rows
    )
