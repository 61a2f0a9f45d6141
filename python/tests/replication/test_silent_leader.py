"""A leader that freezes: its connections stay open, and another node leads.

It stays frozen and the calls have no timeout, so a call returns only if it notices the next leader.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Iterator
from pathlib import Path

import pytest

import dqlite
import dqlite.aio
import dqlite.testing

SLOW_QUERY = """
    WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 5000000)
    SELECT count(*) FROM c
"""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[dqlite.testing.Cluster]:
    with dqlite.testing.Cluster(tmp_path) as cluster:
        with dqlite.connect(cluster.url("app")) as connection:
            connection.execute("CREATE TABLE t (n)")
        yield cluster


async def done(result):
    return await result if inspect.isawaitable(result) else result


def freeze(cluster: dqlite.testing.Cluster) -> None:
    frozen = cluster.pause()
    cluster.wait_for_leader(other_than=frozen)


@pytest.mark.long
def test_read_continues_at_next_leader(cluster):
    with dqlite.connect(cluster.url("app"), timeout=None) as connection:
        assert connection.fetchval(SLOW_QUERY) == 5_000_000
        freeze(cluster)
        assert connection.fetchval("SELECT count(*) FROM t") == 0


@pytest.mark.long
def test_next_leader_may_be_behind_a_socket(cluster):
    leader = cluster.leader()
    hosts = [it.socket_path for it in cluster.nodes if it is not leader]
    with dqlite.connect([*hosts, leader.address], database="app", timeout=None) as connection:
        connection.execute("INSERT INTO t VALUES (1)")
        freeze(cluster)
        assert connection.fetchval("SELECT count(*) FROM t") == 1


def test_write_has_unknown_outcome_without_reconnection(cluster):
    with dqlite.connect(cluster.url("app"), timeout=None, reconnect=False) as connection:
        freeze(cluster)
        with pytest.raises(dqlite.OutcomeUnknownError, match="leads now"):
            connection.execute("INSERT INTO t VALUES (1)")


@pytest.mark.long
@pytest.mark.parametrize("connect", [dqlite.connect, dqlite.aio.connect], ids=["sync", "aio"])
async def test_statement_is_not_blocked_after_two_silent_leaders(cluster, connect):
    insert = "INSERT INTO t VALUES (1)"
    connection = await done(connect(cluster.url("app"), timeout=None))
    try:
        for _ in range(2):
            # In a transaction, the client does not send the statement to the next leader.
            await done(connection.begin())
            await done(connection.fetchval("SELECT count(*) FROM t"))

            # A node that has just been resumed may still name itself as the leader.
            (frozen,) = (node for node in cluster.nodes if node.address == connection.address)
            cluster.pause(frozen)
            cluster.wait_for_leader(other_than=frozen)
            with pytest.raises(dqlite.ConnectionFailedError, match="leads now"):
                await done(connection.execute(insert))

            cluster.resume(frozen)
            await done(connection.rollback())

        await done(connection.execute(insert))
        assert await done(connection.fetchval("SELECT count(*) FROM t")) == 1
    finally:
        await done(connection.close())


@pytest.mark.long
@pytest.mark.parametrize("connect", [dqlite.connect, dqlite.aio.connect], ids=["sync", "aio"])
async def test_next_leader_tells_the_outcome_of_a_sent_write(cluster, connect):
    connection = await done(connect(cluster.url("app"), timeout=None))
    try:
        # The first write of a session is not sent before the leader has told its position.
        await done(connection.execute("INSERT INTO t VALUES (1)"))
        cluster.pause()
        await done(connection.execute("INSERT INTO t VALUES (2)"))
        assert await done(connection.fetchval("SELECT sum(n) FROM t")) == 3
    finally:
        await done(connection.close())


@pytest.mark.long
def test_asyncio_calls_notice_next_leader(cluster):
    async def use():
        async with (
            dqlite.aio.connect(cluster.url("app"), timeout=None) as reader,
            dqlite.aio.connect(cluster.url("app"), timeout=None) as writer,
        ):
            assert await reader.fetchval(SLOW_QUERY) == 5_000_000
            await asyncio.to_thread(freeze, cluster)
            assert await reader.fetchval("SELECT count(*) FROM t") == 0
            await writer.execute("INSERT INTO t VALUES (1)")
            assert await reader.fetchval("SELECT count(*) FROM t") == 1

    asyncio.run(use())
