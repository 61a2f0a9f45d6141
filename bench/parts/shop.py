"""Benchmarks of a grown shop: rates on limited links, bytes for each commit, and checkpoints."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import postgres
from clusters import directory
from kernel import disk_bytes, limited_link, received_bytes, split_latencies, watched_checkpoints
from measure import OURS, Bench, Results, Side, Sides, Taken, digits, duration, middle, p99
from postgres import POSTGRES

from parts.shop_clusters import OurShop, PostgresShop
from parts.shop_sql import ORDER, UPDATE

LOOPBACK, SLOW_LINK = "loopback", "100 Mbit/s"
LINKS_MEGABITS = {LOOPBACK: None, SLOW_LINK: 100}
MEMBERS = 3
LARGE_FACTOR = 10
POSTGRES_WARM_UP_TURNS = 3
"""After a checkpoint, PostgreSQL is slower until it has logged each changed page whole."""
CHECKPOINT_RUN_FACTOR = 3
"""The commits of a run for latencies, as a multiple of one for bytes, to meet checkpoints."""


@dataclass(frozen=True)
class Load:
    """A work, and the number of clients that repeat it."""

    work: str
    clients: int

    def __str__(self) -> str:
        return f"{self.work}, {self.clients} client{'s' if self.clients > 1 else ''}"

    def on(self, link: str) -> str:
        return str(self) if link == LOOPBACK else f"{self}, {link}"


LOADS = [Load(work, clients) for work in (UPDATE, ORDER) for clients in (1, 16)]
BUSIEST = Load(ORDER, 16)
RATE_LIMITS = {Load(UPDATE, 1): 1.3, Load(UPDATE, 16): 1.7, Load(ORDER, 1): 1.2, BUSIEST: 1.2}
"""The least rates over those of PostgreSQL, for the shop in memory."""


@dataclass(frozen=True)
class Shops:
    """The same shop on each version of this project, and on PostgreSQL if that is installed."""

    ours: dict[str, OurShop]
    postgres: PostgresShop | None

    def all(self) -> dict[str, OurShop | PostgresShop]:
        return {**self.ours, POSTGRES: self.postgres} if self.postgres else {**self.ours}


Counted = dict[tuple[str, Load], dict[str, float]]
"""The bytes for each commit, by system and load."""
OpenShops = Callable[..., AbstractContextManager[Shops]]
"""Gives the shops for one group of measurements. It takes the keywords of `new_shops`."""


def shop(bench: Bench) -> None:
    """updates and orders in a shop of 300,000 orders, beside PostgreSQL: rates and bytes"""
    bench = with_long_turns(bench)
    # The orders of all measurements together would move the data to the page file. So each group
    # gets new shops.
    rates = measure(bench, "shop", partial(new_shops, bench, bench.orders), RATE_LIMITS)

    for load, label in (
        (Load(UPDATE, 16), "updates of one row in a grown shop, from 16 clients"),
        (BUSIEST, "orders in a grown shop, from 16 clients"),
    ):
        bench.headlines[label] = digits(rates[OURS, str(load)]["per_second"], " per second")


def large_shop(bench: Bench) -> None:
    """the same with ten times the orders, which are in the page file"""
    bench = with_long_turns(bench)
    with new_shops(bench, LARGE_FACTOR * bench.orders, with_others=True) as shops:

        def same_shops(*, with_others: bool = False, **_: bool) -> AbstractContextManager[Shops]:
            alone = replace(shops, ours={OURS: shops.ours[OURS]})
            return nullcontext(shops if with_others else alone)

        limits = dict.fromkeys(LOADS, 1.0) | {BUSIEST: RATE_LIMITS[BUSIEST]}
        measure(bench, "large-shop", same_shops, limits)


def with_long_turns(bench: Bench) -> Bench:
    """The same run with the turns of the shop. Both collect their results in the same places."""
    return replace(bench, turns=bench.shop_turns, seconds=bench.shop_seconds)


@contextmanager
def new_shops(
    bench: Bench, orders: int, *, with_postgres: bool = True, with_others: bool = False
) -> Iterator[Shops]:
    with ExitStack() as stack:
        versions = bench.versions if with_others else {OURS: bench.executable}
        ours = {name: OurShop(stack, bench, path, orders) for name, path in versions.items()}
        theirs = None
        if with_postgres and postgres.is_installed(bench):
            with bench.attempt(POSTGRES):
                theirs = PostgresShop(stack, bench, orders)

        was_in_page_file = ours[OURS].has_page_file()
        place = "in the page file" if was_in_page_file else "in memory"
        print(f"{orders:,} orders: {digits(ours[OURS].loaded_bytes / 1e6, ' MB')} {place}\n")
        yield Shops(ours, theirs)

        if ours[OURS].has_page_file() and not was_in_page_file:
            text = "it has grown into the page file; lower --shop-turns, --commits or --orders"
            bench.failures.append(f"shop of {orders:,} orders: {text}")


def measure(bench: Bench, part: str, open_shops: OpenShops, limits: dict[Load, float]) -> Taken:
    """Prints the three tables of a part, and returns its rates."""
    taken: dict[Side, Results] = defaultdict(lambda: middle([]))
    for link in LINKS_MEGABITS:
        # Older versions are compared only by their rates on loopback, which halves the run.
        with bench.attempt(f"{part}: {link}"), open_shops(with_others=link == LOOPBACK) as shops:
            taken.update(measure_rates(bench, part, shops, link))
    report_rates(bench, part, taken, limits)

    with bench.attempt(f"{part}: bytes"):
        with open_shops() as shops:
            counted = measure_bytes(bench, shops)
        with bench.attempt(f"{part}: archive"), open_shops(with_postgres=False) as shops:
            for load in LOADS:
                counted[OURS, load]["archive"] = archived_bytes(bench, shops.ours[OURS], load)
        report_bytes(bench, part, counted)

    with bench.attempt(f"{part}: checkpoints"), open_shops(with_postgres=False) as shops:
        report_latencies(bench, part, checkpoint_latencies(bench, shops.ours[OURS]))
    return taken


def measure_rates(bench: Bench, part: str, shops: Shops, link: str) -> Taken:
    def turn(one: OurShop | PostgresShop, load: Load) -> Results:
        with limited_link(LINKS_MEGABITS[link]):
            results = one.run(load.work, load.clients)
        one.settle()
        return results

    for name, one in shops.all().items():
        for work in [UPDATE, ORDER] * (POSTGRES_WARM_UP_TURNS if name == POSTGRES else 1):
            one.run(work, BUSIEST.clients)
        one.settle()

    sides: Sides = {}
    for load in LOADS:
        for name, one in shops.all().items():
            sides[name, load.on(link)] = partial(turn, one, load)
    return bench.in_turns(sides, prefix=f"{part}: ")


def report_rates(bench: Bench, part: str, taken: Taken, limits: dict[Load, float]) -> None:
    rows = []
    for name in [*bench.versions, POSTGRES]:
        for link in [LOOPBACK] if name in bench.others else LINKS_MEGABITS:
            rates = [digits(taken[name, load.on(link)]["per_second"]) for load in LOADS]
            rows.append([name, link, *rates])
    bench.table(part, ["commits/s", "link", *map(str, LOADS)], rows)

    for load, limit in limits.items():
        for label in map(load.on, LINKS_MEGABITS):
            ratio = taken[OURS, label]["per_second"] / taken[POSTGRES, label]["per_second"]
            bench.target(f"{part}: {label}: throughput over {POSTGRES}", ratio, limit)


def measure_bytes(bench: Bench, shops: Shops) -> Counted:
    """Each result is the mean of one long run, because a median would hide the checkpoints."""
    # The page file still lacks the changes of the earlier measurements. PostgreSQL begins each run
    # without such pages, too.
    ours = shops.ours[OURS]
    if ours.has_page_file():
        commit_until_checkpoint(ours, LOADS[0], 0)

    counted: Counted = {}
    for load in LOADS:
        if shops.postgres:
            shops.postgres.checkpoint_all()
        counted[OURS, load] = our_bytes(ours, load, bench.commits)
        if shops.postgres:
            commits = counted[OURS, load]["commits"]
            counted[POSTGRES, load] = postgres_bytes(shops.postgres, load, commits)
    return counted


def our_bytes(one: OurShop, load: Load, least_commits: float) -> dict[str, float]:
    one.settle()
    leader, follower = one.cluster.leader(), one.follower_pid()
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
    with watched_checkpoints(one.pids()) as checkpoints:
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


def archived_bytes(bench: Bench, one: OurShop, load: Load) -> float:
    """The growth of an archive for each commit. It has a run of its own, as it shares the disk."""
    with ExitStack() as stack:
        folder = directory(stack) / "archive"
        with one.archiver(folder):
            before = folder_bytes(folder)
            turns = [one.run(load.work, load.clients) for _ in range(bench.turns)]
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


def report_bytes(bench: Bench, part: str, counted: Counted) -> None:
    rows = []
    for (name, load), results in counted.items():
        bench.results[f"{part}: {name}: bytes, {load}"] = [results]
        sizes = [digits(results.get(place, math.nan)) for place in ("follower", "disk", "archive")]
        run = [digits(results["commits"]), str(results["checkpoints"])]
        rows.append([name, str(load), *sizes, *run])
    places = ["to one follower", "to one disk", "to an archive"]
    head = ["bytes for each commit", "work", *places, "commits", "checkpoints"]
    bench.table(f"{part}-bytes", head, rows)

    for load in LOADS:
        theirs = counted.get((POSTGRES, load), {})
        for place, limit in {"follower": 1, "disk": 1.1}.items():
            ratio = counted[OURS, load][place] / theirs.get(place, math.nan)
            text = f"{part}: {load}: bytes to a {place} over {POSTGRES}"
            bench.target(text, ratio, limit, at_most=True)


def checkpoint_latencies(bench: Bench, one: OurShop) -> Results:
    """The p99 of orders while any node writes a checkpoint, and while none does."""
    lines: list[str] = []
    with ExitStack() as stack, watched_checkpoints(one.pids()) as checkpoints:
        log = directory(stack) / "log"
        while len(lines) < CHECKPOINT_RUN_FACTOR * bench.commits:
            one.run(BUSIEST.work, BUSIEST.clients, log)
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


def report_latencies(bench: Bench, part: str, results: Results) -> None:
    bench.results[f"{part}: {OURS}: checkpoints"] = [results]
    cells = [duration(results[it]) for it in ("during_p99_ms", "outside_p99_ms", "longest_ms")]
    share = digits(100 * results["commits_during"] / results["commits"], " %")
    rows = [[OURS, *cells, share]]
    times = ["p99 during a checkpoint", "p99 outside", "longest commit"]
    bench.table(f"{part}-checkpoints", [str(BUSIEST), *times, "commits during a checkpoint"], rows)

    ratio = results["during_p99_ms"] / results["outside_p99_ms"]
    bench.target(f"{part}: p99 during a checkpoint over outside", ratio, 2, at_most=True)
