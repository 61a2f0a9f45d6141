"""A statement that runs again sees the session's schema, functions and counters as they were."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

import dqlite
from dqlite.testing import free_addresses

SCHEMA = """
    CREATE TABLE t (id INTEGER PRIMARY KEY, v);
    CREATE TABLE serial (id INTEGER PRIMARY KEY AUTOINCREMENT, v);
    CREATE TABLE counter (n);
    INSERT INTO counter VALUES (0);
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dqlite.Node]:
    """A node that refuses a second writer at once."""
    (address,) = free_addresses(1)
    with dqlite.Node(address, tmp_path_factory.mktemp("node"), busy_timeout_ms=0) as node:
        yield node


@pytest.fixture
def mine(url):
    with dqlite.connect(url, busy_timeout=0) as conn:
        conn.executescript(SCHEMA)
        yield conn


@pytest.fixture
def other(url, mine):
    with dqlite.connect(url, busy_timeout=0) as conn:
        yield conn


def is_locked(conn):
    try:
        conn.execute("BEGIN IMMEDIATE")
    except dqlite.BusyError:
        return True
    conn.execute("ROLLBACK")
    return False


def rows(conn, sql):
    return [tuple(row) for row in conn.fetch(sql)]


def count(conn):
    return conn.fetchval("SELECT n FROM counter")


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT twice(1)",
        "PRAGMA function_list",
        "PRAGMA database_list",
        "EXPLAIN QUERY PLAN SELECT * FROM t WHERE v = 1",
    ],
)
@pytest.mark.parametrize("has_bystander", [False, True])
def test_change_of_the_session_is_no_conflict(mine, other, sql, has_bystander):
    other.execute("CREATE INDEX by_v ON t (v)")
    with mine.transaction("concurrent"):
        with contextlib.suppress(dqlite.OperationalError):
            mine.fetch(sql)
        mine.create_function("twice", 1, lambda x: 2 * x)
        mine.fetch("PRAGMA temp.table_info(t)")
        if has_bystander:
            other.execute("UPDATE counter SET n = 1")
        mine.execute("INSERT INTO t (v) VALUES (twice(1))")
    assert rows(other, "SELECT v FROM t") == [(2,)]


def test_inspection_sees_the_newest_schema_without_the_lock(mine, other):
    other.execute("CREATE INDEX by_v ON t (v)")
    with mine.transaction("concurrent"):
        assert "by_v" in mine.fetch("EXPLAIN QUERY PLAN DELETE FROM t WHERE v = 1")[0]["detail"]
        assert not is_locked(other)


def test_plan_of_a_write_resets_the_changes(mine, other):
    mine.execute("INSERT INTO t (v) VALUES (1), (2), (3)")
    with mine.transaction("concurrent"):
        mine.fetch("EXPLAIN QUERY PLAN DELETE FROM t")
        mine.execute("INSERT INTO t (v) VALUES (100 + changes())")
        mine.execute("UPDATE t SET v = 0 WHERE v = 99")
    assert other.fetchval("SELECT max(v) FROM t") == 100


def test_invalid_query_fixes_the_snapshot(mine, other):
    mine.execute("BEGIN CONCURRENT")
    with pytest.raises(dqlite.OperationalError, match="no such table"):
        mine.fetch("SELECT * FROM none")
    other.execute("CREATE TABLE none (v)")
    mine.execute("UPDATE counter SET n = 1")
    with pytest.raises(dqlite.BusyError):
        mine.commit()


def test_first_write_under_a_new_schema_sees_changes(mine, other):
    mine.execute("CREATE TRIGGER x AFTER UPDATE ON t BEGIN INSERT INTO serial (v) VALUES (1); END")
    mine.execute("INSERT INTO t (v) VALUES (0), (0), (0)")
    other.execute("CREATE TABLE unrelated (v)")
    mine.execute("UPDATE t SET v = changes()")
    assert rows(mine, "SELECT v FROM t") == [(3,)] * 3


def test_first_write_of_an_outdated_transaction_sees_changes(mine, other):
    mine.execute("INSERT INTO t (v) VALUES (0), (0)")
    with mine.transaction("deferred"):
        count(mine)
        other.execute("INSERT INTO serial (v) VALUES (1)")
        mine.execute("UPDATE counter SET n = changes()")
    assert count(mine) == 2


def test_write_without_the_lock_resets_changes_beside_a_concurrent_transaction(url, mine, other):
    mine.execute("INSERT INTO t (v) VALUES (0), (0)")
    with dqlite.connect(url) as idle, idle.transaction("concurrent"), other.transaction():
        with pytest.raises(dqlite.BusyError):
            mine.execute("DELETE FROM t")
        assert mine.fetchval("SELECT changes()") == 0
