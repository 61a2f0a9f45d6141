"""Data larger than memory. Each node, and each program that it is compared with, has a cgroup."""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

from clusters import DATABASE, Cluster, directory
from control_groups import MemoryGroup, evict
from kernel import split_latencies, watched_checkpoints
from measure import (
    OURS,
    POSTGRES,
    Bench,
    Results,
    Sides,
    Taken,
    digits,
    duration,
    latency,
    p99,
    rate,
)
from postgres import Postgres

import dqlite

LIMIT_MEBIBYTES = 512
ROWS_PER_MEBIBYTE = 1024
"""Four rows fill a page. Their text cannot be compressed by LZ4."""
BATCH_MEBIBYTES = 4
TABLE = "CREATE TABLE point (id INTEGER PRIMARY KEY, name TEXT, count INTEGER)"
INSERT = (
    "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?) "
    "INSERT INTO point (name, count) SELECT 'name ' || hex(randomblob(490)), 2 FROM n"
)
POSTGRES_INSERT = (
    "INSERT INTO point SELECT i, 'name ' || repeat(md5(i::text), 30) || repeat('x', 20), 2 "
    "FROM generate_series(1, {}) i"
)
UPDATE = "UPDATE point SET count = 1 - count WHERE id = {}"
SCAN = "SELECT sum(count) FROM point"
TIMEOUT_S = 1800.0
UPDATE_FACTOR = 4
"""Updates are measured this many times longer than other work, so that they meet checkpoints."""
CHECKPOINT_RUN_FACTOR = 15
WRITERS = 16
SQLITE = "SQLite"


class LimitedNodes(Cluster):
    """Three nodes with default options, each in a group of its own."""

    def __init__(self, stack: ExitStack, executable: Path, secret_file: Path | None = None) -> None:
        super().__init__(secret_file)
        for address in self.addresses:
            limited = MemoryGroup(stack, LIMIT_MEBIBYTES).wrap(executable)
            options = {"executable": str(limited), "restart": "never", **self.security}
            node = dqlite.Node(address, directory(stack) / "n", cluster=self.addresses, **options)
            stack.callback(node.stop)
            node.start()
            self.nodes.append(node)
        for node in self.nodes:
            wait_for_vote(node)

    def connect(self) -> dqlite.Connection:
        return dqlite.connect(self.url(), timeout=TIMEOUT_S, connect_timeout=TIMEOUT_S)

    def evict(self) -> None:
        for node in self.nodes:
            evict(Path(node.data_dir) / "pages")


def scale(bench: Bench) -> None:
    """10 GiB under a memory limit of 512 MiB; needs root, 70 GB of disk and half an hour"""
    mebibytes = bench.scale_mebibytes
    with ExitStack() as stack:
        small, large = (LimitedNodes(stack, bench.executable, bench.secret_file) for _ in range(2))
        with small.connect() as connection:
            fill(connection, 100)
        with large.connect() as connection:
            rows = [["load", digits(mebibytes / timed(fill, connection, mebibytes), " MiB/s")]]

        tool = MemoryGroup(stack, LIMIT_MEBIBYTES).wrap(bench.executable)
        for step in (
            partial(starts, bench, small, large),
            partial(replacement, bench, large),
            partial(reads, bench, large, tool),
            partial(updates, bench, large),
            partial(sizes, large),
        ):
            with bench.attempt(step.func.__name__):
                rows += step()

    head = [f"{mebibytes:,} MiB", OURS, "compared with", "its result"]
    bench.table("scale", head, [row + [""] * (len(head) - len(row)) for row in rows])


def fill(connection: dqlite.Connection, mebibytes: int) -> None:
    connection.execute(TABLE)
    for begin in range(0, mebibytes, BATCH_MEBIBYTES):
        rows = min(BATCH_MEBIBYTES, mebibytes - begin) * ROWS_PER_MEBIBYTE
        connection.execute(INSERT, (rows,))


def starts(bench: Bench, small: LimitedNodes, large: LimitedNodes) -> list[list[str]]:
    """The time until a follower that has stopped cleanly answers a query."""

    def restart(node: dqlite.Node) -> Results:
        node.stop(TIMEOUT_S)
        begin = time.perf_counter()
        node.start(TIMEOUT_S)
        with node.connect(DATABASE, consistency="local") as connection:
            connection.fetchval("SELECT max(id) FROM point")
        took = time.perf_counter() - begin
        wait_for_vote(node)
        return {"median_ms": took * 1000}

    ours, column = (OURS, "start"), "start"
    sides = {ours: large.follower(), ("100 MiB", column): small.follower()}
    taken = bench.in_turns({side: partial(restart, node) for side, node in sides.items()})
    for node in small.nodes:
        node.stop(TIMEOUT_S)
    bench.shorter(taken, ours, "100 MiB", 2)
    return [compared(taken, "start of a member", "100 MiB", latency)]


def replacement(bench: Bench, cluster: LimitedNodes) -> list[list[str]]:
    """The time until a member that has lost its disk votes again, and that of a synced copy."""
    node = cluster.follower()
    other = next(Path(it.data_dir) for it in cluster.nodes if it is not node)

    def rejoin() -> Results:
        node.stop(TIMEOUT_S)
        shutil.rmtree(node.data_dir)
        cluster.evict()
        return {"median_ms": timed(lambda: (node.start(TIMEOUT_S), wait_for_vote(node))) * 1000}

    def copy() -> Results:
        cluster.evict()
        with ExitStack() as stack:
            target = directory(stack) / "pages"
            shell = MemoryGroup(stack, LIMIT_MEBIBYTES).wrap(Path("/bin/sh"))
            script = 'cp --reflink=never "$0" "$1" && sync "$1"'
            return {"median_ms": timed(run, shell, "-c", script, other / "pages", target) * 1000}

    ours = (OURS, "replacement")
    taken = bench.in_turns({ours: rejoin, ("cp", ours[1]): copy}, most_turns=3)
    bench.shorter(taken, ours, "cp", 2)
    return [compared(taken, "replacing a machine", "`cp` and `sync`", latency)]


def reads(bench: Bench, cluster: LimitedNodes, tool: Path) -> list[list[str]]:
    """Cold reads, beside SQLite on a backup."""
    with ExitStack() as stack:
        file, group = directory(stack) / "backup.db", MemoryGroup(stack, LIMIT_MEBIBYTES)
        shell = group.wrap(Path(shutil.which("sqlite3") or "sqlite3"))
        backup = backups(bench, cluster, tool, shell, file)
        url = cluster.follower_url()
        connection = stack.enter_context(cluster.connect())

        def cold(measure: Callable[[], Results]) -> Callable[[], Results]:
            return lambda: (cluster.evict(), evict(file), measure())[-1]

        def scan(*call: object) -> Callable[[], Results]:
            return cold(lambda: {"median_ms": timed(*call) * 1000})

        point, limited = "cold point query", replace(bench, workload=group.wrap(bench.workload))
        sides: Sides = {
            (OURS, point): cold(partial(at_random, bench, "point", url)),
            (SQLITE, point): cold(partial(at_random, limited, "sqlite-point", str(file))),
            (OURS, "cold scan"): scan(connection.fetchval, SCAN),
            (SQLITE, "cold scan"): scan(run, shell, file, SCAN),
        }
        taken = bench.in_turns(sides, most_turns=3)
    bench.shorter(taken, (OURS, point), SQLITE, 1.2)
    bench.shorter(taken, (OURS, "cold scan"), SQLITE, 1.5)
    rows = [
        [column, latency(taken[OURS, column]), SQLITE, latency(taken[SQLITE, column])]
        for column in (point, "cold scan")
    ]
    return [backup, *rows]


def backups(bench: Bench, cluster: LimitedNodes, tool: Path, shell: Path, file: Path) -> list[str]:
    """Writes a backup to `file`. SQLite then copies that file, and checks its copy."""
    cluster.evict()
    ours = timed(run, tool, "backup", cluster.url(), "-o", file)

    evict(file)
    copy = file.with_name("copy.db")
    theirs = timed(run, shell, file, f".backup '{copy}'")
    theirs += timed(run, shell, copy, "PRAGMA integrity_check")
    copy.unlink()

    bench.target(f"backup: time over {SQLITE}", ours / theirs, 1.5, at_most=True)
    other = "SQLite's `.backup` and `integrity_check`"
    return [
        "`dqlite backup`, with its check",
        duration(ours * 1000),
        other,
        duration(theirs * 1000),
    ]


def updates(bench: Bench, cluster: LimitedNodes) -> list[list[str]]:
    """Updates of random rows, beside PostgreSQL with one synchronous standby of two."""
    rows, column = bench.scale_mebibytes * ROWS_PER_MEBIBYTE, f"updates by {WRITERS} clients"
    with ExitStack() as stack:
        load = [TABLE, POSTGRES_INSERT.format(rows), "ANALYZE"]
        groups = [MemoryGroup(stack, LIMIT_MEBIBYTES) for _ in cluster.nodes]
        postgres = Postgres(stack, bench, load=load, groups=groups)
        script = f"\\set key random(1, {rows})\n{UPDATE.format(':key')};\n"

        longer = replace(bench, seconds=UPDATE_FACTOR * bench.seconds)
        ours = partial(at_random, longer, "update", cluster.follower_url(), WRITERS)
        theirs = partial(postgres.pgbench, script, WRITERS, longer.seconds)
        taken = bench.in_turns({(OURS, column): ours, (POSTGRES, column): theirs})
    bench.faster(taken, (OURS, column), POSTGRES, 1)
    during, outside = checkpoint_latencies(bench, cluster)
    bench.target("update: p99 during a checkpoint over outside", during / outside, 2, at_most=True)
    return [
        compared(taken, column, POSTGRES, rate),
        ["p99 of one writer during a checkpoint", duration(during), "outside", duration(outside)],
    ]


def checkpoint_latencies(bench: Bench, cluster: LimitedNodes) -> tuple[float, float]:
    """The p99 in milliseconds while any node writes a checkpoint, and while none does."""
    longer = replace(bench, seconds=CHECKPOINT_RUN_FACTOR * bench.seconds)
    with ExitStack() as stack, watched_checkpoints(cluster.pids()) as checkpoints:
        log = directory(stack) / "log"
        at_random(longer, "update", cluster.follower_url(), 1, "--log", log)
        lines = log.read_text().splitlines()

    during, outside = split_latencies(lines, checkpoints.values())
    return p99(during), p99(outside)


def sizes(cluster: LimitedNodes) -> list[list[str]]:
    """The most that any node takes."""
    peaks_kibibytes = []
    for pid in cluster.pids():
        status = Path(f"/proc/{pid}/status").read_text()
        peaks_kibibytes.append(int(status.partition("VmHWM:")[2].split()[0]))

    disk = max(node.status()["disk"]["data_dir_bytes"] for node in cluster.nodes) >> 20
    return [
        ["peak memory of a node", digits(max(peaks_kibibytes) >> 10, " MiB")],
        ["disk of a node", digits(disk, " MiB")],
    ]


def compared(taken: Taken, work: str, other: str, cell: Callable[[Results], str]) -> list[str]:
    """The row for two sides, of which ours is the first."""
    ours, theirs = map(cell, taken.values())
    return [work, ours, other, theirs]


def at_random(bench: Bench, work: str, target: str, clients: int = 1, *options: object) -> Results:
    keys = bench.scale_mebibytes * ROWS_PER_MEBIBYTE
    return bench.rust(work, target, clients, "--random-keys", keys, *options)


def run(*command: object) -> str:
    return subprocess.check_output(list(map(str, command)), text=True, timeout=TIMEOUT_S)


def timed(work: Callable[..., object], *arguments: object) -> float:
    begin = time.perf_counter()
    work(*arguments)
    return time.perf_counter() - begin


def wait_for_vote(node: dqlite.Node) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while (node.state, node.role) != ("ready", "voter"):
        if time.monotonic() > deadline or node.pid is None:
            text = f"{node.address} does not become a voter"
            raise TimeoutError(text)
        time.sleep(0.02)
