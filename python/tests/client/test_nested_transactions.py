"""A `run_transaction` on another connection than that of the transaction around it."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context

import pytest
import trio

import dqlite
import dqlite.aio

HOUR_S = 3600
ADD = "INSERT INTO t VALUES (1)"
COUNT = "SELECT count(*) FROM t"
OWN_CALLER = "wait for its own caller"


@pytest.fixture(autouse=True)
def table(conn):
    conn.execute("CREATE TABLE t (n)")


@pytest.fixture
def pool(url):
    with dqlite.ConnectionPool(url, busy_timeout=HOUR_S, acquire_timeout=HOUR_S) as pool:
        yield pool


def add(connection):
    """Both APIs take this function."""
    return connection.execute(ADD)


def add_many(connection):
    return connection.executemany("INSERT INTO t VALUES (?)", [[1], [2]])


def add_batch(connection):
    return connection.execute_batch([ADD])


def count(connection):
    return connection.fetchval(COUNT)


each_mode = pytest.mark.parametrize(
    ("outer", "inner"),
    [
        ("immediate", "immediate"),
        ("immediate", "deferred"),
        ("exclusive", "concurrent"),
        ("deferred", "exclusive"),
    ],
)


@each_mode
def test_write_that_would_wait_for_its_caller_fails_at_once(pool, conn, outer, inner):
    def work(connection):
        add(connection)
        for nested in pool, conn:
            for write in add, add_many, add_batch:
                with pytest.raises(dqlite.BusyError, match=OWN_CALLER):
                    nested.run_transaction(write, mode=inner)

    pool.run_transaction(work, mode=outer)
    with pool.transaction(outer) as connection:
        work(connection)
    assert (conn.in_transaction, count(conn)) == (False, 2)


@each_mode
@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_write_of_a_task_that_would_wait_for_its_caller_fails_at_once(
    url, conn, loop, outer, inner
):
    async def main():
        async def work(connection):
            await add(connection)
            for nested in pool, other:
                for write in add, add_many, add_batch:
                    with pytest.raises(dqlite.BusyError, match=OWN_CALLER):
                        await nested.run_transaction(write, mode=inner)

        async with dqlite.create_pool(url) as pool, dqlite.aio.connect(url) as other:
            await pool.run_transaction(work, mode=outer)

    asyncio.run(main()) if loop == "asyncio" else trio.run(main)
    assert count(conn) == 1


def test_caller_does_not_retry_the_refusal(pool):
    calls = []

    def work(connection):
        calls.append(add(connection))
        pool.run_transaction(add)

    with pytest.raises(dqlite.BusyError, match=OWN_CALLER):
        pool.run_transaction(work)
    assert (len(calls), count(pool)) == (1, 0)


async def test_refusal_precedes_the_wait_for_a_connection(url):
    async with dqlite.create_pool(url, max_size=2) as pool, pool.acquire(), pool.transaction():
        with pytest.raises(dqlite.BusyError, match=OWN_CALLER):
            await pool.run_transaction(add)

    async with dqlite.create_pool(url, max_size=1) as pool, pool.transaction("deferred"):
        with pytest.raises(dqlite.PoolTimeoutError, match=OWN_CALLER):
            await pool.run_transaction(count, mode="deferred")


def test_calls_that_need_no_lock_work(pool, url):
    def use_temporary_table(connection):
        connection.execute("CREATE TEMP TABLE own (n)")
        connection.execute("INSERT INTO own VALUES (1)")

    def work(connection):
        connection.run_transaction(add)
        assert pool.run_transaction(count, mode="deferred") == 0
        assert pool.run_transaction(count, mode="concurrent") == 0
        pool.run_transaction(use_temporary_table, mode="deferred")
        with dqlite.connect(f"{url}_2") as other:
            other.run_transaction(lambda it: it.execute("CREATE TABLE t (n)"))

    pool.run_transaction(work)
    assert count(pool) == 1


def test_write_to_the_same_name_in_another_cluster_works(pool, database, addresses, tmp_path):
    with dqlite.Node(addresses(1)[0], tmp_path) as node, node.connect(database) as other:
        other.execute("CREATE TABLE t (n)")
        pool.run_transaction(lambda _: other.run_transaction(add))
        assert count(other) == 1


def test_write_works_while_the_caller_has_no_lock(pool):
    with pool.transaction("concurrent") as connection:
        add(connection)
        pool.run_transaction(add)

    with pool.transaction("deferred") as connection:
        count(connection)
        pool.run_transaction(add)

    with pool.transaction("deferred") as connection:
        connection.execute("CREATE TEMP TABLE own (n)")
        connection.execute("INSERT INTO own VALUES (1)")
        pool.run_transaction(add)
    assert count(pool) == 4


def is_anyone_waiting(server, database):
    with dqlite.Client(server.address) as client:
        return any(it.database == database and it.waits_for is not None for it in client.sessions())


def test_thread_that_the_caller_has_started_waits_for_the_lock(pool, server, database, until):
    with ThreadPoolExecutor() as threads:
        with pool.transaction():
            started = threads.submit(copy_context().run, pool.run_transaction, add)
            until(lambda: started.done() or is_anyone_waiting(server, database))
        started.result()
    assert count(pool) == 1


async def test_task_that_the_caller_has_started_waits_for_the_lock(url, server, database, until):
    async with dqlite.create_pool(url) as pool:
        async with pool.transaction():
            started = asyncio.ensure_future(pool.run_transaction(add))
            await asyncio.to_thread(
                until, lambda: started.done() or is_anyone_waiting(server, database)
            )
        await started
        assert await count(pool) == 1


def test_token_does_not_cover_the_commit_of_a_nested_call(conn, relay, database):
    def add_and_lose_answer(connection):
        add(connection)
        relay.swallows = True

    with dqlite.connect(relay, database=f"{database}_2") as other:
        other.execute("CREATE TABLE t (n)")
        with pytest.raises(dqlite.AmbiguousCommitError):
            conn.run_transaction(lambda _: other.run_transaction(add_and_lose_answer), token="t")
        assert count(other) == 1
