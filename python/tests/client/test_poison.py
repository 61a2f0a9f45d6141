"""A statement that is answered between two lost sessions is not blocked, however it runs."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import signal
import threading

import pytest

import dqlite
import dqlite.aio

INSERT = "insert into t values (?)"
SETS = [("flaky",), ("other",)]
LONG = "with recursive flaky(n) as (select 1 union all select n + 1 from flaky) select n from flaky"


async def done(result):
    return await result if inspect.isawaitable(result) else result


async def first_row(conn):
    if isinstance(conn, dqlite.Connection):
        cursor = conn.execute(LONG)
        cursor.fetchone()
    else:
        cursor = await conn.cursor().execute(LONG)
        await cursor.fetchone()
    await done(cursor.close())


async def refused_executemany(conn):
    try:
        await done(conn.executemany(INSERT, iter([*SETS, (None,)])))
    except dqlite.IntegrityError:
        return
    pytest.fail("NULL was stored")


# The client would send a list of sets again by itself.
WAYS = {
    "execute": lambda conn: conn.execute(INSERT, "flaky"),
    "executemany": lambda conn: conn.executemany(INSERT, iter(SETS)),
    "refused executemany": refused_executemany,
    "fetchmany": lambda conn: conn.fetchmany(f"{INSERT} returning a", iter(SETS)),
    "bulk_load": lambda conn: conn.bulk_load("t", SETS, columns=["a"]),
    "batch": lambda conn: conn.execute_batch([(INSERT, values) for values in SETS]),
    "half-read cursor": first_row,
}


@pytest.mark.parametrize("connect", [dqlite.connect, dqlite.aio.connect], ids=["sync", "aio"])
@pytest.mark.parametrize("way", WAYS)
async def test_answered_statement_is_not_blocked(relay, database, connect, way):
    conn = await done(connect(relay, database=database))
    try:
        await done(conn.execute("create table t(a not null)"))
        for _ in range(3):
            # In a transaction, the client does not repeat a read by itself.
            if way == "half-read cursor":
                await done(conn.begin())
                await done(conn.fetchval("select 1"))
            relay.poison_once = b"flaky"
            with pytest.raises(dqlite.ConnectionFailedError):
                await done(WAYS[way](conn))
            await done(conn.rollback())

            await done(WAYS[way](conn))
    finally:
        await done(conn.close())


def test_executemany_that_ends_sessions_with_a_later_set_is_blocked(relay, database):
    sets = [("harmless",)] * 2000 + [("fatal",)]
    with dqlite.connect(relay, database=database) as conn:
        conn.execute("create table t(a)")
        relay.poison = b"fatal"
        with pytest.raises(dqlite.ConnectionFailedError):
            conn.executemany(INSERT, sets)  # two sessions, because the client repeats it once

        with pytest.raises(dqlite.PoisonStatementError):
            conn.executemany(INSERT, sets)


ENDLESS = """insert into t with recursive c(n) as (select 1 union all select n + 1 from c)
    select count(*) || ? from c"""


@pytest.mark.parametrize("is_many", [False, True])
@pytest.mark.parametrize("connect", [dqlite.connect, dqlite.aio.connect], ids=["sync", "aio"])
async def test_abandoned_statement_is_not_blocked(relay, database, connect, is_many):
    conn = await done(connect(relay, database=database))

    def run():
        if is_many:
            return done(conn.executemany(ENDLESS, iter([("flaky",)])))
        return done(conn.execute(ENDLESS, "flaky"))

    async def abandon():
        if connect is dqlite.aio.connect:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(run(), 0.2)
        else:
            with pytest.raises(KeyboardInterrupt), ctrl_c_after(0.2):
                await run()

    try:
        await done(conn.execute("create table t(a)"))
        for _ in range(3):
            relay.poison_once = b"flaky"
            with pytest.raises(dqlite.ConnectionFailedError):
                await run()

            await done(conn.fetchval("select 1"))
            await abandon()
            await done(conn.fetchval("select 1"))
    finally:
        await done(conn.close())


@contextlib.contextmanager
def ctrl_c_after(seconds):
    before = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    timer = threading.Timer(seconds, signal.pthread_kill, (threading.get_ident(), signal.SIGUSR1))
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        timer.join()
        signal.signal(signal.SIGUSR1, before)
