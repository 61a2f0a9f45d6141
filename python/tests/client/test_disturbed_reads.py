"""A cursor never ends normally before it has given all rows, whatever disturbs its reader."""

from __future__ import annotations

import asyncio
import contextlib
import sys

import pytest

import dqlite
import dqlite.aio
import dqlite.aio.dbapi
import dqlite.dbapi

ROWS = 3000
NUMBERS = "with recursive n(i) as (select 1 union all select i + 1 from n limit {}) "
LARGE = NUMBERS.format(ROWS) + "select i, zeroblob(1000) b from n"
ENDLESS = NUMBERS.format(-1) + "select i, zeroblob(1000) b from n"
OVERFLOW = NUMBERS.format(ROWS) + (
    f"select abs(iif(i = {ROWS}, -9223372036854775807 - 1, i)), zeroblob(1000) from n"
)
ALL = list(range(1, ROWS + 1))

READS = {
    "next": lambda cursor: [row] if (row := next(cursor, None)) else [],
    "fetchone": lambda cursor: [row] if (row := cursor.fetchone()) else [],
    "fetchmany": lambda cursor: cursor.fetchmany(2000),
    "fetchall": lambda cursor: cursor.fetchall(),
}
ARROW_READS = {
    "arrow": lambda cursor: cursor.fetch_arrow(),
    "arrow_stream": lambda cursor: cursor.fetch_arrow_stream().schema,
}


@contextlib.contextmanager
def at_wait_for_rows(work):
    """Run `work` once when a reader is about to wait for more rows, as a signal handler would."""

    def profile(_frame, event, function):
        if event == "c_call" and function.__name__ == "wait_more":
            sys.setprofile(None)
            work()

    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(None)


def press_ctrl_c():
    raise KeyboardInterrupt


def read_despite(error, cursor, read):
    """Return the first column of all rows, and the number of caught errors."""
    numbers, caught = [], 0
    while caught < 5:
        try:
            rows = READS[read](cursor)
        except error:
            caught += 1
            continue
        if not rows:
            break
        numbers += [row[0] for row in rows]
    return numbers, caught


@pytest.mark.parametrize("connect", [dqlite.connect, dqlite.dbapi.connect])
@pytest.mark.parametrize("factory", [None, lambda _cursor, row: list(row)])
@pytest.mark.parametrize("read", READS)
def test_read_goes_on_after_the_exception_of_a_handler(url, connect, factory, read):
    with contextlib.closing(connect(url)) as conn:
        cursor = conn.cursor().with_row_factory(factory).execute(LARGE)
        with at_wait_for_rows(press_ctrl_c):
            assert read_despite(KeyboardInterrupt, cursor, read) == (ALL, 1)


@pytest.mark.parametrize("read", READS | ARROW_READS)
def test_handler_takes_no_rows_from_a_waiting_fetch(conn, read):
    cursor, seen = conn.execute(LARGE), []

    def handler():
        with pytest.raises(dqlite.InterfaceError, match="another fetch") as caught:
            (READS | ARROW_READS)[read](cursor)
        seen.append(caught)

    with at_wait_for_rows(handler):
        assert [row[0] for row in cursor.fetchall()] == ALL
    assert seen


@pytest.mark.parametrize("second", READS | ARROW_READS)
@pytest.mark.parametrize("first", ["fetchall", "arrow"])
def test_lost_session_fails_each_later_read(conn, first, second):
    reads, cursor = READS | ARROW_READS, conn.execute(ENDLESS)
    conn.close()
    with pytest.raises(dqlite.Error):
        reads[first](cursor)

    with pytest.raises(dqlite.Error):
        while reads[second](cursor) and second in READS:
            pass


def test_arrow_stream_repeats_its_error(conn):
    stream = conn.execute(OVERFLOW).fetch_arrow_stream()
    for _ in range(2):
        with pytest.raises(dqlite.OperationalError, match="overflow"):
            _ = stream.schema


def test_arrow_lacks_no_rows_after_an_interrupted_fetch(conn):
    cursor = conn.execute(LARGE)
    with at_wait_for_rows(press_ctrl_c), pytest.raises(KeyboardInterrupt):
        cursor.fetchall()

    with pytest.raises(dqlite.InterfaceError, match="use fetchall"):
        cursor.fetch_arrow()
    assert len(cursor.fetchall()) == ROWS


@pytest.mark.parametrize("read", READS)
def test_sql_error_is_raised_once_as_in_sqlite3(conn, read):
    numbers, caught = read_despite(dqlite.OperationalError, conn.execute(OVERFLOW), read)
    assert caught == 1
    assert numbers == ALL[: len(numbers)]
    assert read != "fetchall" or not numbers


@pytest.mark.parametrize("read", READS)
def test_failing_row_factory_does_not_end_the_rows(conn, read):
    failures = [ValueError()]

    def factory(_cursor, row):
        if row[0] == 2 and failures:
            raise failures.pop()
        return row

    cursor = conn.cursor().with_row_factory(factory).execute(LARGE)
    expected = ALL if read in {"fetchmany", "fetchall"} else [1, *ALL[2:]]
    assert read_despite(ValueError, cursor, read) == (expected, 1)


async def test_failing_row_factory_does_not_end_the_rows_of_aio_dbapi(url):
    async with dqlite.aio.dbapi.connect(url) as conn:
        conn.row_factory = lambda _cursor, row: 6 // row[0]
        cursor = await conn.execute("values (0), (2), (3)")
        with pytest.raises(ZeroDivisionError):
            await cursor.fetchone()
        assert await cursor.fetchall() == [3, 2]


@pytest.mark.parametrize("turns", range(1, 5))
@pytest.mark.parametrize("size", [None, sys.maxsize])
async def test_fetch_fails_whenever_another_task_closes_its_cursor(url, size, turns):
    async with dqlite.aio.connect(url) as conn:
        cursor = await conn.execute(ENDLESS)
        fetch = asyncio.ensure_future(cursor.fetchmany(size) if size else cursor.fetchall())
        for _ in range(turns):
            await asyncio.sleep(0.002)

        await cursor.close()
        with pytest.raises(dqlite.InterfaceError):
            await fetch


@pytest.mark.parametrize("size", [None, ROWS])
async def test_cancelled_fetch_consumes_no_rows(url, size):
    async with dqlite.aio.connect(url) as conn:
        cursor = await conn.execute(LARGE)
        fetch = asyncio.ensure_future(cursor.fetchmany(size) if size else cursor.fetchall())
        await asyncio.sleep(0)
        fetch.cancel()
        await asyncio.wait([fetch])

        assert fetch.cancelled()
        assert [row[0] async for row in cursor] == ALL


async def test_cancelled_deferred_statement_does_not_look_empty(url):
    async with dqlite.aio.connect(url) as conn:
        cursor = conn.cursor(LARGE)
        fetch = asyncio.ensure_future(cursor.fetchone())
        await asyncio.sleep(0)
        fetch.cancel()
        await asyncio.wait([fetch])

        with pytest.raises(dqlite.InterfaceError, match="cancelled"):
            await cursor.fetchall()


async def test_loop_without_await_does_not_end_early(url):
    async with dqlite.aio.connect(url) as conn:
        with pytest.raises(dqlite.InterfaceError, match="async for"):
            list(await conn.execute(LARGE))


@pytest.mark.parametrize("count", [3, ROWS])
def test_cursor_of_a_pool_is_loaded_whole(url, conn, count):
    conn.execute("create table t(b, i)")
    with dqlite.ConnectionPool(url) as pool:
        cursor = pool.execute(f"{LARGE} limit {count}")
        cursor.fetchone()
        assert conn.bulk_load("t", cursor) == count - 1
    assert [row[0] for row in conn.fetch("select i from t")] == ALL[1:count]


async def test_cursor_of_a_pool_gives_all_rows_as_arrow_or_fails(url):
    with dqlite.ConnectionPool(url) as pool:
        assert pool.execute("values (1), (2)").fetch_arrow().num_rows == 2
        with pytest.raises(dqlite.NotSupportedError, match="acquire"):
            pool.execute(LARGE).fetch_arrow()

    async with dqlite.create_pool(url) as tasks_pool:
        cursor = await tasks_pool.execute("values (1), (2)")
        with pytest.raises(dqlite.NotSupportedError, match="acquire"):
            await cursor.fetch_arrow()
        assert len(await cursor.fetchall()) == 2
