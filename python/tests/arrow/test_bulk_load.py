"""Bulk loads: sources, results, and the state after an error."""

from __future__ import annotations

import asyncio
import datetime as dt
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import dqlite
from dqlite import aio, bulk, dbapi


def count(conn: dqlite.Connection) -> int:
    return conn.fetchval("SELECT count(*) FROM k")


def wide(rows: int, bytes_each: int) -> Iterator[tuple[int, bytes]]:
    return ((number, bytes(bytes_each)) for number in range(rows))


@pytest.fixture
def table(conn: dqlite.Connection) -> dqlite.Connection:
    conn.execute("CREATE TABLE k (a INTEGER UNIQUE, b)")
    return conn


@pytest.mark.parametrize("rows", [0, 1, 511, 512, 513, 5000, 100_000])
def test_rows_keep_their_order(table: dqlite.Connection, rows: int) -> None:
    seen: list[int] = []
    source = ((number, f"row {number}") for number in range(rows))
    assert table.bulk_load("k", source, progress=seen.append) == rows
    assert count(table) == rows
    assert seen == sorted(seen)
    assert seen[-1:] == [rows][: rows > 0]
    if rows:
        last = table.fetchrow("SELECT a, b FROM k ORDER BY rowid DESC LIMIT 1")
        assert last == (rows - 1, f"row {rows - 1}")
    assert table.in_transaction is False


def test_column_names(table: dqlite.Connection) -> None:
    table.bulk_load("k", [("x", 1)], columns=["b", "a"])
    table.bulk_load("k", [{"b": "y", "a": 2}, {"a": 3, "b": "z", "more": 0}])
    table.bulk_load("k", table.fetch("SELECT a + 10, b FROM k ORDER BY a"))
    rows = [tuple(row) for row in table.fetch("SELECT a, b FROM k ORDER BY a")]
    assert rows == [(1, "x"), (2, "y"), (3, "z"), (11, "x"), (12, "y"), (13, "z")]


def test_names_are_quoted(conn: dqlite.Connection) -> None:
    conn.execute('CREATE TABLE "a""b; --" ("x y" INTEGER)')
    assert conn.bulk_load('a"b; --', [{"x y": 1}]) == 1
    with pytest.raises(dqlite.OperationalError, match="no such table"):
        conn.bulk_load("k (a) VALUES (1); DROP TABLE x; --", [(1,)])


ARROW = pa.table(
    {
        "i8": pa.array([1, None, -128], pa.int8()),
        "u64": pa.array([0, None, 2**63 - 1], pa.uint64()),
        "f": pa.array([0.5, None, -0.25], pa.float32()),
        "t": pa.array([True, None, False]),
        "s": pa.array(["a", None, "ü"]),
        "ls": pa.array(["a", None, ""], pa.large_string()),
        "sv": pa.array(["a", None, "x" * 50], pa.string_view()),
        "b": pa.array([b"\0", None, b""]),
        "bv": pa.array([b"\0", None, b"x" * 50], pa.binary_view()),
        "fb": pa.array([b"ab", None, b"cd"], pa.binary(2)),
        "d": pa.array([dt.date(2026, 1, 2), None, dt.date(1, 1, 1)]),
        "ts": pa.array([dt.datetime(2026, 1, 2, 3, 4, 5, 60), None, dt.datetime(1969, 12, 31)]),
        "tz": pa.array([0, None, -1_500], pa.timestamp("ms", "Europe/Berlin")),
        "ns": pa.array([1, None, 1_000], pa.timestamp("ns")),
        "tm": pa.array([dt.time(1, 2, 3), None, dt.time(23, 59, 59, 5)]),
        "dic": pa.array(["a", None, "a"]).dictionary_encode(),
        "n": pa.nulls(3),
    }
)
STORED = [
    list(row)
    for row in zip(
        (1, None, -128),
        (0, None, 2**63 - 1),
        (0.5, None, -0.25),
        (1, None, 0),
        ("a", None, "ü"),
        ("a", None, ""),
        ("a", None, "x" * 50),
        (b"\0", None, b""),
        (b"\0", None, b"x" * 50),
        (b"ab", None, b"cd"),
        ("2026-01-02", None, "0001-01-01"),
        ("2026-01-02 03:04:05.000060", None, "1969-12-31 00:00:00"),
        ("1970-01-01 00:00:00+00:00", None, "1969-12-31 23:59:58.500000+00:00"),
        ("1970-01-01 00:00:00.000000001", None, "1970-01-01 00:00:00.000001"),
        ("01:02:03", None, "23:59:59.000005"),
        ("a", None, "a"),
        (None, None, None),
        strict=True,
    )
]


def test_arrow_types_are_stored_like_python_values(conn: dqlite.Connection) -> None:
    conn.execute(f"CREATE TABLE k ({', '.join(ARROW.column_names)})")
    assert conn.bulk_load("k", ARROW) == 3
    assert [list(row) for row in conn.fetch("SELECT * FROM k")] == STORED
    conn.execute("DELETE FROM k")
    assert conn.bulk_load("k", ARROW.slice(1).to_reader(max_chunksize=1)) == 2
    assert [list(row) for row in conn.fetch("SELECT * FROM k")] == STORED[1:]


def test_data_frames_as_source(table: dqlite.Connection) -> None:
    frame = pl.DataFrame({"b": ["x", None], "a": [1, 2]})
    assert table.bulk_load("k", frame) == 2
    assert table.bulk_load("k", pd.DataFrame({"a": [3, 4], "b": [0.5, None]})) == 2
    copied = table.execute("SELECT a + 10 AS a, b FROM k WHERE a < 3")
    assert table.bulk_load("k", copied.fetch_arrow()) == 2
    assert table.bulk_load("k", frame.clear()) == 0
    rows = [tuple(row) for row in table.fetch("SELECT a, b FROM k ORDER BY a")]
    assert rows == [(1, "x"), (2, None), (3, 0.5), (4, None), (11, "x"), (12, None)]


def test_arrow_stream_as_source(table: dqlite.Connection, url: str) -> None:
    table.bulk_load("k", ((number, None) for number in range(50_000)))
    table.execute("CREATE TABLE copy (a, b)")
    with dqlite.connect(url) as reader:
        stream = reader.execute("SELECT * FROM k").fetch_arrow_stream(batch_rows=1000)
        assert table.bulk_load("copy", stream) == 50_000
    assert table.fetchval("SELECT sum(a) FROM copy") == sum(range(50_000))


@pytest.mark.parametrize(
    ("source", "error", "words"),
    [
        ([(1, 2), (3,)], dqlite.ProgrammingError, "row 1: 1 values, the first row has 2"),
        ([{"a": 1}, {"b": 2}], dqlite.ProgrammingError, "row 1: there is no value for"),
        ([(1, 2), "ab"], dqlite.ProgrammingError, "row 1: a row is a sequence .* not str"),
        ([(1, 2), (3, object())], dqlite.ProgrammingError, "row 1, column 1: type 'object'"),
        ([(1, 2), (2**63, 2)], dqlite.DataError, "row 1, column 0: an integer beyond 64"),
        (7, dqlite.ProgrammingError, "an iterable or .* __arrow_c_stream__"),
        (pa.table({"a": [[1]]}), dqlite.ProgrammingError, 'column "a": SQLite has nothing like'),
        (pa.table({"a": pa.array([2**63], pa.uint64())}), dqlite.DataError, "beyond what SQLite"),
    ],
)
def test_unsupported_value_is_named(
    table: dqlite.Connection, source: Any, error: type[dqlite.Error], words: str
) -> None:
    with pytest.raises(error, match=words):
        table.bulk_load("k", source)
    assert count(table) == 0
    assert table.in_transaction is False


def test_wrong_columns_send_nothing(table: dqlite.Connection) -> None:
    with pytest.raises(dqlite.ProgrammingError, match="1 columns for rows of 2 values"):
        table.bulk_load("k", [(1, 2)], columns=["a"])
    with pytest.raises(dqlite.OperationalError, match="no column named c") as caught:
        table.bulk_load("k", [(1, 2)], columns=["a", "c"])
    assert caught.value.rows_loaded == 0


def test_error_has_rows_loaded(table: dqlite.Connection) -> None:
    rows = [(number, bytes(4000)) for number in range(5000)]
    rows[4900] = (7, b"")
    with pytest.raises(
        dqlite.IntegrityError, match=r"UNIQUE .* \(\d+ rows are surely in\)"
    ) as caught:
        table.bulk_load("k", rows, atomic=False)
    error = caught.value
    assert error.rows_loaded == count(table)
    assert 2000 < error.rows_loaded < 4900
    assert 4900 - 512 < error.index <= 4900
    with pytest.raises(dqlite.IntegrityError) as caught:
        table.bulk_load("k", rows[error.rows_loaded :])
    assert caught.value.rows_loaded == 0
    assert count(table) == error.rows_loaded


def with_late_duplicate() -> list[tuple[int, bytes]]:
    return [*wide(3000, 4000), (7, b"")]


@pytest.mark.parametrize("as_frame", [False, True])
def test_failed_load_leaves_no_row(table: dqlite.Connection, as_frame: bool) -> None:
    rows = with_late_duplicate()
    source = pl.DataFrame(rows, schema=["a", "b"], orient="row") if as_frame else rows
    with pytest.raises(dqlite.IntegrityError) as caught:
        table.bulk_load("k", source)
    assert (caught.value.rows_loaded, count(table)) == (0, 0)


async def test_failed_load_of_a_task_leaves_no_row(url: str, table: dqlite.Connection) -> None:
    async with await aio.connect(url) as conn:
        with pytest.raises(dqlite.IntegrityError):
            await conn.bulk_load("k", with_late_duplicate())
    assert count(table) == 0


@pytest.mark.parametrize("has_begun", [False, True])
def test_commit_after_a_failed_load_keeps_none_of_its_rows(
    url: str, table: dqlite.Connection, has_begun: bool
) -> None:
    door = dbapi.connect(url)
    if has_begun:
        door.execute("INSERT INTO k VALUES (-1, 0)")
    with pytest.raises(dqlite.IntegrityError):
        door.bulk_load("k", with_late_duplicate())
    door.commit()
    door.close()
    assert count(table) == has_begun


def test_load_inside_transaction(table: dqlite.Connection) -> None:
    with pytest.raises(ZeroDivisionError), table.transaction():
        assert table.bulk_load("k", wide(3000, 4000)) == 3000
        raise ZeroDivisionError
    assert count(table) == 0


def test_progress_callback_that_raises(table: dqlite.Connection) -> None:
    def stop(rows: int) -> None:
        if rows > 5000:
            raise KeyError(rows)

    with pytest.raises(KeyError):
        table.bulk_load("k", wide(10_000, 4000), progress=stop, atomic=False)
    assert count(table) in range(1, 5000)
    assert table.in_transaction is False


def test_source_that_raises(table: dqlite.Connection) -> None:
    def source() -> Iterator[tuple[int, None]]:
        yield 1, None
        raise LookupError

    with pytest.raises(LookupError):
        table.bulk_load("k", source())
    assert count(table) == 0


def test_large_values(table: dqlite.Connection) -> None:
    assert table.bulk_load("k", wide(12, 3 << 20)) == 12
    assert table.fetchval("SELECT sum(length(b)) FROM k") == 12 * (3 << 20)


def test_dbapi_load_does_not_commit(url: str, conn: dqlite.Connection) -> None:
    conn.execute("CREATE TABLE k (a, b)")
    door = dbapi.connect(url, autocommit=False)
    assert door.bulk_load("k", wide(3000, 2000)) == 3000
    assert door.in_transaction is True
    door.rollback()
    assert count(conn) == 0
    door.bulk_load("k", [(1, 2)])
    door.commit()
    assert count(conn) == 1
    door.close()


@pytest.mark.long
def test_load_uses_bounded_memory(conn: dqlite.Connection, memory) -> None:
    conn.execute("CREATE TABLE k (a INTEGER PRIMARY KEY, b)")
    conn.bulk_load("k", ((number, "some text") for number in range(-100_000, 0)))
    memory.mark()
    rows = ((number, "some text") for number in range(1_000_000))
    assert conn.bulk_load("k", rows) == 1_000_000
    grown = memory.grown_kib()
    assert count(conn) == 1_100_000
    assert grown < 40 << 10, f"{grown} KiB"


async def test_asyncio(url: str, table: dqlite.Connection) -> None:
    async with await aio.connect(url) as conn:
        seen: list[int] = []
        frame = pl.DataFrame({"a": range(100_000), "b": ["text"] * 100_000})
        assert await conn.bulk_load("k", frame, progress=seen.append) == 100_000
        assert seen[-1] == count(table) == 100_000
        with pytest.raises(dqlite.IntegrityError, match="0 rows are surely in") as caught:
            await conn.bulk_load("k", [(-1, 0), (5, 0)])
        assert (caught.value.rows_loaded, count(table)) == (0, 100_000)
        assert not conn.is_in_transaction()


@pytest.mark.long
async def test_async_iterable_as_source(url: str, table: dqlite.Connection) -> None:
    async def rows(count: int, clash: int = -1) -> AsyncIterator[tuple[int, str]]:
        for number in range(count):
            if number % 1000 == 0:
                await asyncio.sleep(0)
            yield (0 if number == clash else number), "text"

    async with await aio.connect(url) as conn:
        seen: list[int] = []
        assert await conn.bulk_load("k", rows(150_000), progress=seen.append) == 150_000
        assert seen == sorted(set(seen))
        assert seen[-1] == count(table) == 150_000
        await conn.execute("DELETE FROM k")
        with pytest.raises(dqlite.IntegrityError) as caught:
            await conn.bulk_load("k", rows(150_000, clash=100_000), atomic=False)
        assert caught.value.rows_loaded == count(table) >= bulk.LOT_ROWS
        assert caught.value.index is not None
        await conn.execute("DELETE FROM k")
        with pytest.raises(dqlite.IntegrityError, match="0 rows are surely in"):
            await conn.bulk_load("k", rows(150_000, clash=100_000))
        assert count(table) == 0
        assert await conn.bulk_load("k", rows(0)) == 0
        assert not conn.is_in_transaction()


async def test_failed_load_also_takes_back_what_its_source_has_written(url):
    async def rows():
        await connection.execute("INSERT INTO parent VALUES (1)")
        yield (None,)

    async with await dqlite.aio.connect(url) as connection:
        await connection.executescript("CREATE TABLE parent (a); CREATE TABLE child (a NOT NULL)")
        with pytest.raises(dqlite.IntegrityError):
            await connection.bulk_load("child", rows())
        assert await connection.fetchval("SELECT count(*) FROM parent") == 0
