"""A transaction that the program has ended stays ended, whatever happens to the next session."""

import asyncio

import pytest
import trio
import trio.testing

import dqlite
import dqlite.aio

ENDLESS = """WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)
    SELECT count(*) FROM n"""


class Hook:
    """An `on_connect` that runs `action` in the next reconnection."""

    def __init__(self):
        self.action = None

    async def __call__(self, conn):
        self.conn = conn
        action, self.action = self.action, None
        if action is not None:
            await action()


@pytest.fixture
def hook():
    return Hook()


@pytest.fixture
async def conn(relay, database, hook):
    async with dqlite.aio.connect(relay.url(database), on_connect=hook) as conn:
        await conn.execute("CREATE TABLE t (a)")
        yield conn


@pytest.fixture
def cut(relay, conn, eventually):
    async def cut():
        relay.cut()
        await eventually(lambda: conn._core.session.closed)  # noqa: SLF001

    return cut


async def assert_writes_alone(conn, url):
    await conn.execute("INSERT INTO t VALUES (1)")
    assert not conn.in_transaction
    with dqlite.connect(url) as other:
        assert other.fetchval("SELECT sum(a) FROM t") == 1


@pytest.mark.parametrize("has_written", [False, True])
async def test_next_session_is_lost_in_on_connect(conn, url, relay, hook, cut, *, has_written):
    await conn.execute("BEGIN")
    if has_written:
        await conn.execute("INSERT INTO t VALUES (10)")
    await cut()
    await conn.execute("ROLLBACK")

    async def lose_new_session():
        new = hook.conn._core.session  # noqa: SLF001
        relay.cut()
        while not new.closed:  # noqa: ASYNC110 - no event reports that
            await asyncio.sleep(0.001)

    hook.action = lose_new_session
    await assert_writes_alone(conn, url)


async def test_block_is_cancelled_while_its_task_reconnects(conn, url, hook, cut):
    is_connecting, may_go_on, children = asyncio.Event(), asyncio.Event(), []

    async def wait():
        is_connecting.set()
        await may_go_on.wait()

    async def block():
        async with conn.transaction("deferred"):
            await cut()
            hook.action = wait
            children.append(asyncio.ensure_future(conn.execute("INSERT INTO t VALUES (10)")))
            await asyncio.Event().wait()

    task = asyncio.ensure_future(block())
    await is_connecting.wait()
    while not task.done():
        task.cancel()
        await asyncio.sleep(0)

    may_go_on.set()
    with pytest.raises(dqlite.OperationalError):
        await children[0]
    await assert_writes_alone(conn, url)


async def test_rollback_of_a_block_times_out_behind_its_task(conn, url):
    children = []

    async def block():
        async with conn.transaction("deferred", timeout=0.5):
            children.append(asyncio.ensure_future(conn.fetchval(ENDLESS, timeout=None)))
            await asyncio.sleep(0)
            raise KeyError

    with pytest.raises(KeyError):
        await block()
    assert not conn.in_transaction

    with pytest.raises(dqlite.OperationalError):
        await children[0]
    await assert_writes_alone(conn, url)


async def test_cancelled_statement_does_not_revive_an_ended_transaction(conn, url, cut):
    await conn.execute("BEGIN IMMEDIATE")
    await cut()
    await conn.execute("ROLLBACK")

    conn._core.abandoned("PRAGMA foreign_keys = ON")  # noqa: SLF001 - as for a new session
    await assert_writes_alone(conn, url)


async def test_cancellation_keeps_the_message_by_which_anyio_knows_it(conn):
    async def query():
        with pytest.raises(asyncio.CancelledError) as caught:
            await conn.fetchval(ENDLESS)
        return caught.value.args

    task = asyncio.ensure_future(query())
    await asyncio.sleep(0)
    task.cancel("by a scope")
    assert await task == ("by a scope",)


def test_trio_task_is_cancelled_just_after_it_has_got_its_turn(url):
    async def main():
        async with dqlite.aio.connect(url) as conn:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(wait_for_turn, conn)
                async with conn.transaction():
                    is_in_block.set()
                    await trio.testing.wait_all_tasks_blocked()
                nursery.cancel_scope.cancel()
            return await conn.fetchval("SELECT 1")

    async def wait_for_turn(conn):
        await is_in_block.wait()
        await conn.fetchval("SELECT 2")

    is_in_block = trio.Event()
    assert trio.run(main) == 1
