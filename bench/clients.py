"""One client of a Python driver, in a process of its own. `bench/run.py` starts it.

Prints one line of JSON with the median time of an operation. A warm-up of a tenth of the time does
not count.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import time
from array import array
from collections.abc import Iterator
from statistics import median

from drivers import Driver, is_file, is_postgres

KEYS = 100_000
POINT = "SELECT id, name FROM point WHERE id = ?"
MANY = 10_000
"""Rows of one `executemany`."""


class Tally:
    """Times what a client does until the time is over."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.latencies = array("d")

    def keys(self) -> Iterator[int]:
        """The time between two keys is the latency of an operation."""
        key, asked = 0, time.perf_counter()
        begin = asked + self.seconds / 10
        while asked < begin + self.seconds or not self.latencies:
            key = (key + 37) % KEYS
            yield key + 1
            answered = time.perf_counter()
            if answered >= begin:
                self.latencies.append(answered - asked)
            asked = answered


def cursor_point(target: str, keys: Iterator[int]) -> None:
    """A cursor of PEP 249."""
    if is_postgres(target) or is_file(target):
        connection = Driver(target).connection
    else:
        import dqlite.dbapi

        connection = dqlite.dbapi.connect(target)

    cursor, sql = connection.cursor(), point_query(target)
    for key in keys:
        cursor.execute(sql, (key,))
        cursor.fetchall()
    connection.close()


def fetch_point(target: str, keys: Iterator[int]) -> None:
    """The shortest call of each driver."""
    with Driver(target).connection as connection:
        sql = point_query(target)
        if is_postgres(target):
            for key in keys:
                connection.execute(sql, (key,)).fetchall()
        else:
            for key in keys:
                connection.fetch(sql, key)


def asyncio_point(target: str, keys: Iterator[int]) -> None:
    async def ours() -> None:
        import dqlite.aio

        async with await dqlite.aio.connect(target, row_factory=dqlite.rows.tuple_row) as conn:
            for key in keys:
                await conn.fetch(sql, key)

    async def theirs() -> None:
        import psycopg

        async with await psycopg.AsyncConnection.connect(target, autocommit=True) as conn:
            for key in keys:
                await (await conn.execute(sql, (key,))).fetchall()

    sql = point_query(target)
    asyncio.run(theirs() if is_postgres(target) else ours())


def rows(target: str, keys: Iterator[int]) -> None:
    driver = Driver(target)
    for _ in keys:
        assert len(driver.rows("SELECT id, name FROM point")) == KEYS
    driver.close()


def many(target: str, keys: Iterator[int]) -> None:
    driver = Driver(target)
    for key in keys:
        driver.insert_many("INSERT INTO t (v) VALUES (?)", [(key + i,) for i in range(MANY)])
    driver.close()


def point_query(target: str) -> str:
    return POINT.replace("?", "%s") if is_postgres(target) else POINT


WORKS = {
    "cursor-point": cursor_point,
    "fetch-point": fetch_point,
    "asyncio-point": asyncio_point,
    "rows": rows,
    "many": many,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("work", choices=WORKS, help="the time of `many` is that of one row")
    parser.add_argument("target", help="a URL of dqlite or PostgreSQL, or the path of a file")
    parser.add_argument("--seconds", type=float, default=2.0)
    given = parser.parse_args()

    tally = Tally(given.seconds)
    WORKS[given.work](given.target, tally.keys())

    seconds = median(tally.latencies) / (MANY if given.work == "many" else 1)
    print(json.dumps({"median_ms": seconds * 1000}))


if __name__ == "__main__":
    main()
