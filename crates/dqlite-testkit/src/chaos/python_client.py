#!/usr/bin/env python3
"""Adds items in one of several ways, and writes the outcome of each to standard output.

The first line says that it begins. It ends with its standard input.

Arguments: kind of client, database, first item, seconds between two items, addresses.
"""

import asyncio
import itertools
import sys
import threading
import time
from collections.abc import Callable, Sequence

import django
import sqlalchemy as sa
from django.conf import settings
from django.db import close_old_connections, connection, connections

import dqlite
import dqlite.sqlalchemy

PAUSE = float(sys.argv[4])

Add = Callable[[int], object]


def connect(addresses: Sequence[str], database: str) -> Add:
    """Keep one synchronous connection."""
    conn = dqlite.connect(addresses, database=database)
    return lambda item: conn.execute("INSERT INTO items VALUES (?)", [item])


def connect_sqlalchemy(addresses: Sequence[str], database: str) -> Add:
    """Use an engine of SQLAlchemy."""
    url = dqlite.sqlalchemy.url(f"dqlite://{','.join(addresses)}/{database}")
    engine = sa.create_engine(url, pool_pre_ping=True)

    def add(item: int) -> None:
        with engine.begin() as conn:
            conn.execute(sa.text("INSERT INTO items VALUES (:item)"), {"item": item})

    return add


def connect_django(addresses: Sequence[str], database: str) -> Add:
    """Use a persistent connection of Django."""
    options = {
        "ENGINE": "dqlite.django",
        "NAME": database,
        "HOST": ",".join(addresses),
        "CONN_MAX_AGE": None,
        "CONN_HEALTH_CHECKS": True,
    }
    settings.configure(DATABASES={"default": options})
    django.setup()
    connections.all()  # imports the backend

    def add(item: int) -> None:
        close_old_connections()  # as at the beginning of each request
        with connection.cursor() as cursor:
            cursor.execute("INSERT INTO items VALUES (%s)", [item])

    return add


CONNECT = {"sync": connect, "sqlalchemy": connect_sqlalchemy, "django": connect_django}


def failure(error: Exception) -> str:
    """Describe an error of dqlite, which SQLAlchemy and Django wrap in their own."""
    causes = (error, getattr(error, "orig", None), error.__cause__)
    cause = next((cause for cause in causes if isinstance(cause, dqlite.Error)), None)
    if cause is None:
        raise error
    effect = "unknown" if cause.outcome == "unknown" else "none"
    return f"{effect} {type(cause).__name__} {str(cause).splitlines()[0]}"


def report(item: int, result: str) -> None:
    """Write the outcome of an item."""
    sys.stdout.write(f"{item} {result}\n")
    sys.stdout.flush()


def add_items(add: Add, items: "itertools.count[int]", over: threading.Event) -> None:
    """Add items until `over` is set."""
    while not over.is_set():
        item = next(items)
        try:
            add(item)
            report(item, "applied")
        except Exception as error:  # noqa: BLE001 - others are raised again
            report(item, failure(error))
        time.sleep(PAUSE)


async def add_items_to_pool(
    pool: dqlite.Pool, items: "itertools.count[int]", over: threading.Event
) -> None:
    """Add items until `over` is set."""
    while not over.is_set():
        item = next(items)
        try:
            await pool.execute("INSERT INTO items VALUES (?)", [item])
            report(item, "applied")
        except dqlite.Error as error:
            report(item, failure(error))
        await asyncio.sleep(PAUSE)


async def use_pool(
    addresses: Sequence[str], database: str, items: "itertools.count[int]", over: threading.Event
) -> None:
    """Run two tasks on one pool."""
    async with dqlite.create_pool(addresses, database=database) as pool:
        await asyncio.gather(*(add_items_to_pool(pool, items, over) for _ in range(2)))


def main() -> None:
    """Add items until standard input ends."""
    kind, database, first, _pause, *addresses = sys.argv[1:]
    items, over = itertools.count(int(first)), threading.Event()

    def wait() -> None:
        sys.stdin.read()
        over.set()

    add = None if kind == "asyncio" else CONNECT[kind](addresses, database)
    threading.Thread(target=wait).start()
    sys.stdout.write("ready\n")
    sys.stdout.flush()
    if add is None:
        asyncio.run(use_pool(addresses, database, items, over))
    else:
        add_items(add, items, over)


main()
