"""Benchmarks of a grown shop: the rates of updates and orders."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import postgres
from measure import OURS, POSTGRES, READ_COMMITTED, Bench, Results, Sides, Taken, digits

from parts.shop_clusters import OurShop, PostgresShop
from parts.shop_sql import ORDER, UPDATE

MAX_TURNS, MAX_SECONDS = 3, 2.0
"""More orders would move the smaller shop from memory to the page file."""
LARGE_FACTOR = 10
LARGE_SECONDS_FACTOR = 2
"""Longer turns meet the checkpoints of the page file."""
POSTGRES_WARM_UP_TURNS = 3
"""After a checkpoint, PostgreSQL is slower until it has logged each changed page whole."""


@dataclass(frozen=True)
class Load:
    """A work, and the number of clients that repeat it."""

    work: str
    clients: int

    def __str__(self) -> str:
        return f"{self.work}, {self.clients} client{'s' if self.clients > 1 else ''}"


LOADS = [Load(work, clients) for work in (UPDATE, ORDER) for clients in (1, 16)]
BUSIEST = Load(ORDER, 16)
RATE_LIMITS = {Load(UPDATE, 1): 1.3, Load(UPDATE, 16): 1.7, Load(ORDER, 1): 1.2, BUSIEST: 1.2}
"""The least rates over those of PostgreSQL, for the shop in memory."""
HEADLINES = {
    Load(UPDATE, 16): "updates of one row in a grown shop, from 16 clients",
    BUSIEST: "orders in a grown shop, from 16 clients",
}


def shop(bench: Bench) -> None:
    """updates and orders in a shop of 300,000 orders, beside PostgreSQL"""
    shorter = replace(bench, seconds=min(bench.seconds, MAX_SECONDS))
    taken = measure(shorter, "shop", bench.orders, RATE_LIMITS)

    for load, label in HEADLINES.items():
        bench.headlines[label] = digits(taken[OURS, str(load)]["per_second"], " per second")


def large_shop(bench: Bench) -> None:
    """the same with ten times the orders, which are in the page file"""
    longer = replace(bench, seconds=LARGE_SECONDS_FACTOR * bench.seconds)
    measure(longer, "large-shop", LARGE_FACTOR * bench.orders, dict.fromkeys(LOADS, 1.0))


def measure(bench: Bench, part: str, orders: int, limits: dict[Load, float]) -> Taken:
    with ExitStack() as stack:
        ours = {
            name: stack.enter_context(new_shop(bench, executable, orders))
            for name, executable in bench.versions.items()
        }
        shops: dict[str, OurShop | PostgresShop] = {**ours}
        if theirs := new_postgres_shop(stack, bench, orders):
            shops[POSTGRES] = theirs

        for name, one in shops.items():
            for work in [UPDATE, ORDER] * (POSTGRES_WARM_UP_TURNS if name == POSTGRES else 1):
                turn(one, Load(work, BUSIEST.clients))

        sides: Sides = {}
        for load in LOADS:
            sides |= {(name, str(load)): partial(turn, one, load) for name, one in shops.items()}
            if load.work == ORDER:
                sides[READ_COMMITTED, str(load)] = partial(
                    turn, ours[OURS], load, has_row_locks=True
                )
        taken = bench.in_turns(sides, MAX_TURNS, prefix=f"{part}: ")

    bench.grid(part, f"{orders:,} orders", taken, "per_second")
    for load, limit in limits.items():
        bench.faster(taken, (OURS, str(load)), POSTGRES, limit, f"{part}: ")
        if load.work == ORDER:
            bench.faster(taken, (READ_COMMITTED, str(load)), POSTGRES, 1, f"{part}: ")
    return taken


def turn(one: OurShop | PostgresShop, load: Load, **options: bool) -> Results:
    results = one.run(load.work, load.clients, **options)
    one.settle()
    return results


@contextmanager
def new_shop(bench: Bench, executable: Path, orders: int) -> Iterator[OurShop]:
    """A shop that begins in memory must stay there."""
    with ExitStack() as stack:
        one = OurShop(stack, bench, executable, orders)
        was_in_page_file = one.has_page_file()
        place = "in the page file" if was_in_page_file else "in memory"
        print(f"{orders:,} orders: {digits(one.loaded_bytes / 1e6, ' MB')} {place}\n")
        yield one

        if one.has_page_file() and not was_in_page_file:
            text = "it has grown into the page file; lower --seconds, --commits or --orders"
            bench.failures.append(f"shop of {orders:,} orders: {text}")


def new_postgres_shop(stack: ExitStack, bench: Bench, orders: int) -> PostgresShop | None:
    if postgres.is_installed(bench):
        with bench.attempt(POSTGRES):
            return PostgresShop(stack, bench, orders)
    return None
