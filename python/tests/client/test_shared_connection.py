"""Threads that share a connection, and with it the transaction."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import dqlite
import dqlite.aio
import dqlite.dbapi
import dqlitedbapi

INSERT = "insert into t values (?)"

WRITES = {
    "execute": lambda conn, number: conn.execute(INSERT, (number,)),
    "executemany": lambda conn, number: conn.executemany(INSERT, [(number,)]),
    "batch": lambda conn, number: conn.execute_batch([(INSERT, (number,))]),
    "script": lambda conn, number: conn.executescript(f"insert into t values ({number})"),
}


@pytest.mark.parametrize("name", WRITES)
def test_each_thread_writes_and_commits(url, conn, name):
    conn.execute("create table t(a)")

    with contextlib.closing(dqlite.dbapi.connect(url, check_same_thread=False)) as shared:

        def save(number):
            WRITES[name](shared, number)
            shared.commit()

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(save, range(100)))

    assert conn.fetchval("select count(distinct a) from t") == 100


def test_threads_of_dqlitedbapi_commit_together(server, database, conn):
    conn.execute("create table t(a)")
    shared = dqlitedbapi.connect(server.address, database=database, check_same_thread=False)

    with contextlib.closing(shared), ThreadPoolExecutor(4) as threads:
        for number in range(10):
            shared.execute("begin")
            shared.execute(INSERT, (number,))
            list(threads.map(lambda _: shared.commit(), range(4)))

    assert conn.fetchval("select count(*) from t") == 10


async def test_tasks_commit_together(url):
    async with dqlite.aio.connect(url) as conn:
        await conn.execute("create table t(a)")
        await conn.begin()
        await conn.execute(INSERT, 1)
        await asyncio.gather(conn.commit(), conn.commit())
        assert await conn.fetchval("select count(*) from t") == 1


def test_commit_that_waits_for_a_lost_commit_fails(relay, database, until):
    """Its thread must not take the rows of the lost transaction for stored."""
    with dqlite.connect(relay, database=database) as conn, ThreadPoolExecutor(2) as threads:
        conn.execute("create table t(a)")
        conn.begin()
        conn.execute(INSERT, 1)
        waiters = []

        def start_second_commit(sql):
            if sql == "COMMIT" and not waiters:
                waiters.append(threads.submit(conn.commit))
                until(lambda: len(conn._core.lock._callers) == 2)  # noqa: SLF001

        conn.set_trace_callback(start_second_commit)
        relay.poison_once = b"COMMIT"
        with pytest.raises(dqlite.AmbiguousCommitError):
            conn.commit()
        conn.rollback()

        with pytest.raises(dqlite.OperationalError, match="failed"):
            waiters[0].result()
        assert conn.fetchval("select count(*) from t") == 0


@pytest.mark.parametrize("begins_again", [False, True])
async def test_commit_that_waits_for_a_rollback_fails(url, begins_again):
    async with dqlite.aio.connect(url) as conn:
        await conn.begin()
        between = [conn.begin()] if begins_again else []
        calls = [conn.rollback(), *between, conn.commit()]
        *_, result = await asyncio.gather(*calls, return_exceptions=True)
        assert isinstance(result, dqlite.OperationalError)
        assert "rolled back" in str(result)


@pytest.mark.parametrize("is_block", [False, True])
def test_waiting_commit_ignores_only_the_rollback_of_a_block(conn, until, is_block):
    waiters = []
    with ThreadPoolExecutor(1) as threads:

        def start_commit(sql):
            if sql == "ROLLBACK":
                waiters.append(threads.submit(conn.commit))
                until(lambda: len(conn._core.lock._callers) == 2)  # noqa: SLF001

        conn.set_trace_callback(start_commit)
        if is_block:
            with conn.transaction(force_rollback=True):
                pass
            assert waiters[0].result() is None
        else:
            conn.begin()
            conn.rollback()
            with pytest.raises(dqlite.OperationalError, match="rolled back"):
                waiters[0].result()


def test_lock_follows_a_patch_of_threading_after_the_import(conn, monkeypatch):
    """After gevent's patch, each greenlet has an identity of its own."""
    with conn.transaction(), monkeypatch.context() as patch:
        patch.setattr(threading, "get_ident", lambda: -1)
        with pytest.raises(dqlite.StatementTimeoutError, match="for a transaction"):
            conn.fetchval("select 1", timeout=0.01)


@pytest.mark.parametrize(("end", "stored"), [("commit", 2), ("rollback", 0)])
def test_block_continues_the_transaction_of_another_thread(conn, end, stored):
    conn.execute("create table t(a)")
    conn.begin()
    conn.execute(INSERT, (1,))

    with ThreadPoolExecutor(1) as other:
        other.submit(conn.run_transaction, lambda conn: conn.execute(INSERT, (2,))).result()

    getattr(conn, end)()
    assert conn.fetchval("select count(*) from t") == stored
