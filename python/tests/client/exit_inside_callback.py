"""A program that exits while its daemon thread is in Python code that dqlite has called.

The arguments are a URL, and the name of one of the `PLACES`.
"""

from __future__ import annotations

import asyncio
import contextlib
import datetime as dt
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import dqlite
import dqlite.aio
import dqlite.dbapi

PLACES: dict[str, Callable[[Any], object]] = {}
INSERT = "INSERT INTO t VALUES (?)"
inside = threading.Event()


def place(function: Callable[[Any], object]) -> None:
    PLACES[function.__name__] = function


def linger(*_: object) -> int:
    """Let the program exit, and take the GIL again and again meanwhile."""
    inside.set()
    for _attempt in range(200):
        time.sleep(0.001)
    return 0


def rows() -> Iterator[tuple[int]]:
    # The first rows are read before the statement begins.
    yield from [(1,), (2,)]
    while True:
        yield (linger(),)


class Slow:
    step = finalize = __eq__ = __hash__ = linger


class SlowToFree:
    __call__ = int
    __del__ = linger


class SlowZone(dt.tzinfo):
    def utcoffset(self, _: object) -> dt.timedelta:
        return dt.timedelta(linger())


@place
def function(conn: Any) -> None:
    conn.create_function("f", 0, linger)
    conn.execute("SELECT f()")


@place
def aggregate(conn: Any) -> None:
    conn.create_aggregate("f", 1, Slow)
    conn.execute("SELECT f(1)")


@place
def collation(conn: Any) -> None:
    conn.create_collation("slow", linger)
    conn.execute("SELECT 'a' < 'b' COLLATE slow")


@place
def authorizer(conn: Any) -> None:
    conn.set_authorizer(linger)
    conn.execute("SELECT 1")


@place
def parameter(conn: Any) -> None:
    conn.execute("SELECT ?", dt.datetime(2020, 1, 1, tzinfo=SlowZone()))


@place
def executemany(conn: Any) -> None:
    conn.executemany(INSERT, rows())


@place
def bulk_load(conn: Any) -> None:
    conn.bulk_load("t", rows())


@place
def arrow_reader(conn: Any) -> None:
    import pyarrow as pa  # noqa: PLC0415 - only this place needs it, and it loads slowly

    batches = (pa.record_batch({"a": row}) for row in rows())
    conn.bulk_load("t", pa.RecordBatchReader.from_batches(pa.schema({"a": pa.int64()}), batches))


@place
def adapter(_: Any) -> None:
    dqlite.dbapi.register_adapter(Slow, linger)
    dqlite.dbapi.connect(sys.argv[1]).executemany(INSERT, [(Slow(),)] * 2)


@place
def converter(_: Any) -> None:
    dqlite.dbapi.register_converter("slow", linger)
    conn = dqlite.dbapi.connect(sys.argv[1], detect_types=dqlite.dbapi.PARSE_COLNAMES)
    conn.execute('SELECT 1 AS "a [slow]"').fetchall()


@place
def row_factory(_: Any) -> None:
    conn = dqlite.dbapi.connect(sys.argv[1])
    conn.row_factory = linger
    conn.execute("SELECT 1").fetchall()


@place
def comparison_of_a_row(conn: Any) -> bool:
    return bool(conn.fetchrow("SELECT 1") == (Slow(),))


@place
def finalizer_in_a_row(conn: Any) -> None:
    dqlite.Record(conn.execute("SELECT 1"), [SlowToFree()])


@place
def finalizer_of_a_function(_: Any) -> None:
    with dqlite.connect(sys.argv[1]) as conn:
        conn.create_function("f", 0, SlowToFree())
        conn.execute("SELECT f()")


@place
def finalizer_of_a_generator(conn: Any) -> None:
    def with_a_bad_row() -> Iterator[tuple[object]]:
        try:
            yield from [(1,), (object(),), (3,)]
        finally:
            linger()

    with contextlib.suppress(dqlite.Error):
        conn.bulk_load("t", with_a_bad_row())


@place
def task_after_a_query(_: Any) -> None:
    async def work() -> None:
        conn = await dqlite.aio.connect(sys.argv[1])
        while True:
            await conn.fetchval("SELECT 1")
            await conn.fetchval("SELECT 1")
            linger()

    asyncio.run(work())


@place
def function_in_an_event_loop(_: Any) -> None:
    async def work() -> None:
        conn = await dqlite.aio.connect(sys.argv[1])
        conn.create_function("f", 0, linger)
        while True:
            await conn.fetchval("SELECT f()")

    asyncio.run(work())


def repeat() -> None:
    conn = dqlite.connect(sys.argv[1])
    conn.execute("CREATE TABLE IF NOT EXISTS t (a)")
    while True:
        PLACES[sys.argv[2]](conn)


if __name__ == "__main__":
    threading.Thread(target=repeat, daemon=True).start()
    assert inside.wait(30)
