"""The asyncio pool: waiting, limits, callbacks, failover."""

from __future__ import annotations

import asyncio
import gc
import itertools

import pytest
import trio

import dqlite
import dqlite.aio


@pytest.fixture
async def pool(url):
    async with dqlite.create_pool(url, min_size=1, max_size=3) as pool:
        yield pool


async def test_fetch_methods(pool):
    await pool.execute("create table t(a)")
    assert await pool.executemany("insert into t values (?)", [(1,), (2,)]) == 2
    assert await pool.fetch("select a from t") == [(1,), (2,)]
    assert await pool.fetchrow("select a from t") == (1,)
    assert (
        await pool.fetchval("select ? + ?", 1, 2)
        == 3
        == await pool.fetchval("select ? + ?", [1, 2])
    )
    with pytest.raises(KeyError):
        async with pool.transaction() as conn:
            await conn.execute("delete from t")
            raise KeyError
    assert await pool.fetchval("select count(*) from t") == 2


async def test_pool_is_awaited_or_entered(url):
    pool = await dqlite.create_pool(url, min_size=2, max_size=5)
    assert (pool.get_size(), pool.get_idle_size()) == (2, 2)
    assert (pool.get_min_size(), pool.get_max_size()) == (2, 5)
    await pool.close()
    await pool.close()
    assert pool.is_closed()
    with pytest.raises(dqlite.InterfaceError, match="closed"):
        await pool.fetchval("select 1")


async def test_max_size_and_fifo_waiters(pool):
    held = [await pool.acquire() for _ in range(3)]
    for conn in held:
        await pool.release(conn)
    order = []

    async def use(i):
        async with pool.acquire() as conn:
            order.append(i)
            assert pool.get_size() <= 3
            await conn.fetchval("select 1")

    await asyncio.gather(*(use(i) for i in range(50)))
    assert order == list(range(50))
    stats = pool.get_stats()
    assert stats["acquired"] == 53
    assert stats["in_use"] == stats["waiting"] == 0


async def test_timeout_error_names_sizes(pool):
    held = [await pool.acquire() for _ in range(3)]
    with pytest.raises(dqlite.PoolTimeoutError, match=r"max_size=3, in use=3") as caught:
        await pool.acquire(timeout=0.05)
    assert isinstance(caught.value, TimeoutError)
    for conn in held:
        await pool.release(conn)
    assert await pool.fetchval("select 1") == 1


async def test_max_waiting(url):
    async with dqlite.create_pool(url, max_size=1, max_waiting=1) as pool:
        held = await pool.acquire()
        waiter = asyncio.create_task(pool.fetchval("select 1"))
        await asyncio.sleep(0)
        with pytest.raises(dqlite.PoolTimeoutError, match="wait"):
            await pool.acquire()
        await pool.release(held)
        assert await waiter == 1


async def test_released_connection_is_unusable(pool):
    async with pool.acquire() as conn:
        assert await conn.fetchval("select 1") == 1
    with pytest.raises(dqlite.InterfaceError, match="released"):
        await conn.fetchval("select 1")
    assert conn.is_closed()
    await pool.release(conn)


async def test_open_transaction_is_rolled_back_on_return(pool):
    await pool.execute("create table t(a)")
    async with pool.acquire() as conn:
        await conn.execute("begin immediate")
        await conn.execute("insert into t values (1)")
    assert await pool.fetchval("select count(*) from t") == 0
    await pool.execute("insert into t values (2)")


async def test_cancelled_waiters_lose_no_connection(pool):
    for _ in range(20):
        tasks = [asyncio.create_task(pool.fetchval("select ?", i)) for i in range(100)]
        await asyncio.sleep(0.001)
        for task in tasks[::2]:
            task.cancel()
        await asyncio.wait(tasks)
        assert all(task.cancelled() or task.exception() is None for task in tasks)
        assert all(task.result() == i for i, task in enumerate(tasks) if not task.cancelled())
    assert pool.get_size() <= 3
    held = [await pool.acquire() for _ in range(3)]
    assert len({conn.address for conn in held}) == 1
    for conn in held:
        await pool.release(conn)


async def test_ten_thousand_cancelled_acquires(pool):
    held = [await pool.acquire() for _ in range(3)]
    given = 0

    async def borrow():
        nonlocal given
        async with pool.acquire(timeout=30):
            given += 1
            await asyncio.sleep(0)

    for lot in range(10):
        tasks = [asyncio.create_task(borrow()) for _ in range(1000)]
        await asyncio.sleep(0)
        if held:
            await pool.release(held.pop())
        for i, task in enumerate(tasks):
            task.cancel()
            if i % 50 == lot:
                await asyncio.sleep(0)  # some of them were served already
        await asyncio.wait(tasks)
    stats = pool.get_stats()
    assert stats["in_use"] == stats["waiting"] == 0
    assert pool.get_size() == pool.get_idle_size() == 3
    assert stats["acquired"] == 3 + given
    assert await pool.fetchval("select 1") == 1


async def test_callbacks(url):
    seen = []

    def hook(word):
        async def tell(conn):
            seen.append((word, await conn.fetchval("select 1")))

        return tell

    hooks = {word: hook(word) for word in ("init", "check", "setup", "reset")}
    async with dqlite.create_pool(url, min_size=1, max_size=1, **hooks) as pool:
        assert seen == [("init", 1)]
        seen.clear()
        async with pool.acquire():
            seen.append("use")
        assert await pool.fetchval("select 2") == 2
        assert seen[:4] == [("check", 1), ("setup", 1), "use", ("reset", 1)]
        await pool.expire_connections()
        seen.clear()
        await pool.fetchval("select 1")
        assert ("init", 1) in seen


async def test_callbacks_may_be_plain_functions(url):
    names = []
    async with dqlite.create_pool(url, setup=lambda conn: names.append(conn.name)) as pool:
        assert await pool.fetchval("select 1") == 1
    assert len(names) == 1


async def test_failed_check_replaces_session(url):
    doubts = [True]

    async def check(conn):
        if doubts and doubts.pop():
            raise dqlite.ConnectionFailedError
        await dqlite.Pool.check_ping(conn)

    async with dqlite.create_pool(url, max_size=1, check=check) as pool, pool.acquire() as conn:
        assert conn.session_number == 2


async def test_failed_callback_frees_place(url):
    def fail(conn):
        raise KeyError(conn.name)

    async with dqlite.create_pool(url, max_size=1, setup=fail) as pool:
        for _ in range(3):
            with pytest.raises(KeyError):
                await pool.acquire()
    async with dqlite.create_pool(url, max_size=1, reset=fail) as pool:
        for _ in range(3):
            assert await pool.fetchval("select 1") == 1


async def test_resize(url):
    async with dqlite.create_pool(url, min_size=1, max_size=2) as pool:
        pool.resize(3, 4)
        await pool.wait(20)
        assert (pool.get_size(), pool.get_min_size(), pool.get_max_size()) == (3, 3, 4)
        pool.resize(0, 1)
        assert pool.get_size() == 1
        held = await pool.acquire()
        waiter = asyncio.create_task(pool.fetchval("select 1"))
        await asyncio.sleep(0)
        pool.resize(0, 2)
        assert await waiter == 1
        await pool.release(held)
        with pytest.raises(dqlite.ProgrammingError, match="sizes"):
            pool.resize(2, 1)


async def test_close_timeout(url):
    pool = await dqlite.create_pool(url)
    held = await pool.acquire()
    await pool.close(timeout=0.05)
    with pytest.raises(dqlite.InterfaceError, match="closed"):
        await held.fetchval("select 1")


async def test_commit_fails_after_close_has_rolled_back(url):
    async with dqlite.create_pool(url) as pool, pool.acquire() as conn:
        await conn.begin()
        await conn.execute("create table t(a)")
        await pool.close(timeout=0.01)

        with pytest.raises(dqlite.ClosedError):
            await conn.commit()
        await conn.rollback()


async def test_closed_connection_frees_its_place(url):
    async with dqlite.create_pool(url, max_size=1) as pool:
        closed = await pool.acquire()
        await closed.close()
        assert pool.get_size() == 0

        async with pool.acquire() as conn:
            await closed.close()
            await pool.release(closed)
            assert await conn.fetchval("select 1") == 1
            assert (pool.get_size(), pool.get_idle_size()) == (1, 0)


async def test_connection_that_a_thread_closes_serves_a_waiting_task(url, eventually):
    async with dqlite.create_pool(url, max_size=1) as pool:
        held = await pool.acquire()
        waiting = asyncio.create_task(pool.fetchval("select 1"))
        await eventually(lambda: pool.get_stats()["waiting"] == 1)

        await asyncio.to_thread(held.terminate)
        assert await waiting == 1


async def test_close_waits_for_a_task_that_has_not_begun(url):
    async def job(conn):
        async with conn.transaction():
            await conn.execute("create table t(a)")
        await pool.release(conn)

    async with dqlite.create_pool(url) as pool:
        task = asyncio.create_task(job(await pool.acquire()))
    assert task.result() is None


def test_commit_fails_after_the_pool_has_moved_to_another_loop(url):
    async def begin():
        pool = await dqlite.create_pool(url)
        conn = await pool.acquire()
        await conn.execute("begin")
        await conn.execute("create table t(a)")
        return pool, conn

    async def commit(pool, conn):
        async with pool:
            await pool.execute("select 1")
            with pytest.raises(dqlite.ClosedError):
                await conn.commit()

    asyncio.run(commit(*asyncio.run(begin())))


async def test_close_with_a_timeout_waits_for_a_connection_that_was_passed_on(url, eventually):
    pool = await dqlite.create_pool(url)
    passed_on = await pool.acquire()

    async def work():
        await eventually(pool.is_closed)
        assert await passed_on.fetchval("select 1") == 1
        await pool.release(passed_on)

    other = asyncio.create_task(work())
    await pool.close(3600)
    await other


async def test_max_lifetime(url):
    async with dqlite.create_pool(url, max_size=1, max_lifetime=0.001) as pool:
        for _ in range(2):
            await asyncio.sleep(0.01)  # at least the lifetime
            assert await pool.fetchval("select 1") == 1
        assert pool.get_stats()["opened"] >= 2
        assert pool.get_size() <= 1  # it may have expired again


async def test_cancelled_when_served(pool):
    held = [await pool.acquire() for _ in range(3)]
    waiter = asyncio.create_task(pool.fetchval("select 1"))
    next_one = asyncio.create_task(pool.fetchval("select 2"))
    await asyncio.sleep(0)
    await pool.release(held.pop())
    waiter.cancel()
    assert await next_one == 2
    for conn in held:
        await pool.release(conn)
    await asyncio.wait([waiter])
    assert pool.get_stats()["in_use"] == 0


async def test_max_idle(url, eventually):
    async with dqlite.create_pool(url, min_size=1, max_size=4, max_idle=0.2) as pool:
        held = [await pool.acquire() for _ in range(4)]
        assert pool.get_size() == 4
        for conn in held:
            await pool.release(conn)
        await eventually(lambda: pool.get_size() == 1)


async def test_expire_connections(pool):
    async with pool.acquire() as conn:
        before = conn.session_number
        await pool.expire_connections()
        assert await conn.fetchval("select 1") == 1
    assert await pool.fetchval("select 1") == 1
    assert before == 1
    assert pool.get_stats()["closed"] >= 1


async def test_failed_open_closes_all(addresses):
    with pytest.raises(dqlite.NoLeaderError):
        await dqlite.create_pool(addresses(1)[0], min_size=3, connect_timeout=0.3)


@pytest.mark.parametrize("sizes", [(-1, 1), (2, 1), (0, 0)])
def test_invalid_sizes(url, sizes):
    with pytest.raises(dqlite.ProgrammingError, match="sizes"):
        dqlite.create_pool(url, min_size=sizes[0], max_size=sizes[1])


async def test_open_pool_warns_when_collected(url):
    pool = await dqlite.create_pool(url)
    with pytest.warns(ResourceWarning, match="garbage-collected open"):
        del pool
        gc.collect()
    await asyncio.sleep(0)


async def test_no_descriptor_leak(url, resources, eventually):
    before = resources()
    for _ in range(5):
        async with dqlite.create_pool(url, min_size=5, max_size=5) as pool:
            await asyncio.gather(*(pool.fetchval("select 1") for _ in range(20)))
    await eventually(lambda: resources() <= before)


@pytest.mark.cluster
async def test_failover_loses_no_acknowledged_row(own_trio, eventually):
    numbers, acked, unknown, done = itertools.count(), set(), set(), asyncio.Event()

    async def write():
        while not done.is_set():
            assert await pool.fetchval("select count(*) from t") is not None
            number = next(numbers)
            try:
                await pool.execute("insert into t values (?)", number)
                acked.add(number)
            except dqlite.OutcomeUnknownError:
                unknown.add(number)

    async def kill():
        try:
            await eventually(lambda: len(acked) >= 100)
            killed = await asyncio.to_thread(own_trio.kill_leader)
            await eventually(lambda: killed.restarts and killed.state == "ready")
            goal = len(acked) + 100
            await eventually(lambda: len(acked) >= goal)
        finally:
            done.set()

    async with dqlite.create_pool(own_trio.addresses, max_size=8, database="app") as pool:
        await pool.execute("create table t(a)")
        await asyncio.gather(kill(), *(write() for _ in range(8)))
        found = [a for (a,) in await pool.fetch("select a from t")]
        assert pool.get_size() <= 8
    assert len(found) == len(set(found))
    assert acked <= set(found) <= acked | unknown


@pytest.mark.cluster
async def test_leader_change_is_followed(own_trio):
    async with dqlite.create_pool(own_trio.addresses, min_size=3, database="app") as pool:
        await pool.execute("create table t(a)")
        old = await asyncio.to_thread(own_trio.leader)
        await asyncio.to_thread(old.handover)
        assert await pool.fetchval("select count(*) from t") == 0
        await pool.execute("insert into t values (1)")
        async with pool.acquire() as conn:
            assert conn.address != old.address


def test_pool_moves_to_next_event_loop(url):
    pool = dqlite.create_pool(url, max_size=2)

    async def use(number):
        if number == 0:
            await pool
        assert await pool.fetchval("select ?", number) == number
        async with pool.acquire() as conn, conn.transaction():
            assert await conn.fetchval("select ?", number) == number

    for number in range(3):
        asyncio.run(use(number))
    trio.run(use, 3)
    asyncio.run(pool.close())


def test_pool_moves_while_connection_is_borrowed(url):
    """The other event loop still exists, but runs no more."""
    pool = dqlite.create_pool(url, max_size=1)
    first, second = asyncio.new_event_loop(), asyncio.new_event_loop()

    async def borrow():
        conn = await pool.acquire()
        await conn.begin()
        return conn

    async def use(conn):
        assert await pool.fetchval("select 1") == 1
        with pytest.raises(dqlite.InterfaceError):
            await conn.fetchval("select 1")
        await pool.release(conn)
        assert await pool.fetchval("select 2") == 2
        await pool.close()

    conn = first.run_until_complete(borrow())
    second.run_until_complete(use(conn))
    first.run_until_complete(asyncio.sleep(0.01))
    first.close()
    second.close()
