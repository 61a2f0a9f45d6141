"""Live queries and positions, on real nodes."""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

import dqlite
import dqlite.aio
from dqlite.rows import dict_row

SCHEMA = "CREATE TABLE t (a); CREATE TABLE other (b); INSERT INTO t VALUES (0)"
LONG = 30
SHORT = 0.05


@pytest.fixture
def db(conn):
    conn.executescript(SCHEMA)
    return conn


def value(rows):
    assert rows is not None, "no result has come"
    return rows[0][0]


def counted(conn):
    """Define `runs()`, and return the list that grows with each run of a query."""
    runs = []
    conn.create_function("runs", 0, lambda: runs.append(None) or 0)
    return runs


def test_result_comes_at_once_and_after_each_change(db):
    seen = []
    for rows in db.watch("SELECT a FROM t WHERE a >= ?", 0):
        seen.append(rows[0]["a"])
        if len(seen) == 4:
            break
        db.execute("UPDATE t SET a = a + 1")
    assert seen == [0, 1, 2, 3]


def test_slow_reader_gets_only_the_newest_result(db):
    with db.watch("SELECT a FROM t") as watch:
        watch.next()
        for _ in range(20):
            db.execute("UPDATE t SET a = a + 1")
        assert value(watch.next(LONG)) == 20
        assert watch.next(SHORT) is None


def test_equal_and_uncommitted_results_are_not_given(db):
    with db.watch("SELECT count(*) FROM t") as watch:
        watch.next()
        db.execute("UPDATE t SET a = 5")
        with db.transaction(force_rollback=True):
            db.execute("INSERT INTO t VALUES (1)")
            assert watch.next(SHORT) is None
        assert watch.next(SHORT) is None


def test_writes_to_other_tables_do_not_run_the_query(db):
    runs = counted(db)
    with db.watch("SELECT a + runs() FROM t") as watch:
        watch.next()
        assert watch.next(0) is None
        for _ in range(20):
            db.execute("INSERT INTO other VALUES (zeroblob(5000))")
            assert watch.next(0) is None
        assert len(runs) == 1
        db.execute("UPDATE t SET a = 1")
        assert value(watch.next(LONG)) == 1


@pytest.mark.parametrize(
    ("schema", "query", "change", "expected"),
    [
        ("CREATE VIEW v AS SELECT * FROM t, other", "SELECT count(*) FROM v", "other", 1),
        ("CREATE INDEX i ON other (b)", "SELECT count(*) FROM other WHERE b = 'tea'", "other", 1),
        ("CREATE VIRTUAL TABLE f USING fts5(x)", "SELECT count(*) FROM f('tea')", "f", 1),
    ],
    ids=["view", "index", "full-text"],
)
def test_any_select_works(db, schema, query, change, expected):
    db.execute(schema)
    with db.watch(query) as watch:
        assert value(watch.next()) == 0
        for number in range(3):
            db.execute(f"INSERT INTO {change} VALUES ('tea')")
            assert value(watch.next(LONG)) == expected + number


def test_migration_changes_the_result_and_an_error_does_not_end_it(db):
    with db.watch("SELECT * FROM t") as watch:
        watch.next()
        db.execute("ALTER TABLE t ADD COLUMN c DEFAULT 7")
        assert watch.next(LONG) == [(0, 7)]
        db.execute("DROP TABLE t")
        with pytest.raises(dqlite.OperationalError, match="no such table"):
            watch.next(LONG)
        db.execute("CREATE TABLE t (a)")
        assert watch.next(LONG) == []


def test_statement_that_writes_is_refused(db):
    with pytest.raises(dqlite.ProgrammingError, match="only reads"):
        db.watch("UPDATE t SET a = 1 RETURNING a")


def test_close_ends_a_loop_in_another_thread(db, until):
    watch, seen = db.watch("SELECT a FROM t"), []
    with ThreadPoolExecutor(1) as threads:
        loop = threads.submit(lambda: seen.extend(value(rows) for rows in watch))
        until(lambda: seen)
        watch.close()
        loop.result(LONG)
    assert seen == [0]


async def test_break_leaves_nothing_open(db, url, resources, eventually):
    async with await dqlite.aio.connect(url) as conn:
        gc.collect()
        before = resources()
        async for _ in conn.watch("SELECT a FROM t"):
            break
        for _ in db.watch("SELECT a FROM t"):
            break
        await eventually(lambda: resources() <= before)


async def test_cancelled_calls_miss_no_change(db, url):
    async with await dqlite.aio.connect(url) as conn, conn.watch("SELECT a FROM t") as watch:
        await watch.next()
        for number in range(1, 40):
            waiting = asyncio.ensure_future(watch.next())
            await conn.execute("UPDATE t SET a = ?", number)
            for _ in range(number % 5):
                await asyncio.sleep(0)
            waiting.cancel()
            await asyncio.wait([waiting])
            rows = await watch.next(LONG) if waiting.cancelled() else waiting.result()
            assert value(rows) == number


async def test_pools_give_init_and_row_factory_but_no_connection(db, url):
    def init(conn):
        conn.create_function("seven", 0, lambda: 7)

    async with (
        dqlite.create_pool(url, max_size=1, init=init, row_factory=dict_row) as pool,
        pool.watch("SELECT a + seven() AS n FROM t") as watch,
    ):
        assert await watch.next() == [{"n": 7}]
        await pool.execute("UPDATE t SET a = 1")
        assert await watch.next(LONG) == [{"n": 8}]
    with (
        dqlite.ConnectionPool(url, max_size=1, init=init) as pool,
        pool.watch("SELECT a + seven() FROM t") as watch,
    ):
        assert value(watch.next()) == 8
        pool.execute("UPDATE t SET a = 2")
        assert value(watch.next(LONG)) == 9


def test_upstream_server_is_polled_and_has_no_positions(db, relay, database):
    relay.hides_capabilities = True
    with dqlite.connect(relay, database=database) as conn:
        with conn.watch("SELECT a FROM t") as watch:
            watch.next()
            assert watch.next(SHORT) is None
            db.execute("UPDATE t SET a = 1")
            assert value(watch.next(LONG)) == 1
        with pytest.raises(dqlite.NotSupportedError, match="no positions"):
            conn.position()


def test_bad_positions_are_refused_and_do_no_harm(db, until):
    local = db.with_consistency("local")
    for text in "", "0", "-1", "abc", "1" * 30:
        with pytest.raises(dqlite.ProgrammingError, match="not a valid position"):
            local.wait_for_position(text)
    with pytest.raises(dqlite.StatementTimeoutError, match="another cluster"):
        local.wait_for_position(str(2**63), timeout=SHORT)
    assert local.fetchval("SELECT a FROM t") == 0
    with db.transaction(), pytest.raises(dqlite.InterfaceError, match="transaction is open"):
        db.position()


READER = """
import sys, dqlite
with dqlite.connect(sys.argv[1], database="app", consistency="local") as conn:
    for position in sys.stdin:
        conn.wait_for_position(position.strip())
        print(conn.fetchval("SELECT a FROM t"), flush=True)
"""


@pytest.mark.long
@pytest.mark.cluster
def test_position_gives_another_process_the_write(trio):
    follower = next(node for node in trio.nodes if node is not trio.leader())
    command, pipe = [sys.executable, "-c", READER, follower.address], subprocess.PIPE
    with (
        dqlite.connect(trio.url("app")) as conn,
        subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as reader,
    ):
        conn.executescript(SCHEMA)
        for number in range(1, 50):
            conn.execute("UPDATE t SET a = ?", number)
            print(conn.position(), file=reader.stdin, flush=True)
            assert int(reader.stdout.readline()) == number


@pytest.mark.long
@pytest.mark.cluster
@pytest.mark.parametrize("consistency", ["leader", "local"])
def test_watch_survives_the_death_and_the_freeze_of_its_node(own_trio, consistency, until):
    def store(number):
        def stored():
            try:
                return conn.execute("UPDATE t SET a = ?", number)
            except dqlite.OperationalError:
                return None

        until(stored)

    with dqlite.connect(own_trio.url("app")) as conn:
        conn.executescript(SCHEMA)
        with conn.with_consistency(consistency).watch("SELECT a FROM t") as watch:
            assert value(watch.next()) == 0
            faults = own_trio.kill, own_trio.pause
            for number, fault in enumerate(faults, 1):
                address = watch.address
                node = fault(next(node for node in own_trio.nodes if node.address == address))
                store(number)
                assert value(watch.next(LONG)) == number
                own_trio.resume(node)
