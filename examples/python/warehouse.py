"""A job queue, a lease, a change feed and a live query in three processes.

Each process embeds a node. All of them ship orders from a queue. The one with the lease follows the
change feed, and keeps a total of what was shipped. The parent places orders, watches that total,
and kills the holder of the lease halfway. The exit status is 0 if everything has happened once.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import signal
import sys
import tempfile
from collections.abc import Awaitable, Callable
from multiprocessing.synchronize import Barrier
from pathlib import Path

import dqlite
from dqlite.testing import free_addresses

ORDERS = 40
TTL_S = 2
TIMEOUT_S = 60
SCHEMA = """
CREATE TABLE orders (id INTEGER PRIMARY KEY, price INTEGER);
CREATE TABLE shipments (order_id INTEGER, price INTEGER, shipped_by INTEGER);
CREATE TABLE report (total INTEGER, cursor TEXT, written_by INTEGER);
"""


async def ship(pool: dqlite.Pool, number: int) -> None:
    """Run jobs. A shipment commits together with the completion of its job."""
    queue = pool.queue("ship", ttl=TTL_S, backoff=0.1)
    while job := await queue.get():
        async with job.transaction() as conn:
            await conn.execute(
                "INSERT INTO shipments SELECT id, price, ? FROM orders WHERE id = ?",
                number,
                job.payload,
            )


async def report(pool: dqlite.Pool, number: int) -> None:
    """Add up the shipments, in one process at a time. The cursor commits with the total."""
    async with pool.lease("report", ttl=TTL_S) as lease:
        async with lease.transaction() as conn:
            cursor = await conn.fetchval("SELECT cursor FROM report")
        async for transaction in pool.changes(after=cursor, follow=True):
            shipped = sum(change.new["price"] for change in transaction.changes if change.new)
            async with lease.transaction() as conn:
                await conn.execute(
                    "UPDATE report SET total = total + ?, cursor = ?, written_by = ?",
                    shipped,
                    transaction.cursor,
                    number,
                )


async def work(addresses: list[str], number: int) -> None:
    """Do both until the process ends."""

    async def repeat(step: Callable[[dqlite.Pool, int], Awaitable[None]]) -> None:
        while True:
            try:
                await step(pool, number)
            except dqlite.OperationalError as error:  # a failover; all state is in the database
                print(f"process {number} tries again: {error}")
                await asyncio.sleep(0.1)

    async with dqlite.create_pool(addresses, database="shop") as pool:
        await asyncio.gather(repeat(ship), repeat(report))


def serve(directory: Path, addresses: list[str], number: int, ready: Barrier) -> None:
    """Be one of the three processes."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with dqlite.Node(addresses[number], directory / str(number), cluster=addresses) as node:
        node.wait_ready(TIMEOUT_S, survives=1)
        ready.wait(TIMEOUT_S)
        asyncio.run(work(addresses, number))


def place(conn: dqlite.Connection, price: int) -> None:
    """Store an order together with its job."""
    order = conn.execute("INSERT INTO orders (price) VALUES (?)", [price]).lastrowid
    conn.queue("ship").put(order)


def sell(conn: dqlite.Connection, prices: range) -> int:
    """Place orders, and wait until the report has them; return who has written it."""
    for price in prices:
        conn.run_transaction(place, price, token=f"order {price}", if_applied=None)
    with conn.watch("SELECT total, written_by FROM report") as watch:
        while rows := watch.next(TIMEOUT_S):
            if rows[0]["total"] == sum(range(prices.stop)):
                print(f"the total is {rows[0]['total']}, says process {rows[0]['written_by']}")
                return rows[0]["written_by"]
    sys.exit("the report has not reached the total of the orders")


def set_up(conn: dqlite.Connection) -> None:
    """Create the tables, and start the report at the present end of the feed."""
    conn.executescript(SCHEMA)
    conn.track_changes("shipments")
    conn.execute("INSERT INTO report VALUES (0, ?, NULL)", [conn.change_cursor()])


def main() -> int:
    """Run the three processes through the death of one."""
    addresses, context = free_addresses(3), multiprocessing.get_context("spawn")
    ready = context.Barrier(4)
    with tempfile.TemporaryDirectory() as directory:
        processes = [
            context.Process(target=serve, args=(Path(directory), addresses, number, ready))
            for number in range(3)
        ]
        try:
            for process in processes:
                process.start()
            with dqlite.connect(addresses, database="shop", connect_timeout=TIMEOUT_S) as conn:
                set_up(conn)
                ready.wait(TIMEOUT_S)
                holder = sell(conn, range(ORDERS // 2))
                print(f"killing process {holder}")
                processes[holder].kill()
                sell(conn, range(ORDERS // 2, ORDERS))
                shipped = conn.fetch("SELECT order_id FROM shipments")
        finally:
            for process in processes:
                process.terminate()
                process.join()
    print(f"{ORDERS} orders, {len(shipped)} shipments")
    return 0 if len(shipped) == len(set(shipped)) == ORDERS else 1


if __name__ == "__main__":
    sys.exit(main())
