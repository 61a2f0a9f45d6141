"""Benchmarks of a grown shop: the bytes for each commit, and commits during a checkpoint."""

from __future__ import annotations

import math
from contextlib import ExitStack
from pathlib import Path

from clusters import directory
from kernel import disk_bytes, received_bytes, split_latencies, watched_checkpoints
from measure import OURS, POSTGRES, Bench, Results, digits, duration, p99

from parts.shop import BUSIEST, LOADS, Load, new_postgres_shop, new_shop
from parts.shop_clusters import OurShop, PostgresShop

MEMBERS = 3
ARCHIVE_TURNS = 3
CHECKPOINT_RUN_FACTOR = 3
"""The commits of a run for latencies, as a multiple of one for bytes, to meet checkpoints."""

Counted = dict[tuple[str, Load], dict[str, float]]
"""The bytes for each commit, by system and load."""


def shop_bytes(bench: Bench) -> None:
    """the bytes that a commit in the shop causes, beside PostgreSQL, and checkpoints"""
    # The orders of all measurements together would move the data to the page file. So each group
    # gets a new shop.
    with ExitStack() as stack:
        ours = stack.enter_context(new_shop(bench, bench.executable, bench.orders))
        counted = measure_bytes(bench, ours, new_postgres_shop(stack, bench, bench.orders))

    with bench.attempt("archive"), new_shop(bench, bench.executable, bench.orders) as ours:
        for load in LOADS:
            counted[OURS, load]["archive"] = archived_bytes(ours, load)
    report_bytes(bench, counted)

    with new_shop(bench, bench.executable, bench.orders) as ours:
        report_latencies(bench, checkpoint_latencies(bench, ours))


def measure_bytes(bench: Bench, ours: OurShop, theirs: PostgresShop | None) -> Counted:
    """Each result is the mean of one long run, because a median would hide the checkpoints."""
    counted: Counted = {}
    for load in LOADS:
        if theirs:
            theirs.checkpoint_all()
        counted[OURS, load] = our_bytes(ours, load, bench.commits)
        if theirs:
            counted[POSTGRES, load] = postgres_bytes(theirs, load, counted[OURS, load]["commits"])
    return counted


def our_bytes(one: OurShop, load: Load, least_commits: float) -> dict[str, float]:
    one.settle()
    leader, follower = one.cluster.leader(), one.cluster.follower().pid
    received, written = received_bytes(follower), disk_bytes()

    commits, checkpoints = commit_until_checkpoint(one, load, least_commits)
    if one.cluster.leader() is not leader:
        text = "the leader has changed while bytes were counted"
        raise RuntimeError(text)

    return {
        "commits": commits,
        "checkpoints": checkpoints,
        "follower": (received_bytes(follower) - received) / commits,
        "disk": (disk_bytes() - written) / MEMBERS / commits,
    }


def commit_until_checkpoint(one: OurShop, load: Load, least_commits: float) -> tuple[float, int]:
    """Runs turns until each node has written a checkpoint. Returns commits and checkpoints."""
    with watched_checkpoints(one.cluster.pids()) as checkpoints:
        commits = commit(one, load, least_commits)
        while len(checkpoints) < MEMBERS:
            commits += one.run(load.work, load.clients)["operations"]
        one.settle()
    return commits, round(len(checkpoints) / MEMBERS)


def postgres_bytes(one: PostgresShop, load: Load, least_commits: float) -> dict[str, float]:
    """The run ends with a checkpoint of the primary. An archive would get the WAL."""
    follower = one.follower_pid()
    received, written, logged = received_bytes(follower), disk_bytes(), one.wal_bytes()

    commits = commit(one, load, least_commits)
    one.cluster.execute(["CHECKPOINT"])
    one.settle()

    return {
        "commits": commits,
        "checkpoints": 1,
        "follower": (received_bytes(follower) - received) / commits,
        "disk": (disk_bytes() - written) / MEMBERS / commits,
        "archive": (one.wal_bytes() - logged) / commits,
    }


def archived_bytes(one: OurShop, load: Load) -> float:
    """The growth of an archive for each commit. It has a run of its own, as it shares the disk."""
    with ExitStack() as stack:
        folder = directory(stack) / "archive"
        with one.archiver(folder):
            before = folder_bytes(folder)
            turns = [one.run(load.work, load.clients) for _ in range(ARCHIVE_TURNS)]
        commits = sum(turn["operations"] for turn in turns)
        return (folder_bytes(folder) - before) / commits


def folder_bytes(folder: Path) -> int:
    return sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())


def commit(one: OurShop | PostgresShop, load: Load, least_commits: float) -> float:
    """Runs turns until they have made this many commits, and returns the exact number."""
    commits = 0.0
    while commits < least_commits:
        commits += one.run(load.work, load.clients)["operations"]
    return commits


def report_bytes(bench: Bench, counted: Counted) -> None:
    rows = []
    for (name, load), results in counted.items():
        bench.results[f"shop: {name}: bytes, {load}"] = [results]
        sizes = [digits(results.get(place, math.nan)) for place in ("follower", "disk", "archive")]
        run = [digits(results["commits"]), str(results["checkpoints"])]
        rows.append([name, str(load), *sizes, *run])
    places = ["to one follower", "to one disk", "to an archive"]
    head = ["bytes for each commit, with TLS", "work", *places, "commits", "checkpoints"]
    bench.table("shop-bytes", head, rows)

    for load in LOADS:
        theirs = counted.get((POSTGRES, load), {})
        for place, limit in {"follower": 1, "disk": 1.1}.items():
            ratio = counted[OURS, load][place] / theirs.get(place, math.nan)
            text = f"shop: {load}: bytes to a {place} over {POSTGRES}"
            bench.target(text, ratio, limit, at_most=True)


def checkpoint_latencies(bench: Bench, one: OurShop) -> Results:
    """The p99 of orders while any node writes a checkpoint, and while none does."""
    lines: list[str] = []
    with ExitStack() as stack, watched_checkpoints(one.cluster.pids()) as checkpoints:
        log = directory(stack) / "log"
        while len(lines) < CHECKPOINT_RUN_FACTOR * bench.commits:
            one.run(BUSIEST.work, BUSIEST.clients, "--log", log)
            lines += log.read_text().splitlines()

    during, outside = split_latencies(lines, checkpoints.values())
    return {
        "during_p99_ms": p99(during),
        "outside_p99_ms": p99(outside),
        "longest_ms": max(during + outside),
        "commits": len(lines),
        "commits_during": len(during),
        "checkpoints": len(checkpoints),
    }


def report_latencies(bench: Bench, results: Results) -> None:
    bench.results[f"shop: {OURS}: checkpoints"] = [results]
    cells = [duration(results[it]) for it in ("during_p99_ms", "outside_p99_ms", "longest_ms")]
    share = digits(100 * results["commits_during"] / results["commits"], " %")
    rows = [[OURS, *cells, share]]
    times = ["p99 during a checkpoint", "p99 outside", "longest commit"]
    head = [f"{BUSIEST}, with TLS", *times, "commits during a checkpoint"]
    bench.table("shop-checkpoints", head, rows)

    ratio = results["during_p99_ms"] / results["outside_p99_ms"]
    bench.target("shop: p99 during a checkpoint over outside", ratio, 2, at_most=True)
