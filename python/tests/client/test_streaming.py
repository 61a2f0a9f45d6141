"""Results of a synchronous connection that are still unread when the next statement starts."""

from __future__ import annotations

import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import dqlite

ROWS = "with recursive n(i) as (select 1 union all select i + 1 from n limit {}) select {} from n"
NUMBERS = ROWS.format(20_000, "i")


@pytest.fixture
def conn(url):
    with dqlite.connect(url, max_buffered_bytes=100_000) as connection:
        yield connection


def test_writes_between_rows_need_bounded_memory(conn, memory):
    conn.execute("create table t(a)")
    memory.mark()
    seen = 0
    for number, blob in conn.execute(ROWS.format(6000, "i, zeroblob(10000)")):
        seen += 1
        assert (number, len(blob)) == (seen, 10_000)
        if seen % 2000 == 1:
            conn.execute("insert into t values (?)", seen)
    assert seen == 6000
    assert conn.fetch("select a from t") == [(1,), (2001,), (4001,)]
    assert memory.grown_kib() < 20_000, "of 60 MB"


def test_two_results_at_once(conn):
    first, second = conn.execute(NUMBERS), conn.execute(NUMBERS)
    pairs = [(a, b) for (a,), (b,) in zip(first, second, strict=True)]
    assert pairs == [(n, n) for n in range(1, 20_001)]


@pytest.mark.parametrize("method", ["fetch_arrow", "fetch_arrow_stream"])
def test_buffered_rows_go_to_arrow(conn, method):
    pyarrow = pytest.importorskip("pyarrow")
    cursor = conn.execute(NUMBERS)
    conn.execute("select 1")
    assert len(cursor.fetchmany(9000)) == 9000
    table = pyarrow.table(getattr(cursor, method)(batch_rows=1000))
    assert table["i"].to_pylist() == list(range(9001, 20_001))


@pytest.mark.parametrize(
    ("value", "text"),
    [("abs(-9223372036854775808)", "integer overflow"), ("cast(x'ff' as text)", "not UTF-8")],
)
def test_error_follows_the_buffered_rows(conn, value, text):
    cursor = conn.execute(ROWS.format(30_000, f"case i when 20000 then {value} else i end"))
    assert conn.fetchval("select 1") == 1
    seen = []
    with pytest.raises(dqlite.DatabaseError, match=text):
        seen.extend(number for (number,) in cursor)
    assert 10_000 < len(seen) < 20_000
    assert seen == list(range(1, len(seen) + 1))


def test_buffered_rows_count_for_max_rows(url):
    with dqlite.connect(url, max_rows=15_000) as conn, conn.execute(NUMBERS):
        with pytest.raises(dqlite.DataError, match="max_rows"):
            conn.execute("select 1")
        assert conn.fetchval("select 2") == 2


def test_last_row_of_a_stream_counts_for_max_rows(url):
    with dqlite.connect(url, max_rows=19_999) as conn:
        with pytest.raises(dqlite.DataError, match="max_rows"):
            conn.execute(NUMBERS).fetchall()
        assert conn.fetchval("select 2") == 2


def test_unusable_temporary_directory_fails_only_the_cursor(conn, monkeypatch, tmp_path):
    monkeypatch.setenv("TMPDIR", str(tmp_path / "missing"))
    cursor = conn.execute(NUMBERS)
    assert conn.fetchval("select 1") == 1
    with pytest.raises(dqlite.OperationalError, match=r"missing.*raise max_buffered_bytes"):
        cursor.fetchall()


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_changed_temporary_file_gives_no_wrong_row(conn, monkeypatch, tmp_path):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    cursor = conn.execute(ROWS.format(20_000, "'paid'"))
    assert conn.fetchval("select 1") == 1

    descriptors = Path("/proc/self/fd").iterdir()
    (file,) = (it for it in descriptors if os.path.realpath(it).startswith(f"{tmp_path}/"))
    with file.open("r+b") as opened:
        opened.seek(opened.read().rindex(b"paid"))
        opened.write(b"owed")

    seen = set()
    with pytest.raises(dqlite.OperationalError, match="other bytes"):
        seen.update(word for (word,) in cursor)
    assert seen == {"paid"}


def test_statement_after_an_endless_result_reports_its_timeout(conn):
    cursor = conn.execute(ROWS.format(-1, "i"))
    with pytest.raises(dqlite.StatementTimeoutError, match=r"within 0\.3 s"):
        conn.execute("select 1", timeout=0.3)
    with pytest.raises(dqlite.OperationalError):
        cursor.fetchall()
    assert conn.fetchval("select 2") == 2


def test_timeout_after_an_endless_result_commits_no_half(conn):
    conn.execute("create table t(a)")
    conn.execute("begin")
    conn.execute("insert into t values (1)")
    with conn.execute(ROWS.format(-1, "i")), pytest.raises(dqlite.StatementTimeoutError):
        conn.execute("insert into t values (2)", timeout=0.3)
    with pytest.raises(dqlite.OperationalError, match="must be rolled back"):
        conn.execute("insert into t values (3)")
    conn.rollback()
    assert conn.fetch("select a from t") == []


def test_timeout_ends_a_result_that_arrives_faster_than_it_is_read(url):
    done = threading.Event()

    def hold_the_gil():
        while not done.is_set():
            pass

    rival = threading.Thread(target=hold_the_gil)
    with dqlite.connect(url, max_rows=300_000) as conn:
        rival.start()
        try:
            with pytest.raises(dqlite.StatementTimeoutError):
                conn.fetch(ROWS.format(-1, "zeroblob(1000)"), timeout=0.2)
        finally:
            done.set()
            rival.join()
        assert conn.fetchval("select 1") == 1


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 3])
def test_threads_can_share_a_complete_result(url, size):
    def read(cursor):
        fetch = cursor.fetchone if size == 1 else lambda: cursor.fetchmany(size) or None
        found = list(iter(fetch, None))
        return found if size == 1 else [row for rows in found for row in rows]

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        with dqlite.ConnectionPool(url) as pool, ThreadPoolExecutor(4) as threads:
            for _ in range(10):
                parts = threads.map(read, [pool.execute(NUMBERS)] * 4)
                assert sorted(row[0] for part in parts for row in part) == list(range(1, 20_001))
    finally:
        sys.setswitchinterval(interval)
