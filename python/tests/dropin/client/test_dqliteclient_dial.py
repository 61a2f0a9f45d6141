"""All traffic goes through the streams that `dial_func` opens."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pickle

import pytest

import dqlite
import dqlite.testing
from dqliteclient import (
    ClusterClient,
    ClusterPolicyError,
    ConnectionPool,
    DqliteConnectionError,
    connect,
    create_pool,
)

pytestmark = pytest.mark.cluster


class Tunnel:
    """Opens and records streams."""

    def __init__(self) -> None:
        self.dialled: list[str] = []

    async def __call__(self, address: str):
        self.dialled.append(address)
        host, port = address.rsplit(":", 1)
        return await asyncio.open_connection(host, int(port))


def sockets() -> int:
    """Return the number of open sockets; descriptors may be closed during the count."""
    count = 0
    for descriptor in os.listdir("/proc/self/fd"):
        with contextlib.suppress(FileNotFoundError):
            count += "socket:" in os.readlink(f"/proc/self/fd/{descriptor}")
    return count


@pytest.mark.parametrize("which", [0, 1, 2])
async def test_dial_func_reaches_leader_from_any_node(trio, which):
    tunnel = Tunnel()
    start = trio.addresses[which]
    conn = await connect(start, dial_func=tunnel)
    await conn.execute("CREATE TABLE IF NOT EXISTS dialled (v)")
    await conn.execute("INSERT INTO dialled VALUES (?)", [b"x" * 300_000])
    assert await conn.fetchval("SELECT length(v) FROM dialled LIMIT 1") == 300_000
    assert tunnel.dialled[0] == start
    assert tunnel.dialled[-1] == trio.leader().address
    await conn.close()


async def test_resources_are_released(trio):
    before = sockets()
    for _ in range(3):
        async with ConnectionPool(trio.addresses, dial_func=Tunnel()) as pool:
            assert await pool.fetchval("SELECT 1") == 1
        conn = await connect(trio.addresses[0], dial_func=Tunnel())
        await conn.close()
    deadline = asyncio.get_running_loop().time() + 20
    while sockets() > before:
        assert asyncio.get_running_loop().time() < deadline
        await asyncio.sleep(0.01)


async def test_pool_uses_dial_func(trio):
    tunnel = Tunnel()
    pool = await create_pool([trio.addresses[0]], min_size=2, dial_func=tunnel)
    async with pool.acquire() as conn:
        assert await conn.fetch("SELECT 1 AS a") == [{"a": 1}]
    assert trio.leader().address in tunnel.dialled
    await pool.close()


@pytest.fixture(scope="module")
def flipping(tmp_path_factory):
    """A cluster whose leader the tests change."""
    with dqlite.testing.Cluster(tmp_path_factory.mktemp("flipping")) as cluster:
        yield cluster


@pytest.mark.parametrize("store", ["leader", "host names"])
async def test_pool_follows_a_leader_whose_address_is_not_in_the_store(flipping, store):
    names = [address.replace("127.0.0.1", "localhost") for address in flipping.addresses]
    addresses = [flipping.leader().address] if store == "leader" else names
    async with ConnectionPool(addresses, dial_func=Tunnel()) as pool:
        flipping.flip_leader()
        await pool.execute("CREATE TABLE IF NOT EXISTS followed (v)")


async def test_pool_dials_a_new_leader_once_the_policy_accepts_it(flipping):
    tunnel, first = Tunnel(), flipping.leader().address
    allowed = {first}
    pool = ConnectionPool(
        [first], min_size=2, dial_func=tunnel, redirect_policy=allowed.__contains__
    )
    async with pool:
        leader = flipping.flip_leader().address
        for _ in range(2):  # in a statement on the old session, and when a session is opened
            with pytest.raises(ClusterPolicyError, match=f"{leader} rejected"):
                await pool.execute("CREATE TABLE IF NOT EXISTS followed (v)")
        assert set(tunnel.dialled) == {first}

        allowed.add(leader)
        assert await asyncio.gather(*(pool.fetchval("SELECT 1") for _ in range(4))) == [1] * 4


@pytest.mark.parametrize("is_borrowed", [False, True])
async def test_second_connect_uses_dial_func_and_policy(server, is_borrowed):
    tunnel, allowed = Tunnel(), {server.address}
    cluster = ClusterClient.from_addresses(
        [server.address], dial_func=tunnel, redirect_policy=allowed.__contains__
    )
    async with contextlib.AsyncExitStack() as stack:
        if is_borrowed:
            pool = await stack.enter_async_context(ConnectionPool(cluster=cluster))
            conn = await stack.enter_async_context(pool.acquire())
        else:
            conn = await stack.enter_async_context(await cluster.connect())
        conn._executor.session.terminate()  # noqa: SLF001 - as if the node had closed it

        allowed.clear()
        with pytest.raises(ClusterPolicyError, match=f"{server.address} rejected"):
            await conn.connect()

        allowed.add(server.address)
        tunnel.dialled.clear()
        await conn.connect()
        assert await conn.fetchval("SELECT 1") == 1
        assert server.address in tunnel.dialled


async def test_second_session_of_a_borrowed_connection_ends_with_its_block(server, database):
    async with ConnectionPool([server.address], database=database) as pool:
        async with pool.acquire() as conn:
            conn._executor.session.terminate()  # noqa: SLF001 - as if the node had closed it
            await conn.connect()
            await conn.execute("BEGIN IMMEDIATE")
        await pool.execute("CREATE TABLE t (x)")


async def test_administration_uses_dial_func(trio):
    tunnel = Tunnel()
    cluster = ClusterClient.from_addresses(trio.addresses[:1], dial_func=tunnel)
    assert await cluster.find_leader() == trio.leader().address
    assert len(await cluster.cluster_info()) == 3
    async with cluster.open_admin_connection(trio.addresses[1]) as admin:
        assert (await admin.get_leader())[1] == trio.leader().address
    conn = await cluster.connect()
    assert await conn.fetchval("SELECT 1") == 1
    await conn.close()
    assert set(tunnel.dialled) <= set(trio.addresses)
    with pytest.raises(dqlite.NotSupportedError, match="dial_func"):
        await cluster.describe()


async def test_dial_func_failure_is_reported():
    async def fail(address: str):
        text = "no way to " + address
        raise OSError(text)

    async def hang(address: str):
        await asyncio.Event().wait()

    with pytest.raises(DqliteConnectionError, match=r"Failed to connect to h:1: no way to h:1"):
        await connect("h:1", dial_func=fail)
    with pytest.raises(DqliteConnectionError, match=r"Connection to h:1 timed out") as caught:
        await connect("h:1", dial_func=hang, dial_timeout=0.05)
    assert pickle.loads(pickle.dumps(caught.value)).stage == "dial"
