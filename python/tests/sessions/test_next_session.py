"""A new session continues the lost one: its settings, its counters, and a bare BEGIN."""

import contextlib
import sqlite3
import time

import pytest

import dqlite
import dqlite.aio


@pytest.fixture
def relayed(relay, conn, database):
    """The URL of a database with a table, behind the relay."""
    conn.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, x)")
    return relay.url(database)


@pytest.fixture(params=[False, True], ids=["receipts", "older-node"])
def any_node(request, relay, relayed):
    """The same URL, also with a node that announces no capabilities."""
    relay.hides_capabilities = request.param
    return relayed


def test_pragmas_override_those_of_the_options_and_of_on_connect(relay, any_node):
    def set_up(new):
        new.execute("PRAGMA recursive_triggers = ON")

    with dqlite.connect(any_node, foreign_keys=False, on_connect=set_up) as conn:
        conn.execute("PRAGMA foreign_keys = ON")
        conn.execute("PRAGMA recursive_triggers = OFF")
        for _ in range(2):
            relay.cut()
            assert conn.fetchval("PRAGMA foreign_keys") == 1
            assert conn.fetchval("PRAGMA recursive_triggers") == 0
        assert conn.session_number == 3


async def test_counters_go_on(relay, relayed):
    async with dqlite.aio.connect(relayed) as conn:
        await conn.fetch("INSERT INTO t VALUES (4, 'a'), (5, 'b') RETURNING x")
        relay.cut()
        row = await conn.fetchrow("SELECT last_insert_rowid(), changes(), total_changes()")
        assert (tuple(row), conn.session_number) == ((5, 2, 2), 2)


def test_next_statement_fails_once_for_a_temporary_table(relay, any_node):
    with dqlite.connect(any_node) as conn:
        conn.execute("CREATE TEMP TABLE t (x)")
        relay.cut()
        with pytest.raises(dqlite.ConnectionFailedError, match="CREATE TEMP TABLE t") as caught:
            conn.fetch("SELECT * FROM t")
        assert (caught.value.outcome, caught.value.retry) == ("not_sent", "no")
        assert conn.fetch("SELECT * FROM t") == []


def test_dropped_temporary_table_is_not_missed(relay, any_node):
    with dqlite.connect(any_node) as conn:
        conn.execute("CREATE TEMP TABLE scratch (x)")
        conn.execute("DROP TABLE scratch")
        relay.cut()
        assert (conn.fetchval("SELECT 1"), conn.session_number) == (1, 2)


async def test_temporary_table_that_a_task_has_dropped_is_not_missed(relay, any_node):
    async with dqlite.aio.connect(any_node) as conn:
        await conn.execute("CREATE TEMP TABLE scratch (x)")
        await conn.execute("DROP TABLE scratch")
        relay.cut()
        assert (await conn.fetchval("SELECT 1"), conn.session_number) == (1, 2)


def test_temporary_table_of_on_connect_is_not_missed(relay, any_node):
    def set_up(new):
        new.execute("CREATE TEMP TABLE scratch (x)")

    with dqlite.connect(any_node, on_connect=set_up) as conn:
        relay.cut()
        assert (conn.fetch("SELECT * FROM scratch"), conn.session_number) == ([], 2)


def test_renewed_session_of_a_pool_inherits_nothing(relayed):
    with dqlite.ConnectionPool(relayed, min_size=1, max_size=1) as pool:
        pool.execute("PRAGMA recursive_triggers = ON")
        pool.execute("CREATE TEMP TABLE scratch (x)")
        pool.expire_connections()
        assert pool.fetchval("PRAGMA recursive_triggers") == 0


def test_transaction_begins_again_if_nothing_else_has_run(relay, any_node, conn):
    with dqlite.connect(any_node) as writer, writer.transaction(mode="deferred"):
        relay.lose(b"marked", arrives=True)
        writer.execute("INSERT INTO t (x) VALUES ('marked')")
        assert (writer.in_transaction, writer.session_number) == (True, 2)
        assert conn.fetchval("SELECT count(*) FROM t") == 0
    assert conn.fetchval("SELECT count(*) FROM t") == 1


async def test_transaction_of_a_task_begins_again_for_returning(relay, relayed, conn):
    options = {"mode": "concurrent", "force_rollback": True}
    async with dqlite.aio.connect(relayed) as writer, writer.transaction(**options):
        relay.lose(b"marked", arrives=True)
        cursor = await writer.execute("INSERT INTO t (x) VALUES ('marked') RETURNING x")
        assert (cursor.lastrowid, writer.session_number) == (1, 2)
    assert conn.fetchval("SELECT count(*) FROM t") == 0


@pytest.mark.parametrize("statements", [["BEGIN", "SELECT * FROM t"], ["BEGIN IMMEDIATE"]])
def test_transaction_that_has_read_or_locked_does_not_begin_again(relay, relayed, statements):
    with dqlite.connect(relayed) as conn:
        for sql in statements:
            conn.execute(sql).fetchall()
        relay.cut()
        with pytest.raises(dqlite.ConnectionFailedError):
            conn.execute("INSERT INTO t (x) VALUES (1)")
        assert conn.transaction_broken


def test_transaction_is_broken_if_its_second_beginning_fails_too(relay, relayed, conn):
    with dqlite.connect(relayed) as writer:
        writer.execute("BEGIN")
        relay.poison = b"marked"
        with pytest.raises(dqlite.OperationalError):
            writer.execute("INSERT INTO t (x) VALUES ('marked')")
        with pytest.raises(dqlite.OperationalError, match="must be rolled back"):
            writer.execute("INSERT INTO t (x) VALUES ('the rest')")
    assert conn.fetchval("SELECT count(*) FROM t") == 0


VIEW = "CREATE TEMP VIEW own AS SELECT 1"


def test_next_session_of_a_borrowed_connection_gets_init_once(relay, relayed):
    with dqlite.ConnectionPool(relayed, max_size=1, init=lambda it: it.execute(VIEW)) as pool:
        with pool.connection() as borrowed:
            relay.cut()
            assert borrowed.fetchval("SELECT * FROM own") == 1
        assert pool.fetchval("SELECT * FROM own") == 1


async def test_next_session_of_an_asyncio_pool_gets_init_once(relay, relayed):
    async with dqlite.create_pool(relayed, max_size=1, init=lambda it: it.execute(VIEW)) as pool:
        async with pool.acquire() as borrowed:
            relay.cut()
            assert await borrowed.fetchval("SELECT * FROM own") == 1
        assert await pool.fetchval("SELECT * FROM own") == 1


def test_init_that_outlasts_the_call_runs_once_for_the_next_session(relay, relayed):
    calls = []

    def init(new):
        calls.append(new)
        time.sleep(0 if len(calls) == 1 else 1.1)
        new.execute("PRAGMA recursive_triggers = ON")

    with (
        dqlite.ConnectionPool(relayed, max_size=1, init=init) as pool,
        pool.connection() as borrowed,
    ):
        relay.cut()
        with contextlib.suppress(dqlite.StatementTimeoutError):
            borrowed.fetchval("SELECT 1", timeout=1)
        assert (borrowed.fetchval("PRAGMA recursive_triggers"), len(calls)) == (1, 2)


def test_init_of_the_next_session_keeps_the_functions_of_the_borrower(relay, relayed):
    def init(new):
        new.create_function("tenant", 0, lambda: "default")
        new.set_authorizer(lambda action, *_: int(action == sqlite3.SQLITE_DELETE))

    with (
        dqlite.ConnectionPool(relayed, max_size=1, init=init) as pool,
        pool.connection() as borrowed,
    ):
        borrowed.create_function("tenant", 0, lambda: "own")
        borrowed.set_authorizer(None)
        for _ in range(2):
            relay.cut()
            assert borrowed.fetchval("SELECT tenant()") == "own"
            assert borrowed.execute("DELETE FROM t").rowcount == 0


def test_lastrowid_after_returning_needs_no_statement(relay, relayed):
    with dqlite.connect(relayed) as conn:
        conn.execute(VIEW)
        cursor = conn.execute("INSERT INTO t (x) VALUES (1) RETURNING x")
        relay.cut()
        assert cursor.lastrowid == 1
        with pytest.raises(dqlite.ConnectionFailedError, match="temporary objects"):
            conn.fetchval("SELECT 1")


def test_init_that_reconnects_at_its_first_statement_runs_once(relay, relayed):
    calls = []

    def init(conn):
        calls.append(conn)
        relay.cut()
        conn.fetchval("SELECT 1")
        conn.execute(VIEW)

    with dqlite.ConnectionPool(relayed, max_size=1, init=init) as pool:
        assert [pool.fetchval("SELECT * FROM own") for _ in range(2)] == [1, 1]
    assert len(calls) == 1
