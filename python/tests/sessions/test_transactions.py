"""Transactions: explicit ones, read-only blocks and savepoints."""

from __future__ import annotations

import contextlib
from functools import partial

import pytest

import dqlite
import dqlite.aio
import dqlite.aio.dbapi
import dqlite.dbapi


@pytest.fixture
async def aconn(url):
    async with dqlite.aio.connect(url) as connection:
        yield connection


WRITES = ("insert into t values (2)", "create table u(a)", "with x as (select 1) delete from t")


def test_readonly_transaction(conn):
    conn.execute("create table t(a)")
    conn.execute("insert into t values (1)")
    with conn.transaction(readonly=True):
        assert conn.fetchval("select count(*) from t") == 1
        for sql in WRITES:
            with pytest.raises(dqlite.ProgrammingError, match="read-only") as caught:
                conn.execute(sql)
            assert caught.value.outcome == "not_sent"
        with pytest.raises(dqlite.ProgrammingError, match="read-only"):
            conn.executemany("insert into t values (?)", [[1]])
        with conn.transaction():
            assert conn.fetchval("select count(*) from t") == 1
    with conn.transaction():
        conn.execute("insert into t values (2)")
        with pytest.raises(dqlite.ProgrammingError), conn.transaction(readonly=True):
            conn.execute("insert into t values (3)")
        conn.execute("insert into t values (4)")
    assert conn.fetchval("select sum(a) from t") == 7


def test_savepoint_name(conn):
    told = []
    conn.set_trace_callback(told.append)
    with conn.transaction(), conn.transaction(savepoint_name='a "b"'):
        conn.execute('rollback to [a "b"]')
    assert 'SAVEPOINT "a ""b"""' in told
    assert 'RELEASE "a ""b"""' in told
    for name in ("", "\0", 5):
        with pytest.raises(dqlite.ProgrammingError, match="name"):
            conn.transaction(savepoint_name=name)


@pytest.mark.parametrize(
    "connect", [dqlite.connect, partial(dqlite.dbapi.connect, autocommit=True)]
)
def test_begin_commit_rollback(url, connect):
    with contextlib.closing(connect(url)) as conn, dqlite.connect(url) as other:
        conn.execute("create table t(a)")
        conn.begin()
        conn.execute("insert into t values (1)")
        conn.rollback()
        conn.rollback()
        assert not conn.in_transaction
        conn.begin("deferred")
        conn.execute("insert into t values (2)")
        assert other.fetch("select a from t") == []
        conn.commit()
        conn.commit()
        assert not conn.in_transaction
        assert other.fetch("select a from t") == [(2,)]


def test_commit_after_raw_begin(url, conn):
    """In autocommit mode, commit() of ``sqlite3`` has no effect."""
    conn.execute("create table t(a)")
    conn.execute("begin immediate")
    conn.execute("insert into t values (1)")
    conn.commit()
    assert not conn.in_transaction
    with contextlib.closing(dqlite.dbapi.connect(url, autocommit=True)) as like_stdlib:
        like_stdlib.execute("begin immediate")
        like_stdlib.commit()
        assert like_stdlib.in_transaction
        like_stdlib.execute("rollback")


async def test_asyncio_begin_commit_rollback(aconn):
    await aconn.execute("create table t(a)")
    await aconn.begin()
    assert aconn.in_transaction
    await aconn.execute("insert into t values (1)")
    await aconn.rollback()
    await aconn.rollback()
    await aconn.begin("deferred")
    await aconn.execute("insert into t values (2)")
    await aconn.commit()
    await aconn.commit()
    assert not aconn.in_transaction
    assert await aconn.execute_fetchall("select a from t") == [(2,)]
    assert await aconn.execute_insert("insert into t values (?)", [3]) == 2
    assert await aconn.ping()
    assert (await aconn.get_server_version()) >= (3, 40)
    assert (aconn.timeout, aconn.busy_timeout, aconn.closed) == (60, 5, False)
    await aconn.close()
    assert aconn.closed
    assert not await aconn.ping()


async def test_asyncio_dbapi_begins_with_first_write(url):
    """A connection that reads first neither fails nor holds a lock when another one writes."""
    one, two = (dqlite.aio.dbapi.connect(url, autocommit=False) for _ in range(2))
    async with one, two:
        await one.execute("create table t(a)")
        assert one.in_transaction
        await one.execute("insert into t values (1), (2)")
        await one.commit()
        for conn in (one, two):
            assert await (await conn.execute("select count(*) from t")).fetchone() == (2,)
            assert not conn.in_transaction
        await one.execute("update t set a = 10 where a = 1")
        await one.commit()
        await two.execute("update t set a = 20 where a = 2")
        await two.commit()
        two.session_mode = "deferred"
        rows = await (await two.execute("select a from t order by a")).fetchall()
        assert (rows, two.in_transaction) == ([(10,), (20,)], True)


async def test_asyncio_has_no_implicit_transactions(url, aconn):
    assert (aconn.autocommit, aconn.isolation_level) == (True, "IMMEDIATE")
    aconn.autocommit, aconn.isolation_level = True, "IMMEDIATE"
    for options in ({"autocommit": False}, {"isolation_level": None}):
        with pytest.raises(
            dqlite.NotSupportedError, match=r"dqlite\.aio\.dbapi\.connect"
        ) as caught:
            dqlite.aio.connect(url, **options)
        assert caught.value.outcome == "not_sent"
        (name, value), *_ = options.items()
        assert name in str(caught.value)
        with pytest.raises(dqlite.NotSupportedError, match=name):
            setattr(aconn, name, value)


async def test_asyncio_readonly_transaction(aconn):
    await aconn.execute("create table t(a)")
    async with aconn.transaction(readonly=True):
        assert await aconn.fetchval("select count(*) from t") == 0
        for sql in WRITES:
            with pytest.raises(dqlite.ProgrammingError, match="read-only"):
                await aconn.execute(sql)
        with pytest.raises(dqlite.ProgrammingError, match="read-only"):
            await aconn.executemany("insert into t values (?)", [[1]])
    async with aconn.transaction(), aconn.transaction(savepoint_name="kept"):
        await aconn.execute("insert into t values (1)")
    assert await aconn.fetchval("select count(*) from t") == 1


def test_session_lost_in_transaction(relay, database):
    with dqlite.connect(relay, database=database) as conn:
        conn.execute("create table t(a)")
        conn.begin()
        conn.execute("insert into t values (1)")
        relay.cut()
        with pytest.raises(dqlite.OperationalError):
            conn.execute("insert into t values (2)")
        assert conn.in_transaction
        with pytest.raises(dqlite.OperationalError, match="its session was lost"):
            conn.execute("insert into t values (3)")
        conn.rollback()
        assert conn.fetchval("select count(*) from t") == 0


async def test_asyncio_session_lost_in_transaction(relay, database, eventually):
    """The event loop notices the end of the session before the next statement is sent."""
    async with dqlite.aio.connect(relay, database=database) as conn:
        await conn.execute("create table t(a)")
        await conn.begin()
        await conn.execute("insert into t values (1)")
        relay.cut()
        await eventually(lambda: conn.address is None)
        assert conn.in_transaction
        for call in (conn.execute, conn.fetch, conn.fetchval):
            with pytest.raises(dqlite.OperationalError, match="its session was lost"):
                await call("insert into t values (2) returning a")
        with pytest.raises(dqlite.OperationalError, match="its session was lost"):
            await conn.executemany("insert into t values (?)", [[3]])
        with pytest.raises(dqlite.OperationalError, match="its session was lost"):
            await conn.commit()
        await conn.rollback()

        async def lose_session():
            async with conn.transaction():
                await conn.execute("insert into t values (4)")
                relay.cut()
                await eventually(lambda: conn.address is None)
                await conn.execute("insert into t values (5)")

        with pytest.raises(dqlite.OperationalError, match="its session was lost"):
            await lose_session()
        assert await conn.fetchval("select count(*) from t") == 0


def test_connection_recovers_after_outage(addresses, tmp_path, until):
    """No leader is found for the BEGIN that follows a lost transaction."""
    with dqlite.Node(addresses(1)[0], tmp_path) as node:
        conn = until(lambda: dqlite.connect(node.address, database="app", connect_timeout=0.3))
        conn.execute("create table t(a)")

        def write():
            with conn.transaction():
                conn.execute("insert into t values (1)")

        def write_during_outage():
            with conn.transaction():
                node.stop()
                conn.execute("insert into t values (1)")

        for attempt in (write_during_outage, write, write):
            with pytest.raises(dqlite.OperationalError):
                attempt()
        node.start()
        node.wait_ready()
        for _ in range(100):
            # A search may need more than the short timeout. No other error is allowed.
            with contextlib.suppress(dqlite.NoLeaderError):
                write()
                break
        assert conn.fetchval("select count(*) from t") == 1
        conn.close()
