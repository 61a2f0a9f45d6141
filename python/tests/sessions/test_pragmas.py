"""PRAGMAs that SQLite applications use, on a server that refuses some of them."""

from __future__ import annotations

import time
from contextlib import closing

import pytest

import dqlite
import dqlite.aio
import dqlite.dbapi
from dqlite.testing import Cluster

ACCEPTED = [
    ("journal_mode=WAL", [("wal",)]),
    ("main.journal_mode = 'wal'", [("wal",)]),
    ("synchronous=NORMAL", []),
    ("synchronous", [(0,)]),
    ("cache_size=-2000", []),
    ("temp_store=MEMORY", []),
    ("foreign_keys=ON", []),
    ("foreign_keys", [(1,)]),
    ("locking_mode(NORMAL)", [("normal",)]),
    ("page_size=4096;", []),
    ("wal_autocheckpoint=500", [(0,)]),
    ("wal_checkpoint(TRUNCATE)", [(0, -1, -1)]),
    ("read_uncommitted=1", []),
    ("case_sensitive_like=OFF", []),
]
REFUSED = [
    ("journal_mode=DELETE", "PRAGMA journal_mode .* always WAL"),
    ("locking_mode=EXCLUSIVE", "PRAGMA locking_mode .* several clients"),
    ("page_size=8192", "PRAGMA page_size .* 4096"),
    ("writable_schema=ON", "PRAGMA writable_schema .* damage"),
    ("hard_heap_limit=5", "PRAGMA hard_heap_limit .* all databases"),
    ("main.Soft_Heap_Limit=5", "PRAGMA soft_heap_limit .* all databases"),
    ("delete_database", "PRAGMA delete_database .* one node only"),
]


@pytest.mark.parametrize(("pragma", "rows"), ACCEPTED)
async def test_accepted_pragmas(url, pragma, rows):
    sql = f"/* setup */ PRAGMA {pragma}"
    with closing(dqlite.dbapi.connect(url, foreign_keys=True)) as conn:
        assert conn.execute(sql).fetchall() == rows
        conn.executescript(sql)
    async with dqlite.aio.connect(url) as conn:
        assert [tuple(row) for row in await conn.fetch(sql)] == rows
        async with conn.transaction():
            assert [tuple(row) for row in await conn.fetch(sql)] == rows


@pytest.mark.parametrize(("pragma", "reason"), REFUSED)
async def test_refused_pragmas_name_the_reason(url, pragma, reason):
    with dqlite.connect(url) as conn:
        with pytest.raises(dqlite.DatabaseError, match=reason) as caught:
            conn.execute(f"PRAGMA {pragma}")
        assert caught.value.sqlite_errorname == "SQLITE_AUTH"
        assert conn.fetchval("select 1") == 1
    async with dqlite.aio.connect(url) as conn:
        with pytest.raises(dqlite.DatabaseError, match=reason):
            await conn.execute(f"PRAGMA {pragma}")
        assert await conn.fetchval("select 1") == 1


async def test_busy_timeout_sets_that_of_the_connection(url):
    with dqlite.connect(url, busy_timeout=3) as conn:
        assert conn.fetchval("PRAGMA busy_timeout") == 3000
        assert conn.fetchval("PRAGMA busy_timeout = 250") == 250
        assert conn.busy_timeout == 0.25
    with dqlite.ConnectionPool(url, max_size=1) as pool:
        assert pool.fetchval("PRAGMA busy_timeout = 250") == 250
        assert pool.fetchval("PRAGMA busy_timeout") == 5000
    async with dqlite.create_pool(url, max_size=1) as pool:
        assert await pool.fetchval("PRAGMA busy_timeout = 250") == 250
        assert await pool.fetchval("PRAGMA busy_timeout") == 5000


async def test_session_that_is_lost_during_its_settings_is_replaced(relay, database):
    relay.poison_once = b"PRAGMA foreign_keys"
    with dqlite.connect(relay, database=database, foreign_keys=False) as conn:
        assert (conn.fetchval("pragma foreign_keys"), relay.poison_once) == (0, None)
    relay.poison_once = b"PRAGMA foreign_keys"
    async with dqlite.aio.connect(relay, database=database, foreign_keys=False) as conn:
        assert (await conn.fetchval("pragma foreign_keys"), relay.poison_once) == (0, None)


@pytest.mark.parametrize(("mode", "number"), [("NONE", 0), ("FULL", 1), ("incremental", 2)])
def test_auto_vacuum_of_a_new_database_takes_effect(conn, url, mode, number):
    conn.execute(f"PRAGMA auto_vacuum = {mode}")
    with dqlite.connect(url) as other:
        other.executescript("CREATE TABLE t AS SELECT zeroblob(1 << 20); DELETE FROM t")
    assert conn.fetchval("PRAGMA auto_vacuum") == number
    conn.execute("PRAGMA incremental_vacuum")
    assert (conn.fetchval("PRAGMA page_count") < 10) == bool(number)
    assert conn.fetchval("PRAGMA integrity_check") == "ok"


async def test_busy_timeout_replaces_the_wait_of_the_node(tmp_path):
    with Cluster(tmp_path, size=1, busy_timeout_ms=3_600_000) as cluster:
        url, write = cluster.url("app"), "CREATE TABLE t (x)"
        with dqlite.connect(url) as holder, holder.transaction():
            with dqlite.connect(url, busy_timeout=0.2, timeout=20) as conn:
                begun = time.monotonic()
                with pytest.raises(dqlite.BusyError):
                    conn.execute(write)
                assert time.monotonic() - begun >= 0.2
            async with await dqlite.aio.connect(url, timeout=20) as conn:
                await conn.execute("BEGIN DEFERRED")
                await conn.execute("PRAGMA busy_timeout = 0")
                with pytest.raises(dqlite.BusyError):
                    await conn.execute(write)


def test_only_databases_without_a_file_can_be_attached(conn):
    conn.execute("ATTACH ':memory:' AS scratch")
    with conn.transaction():
        conn.execute("CREATE TABLE scratch.a AS SELECT 1 AS x")
        conn.execute("CREATE TABLE b AS SELECT x + 1 FROM a")
    assert conn.fetchval("SELECT * FROM b") == 2
    for sql in "ATTACH 'file' AS other", "VACUUM INTO 'file'":
        with pytest.raises(dqlite.Error, match=r"cannot use the node's files.*dqlite backup"):
            conn.execute(sql)
