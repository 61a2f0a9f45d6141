"""The redirect policy decides before a connection is opened, and a cancelled search stops."""

from __future__ import annotations

import asyncio
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest

import dqlite
from dqliteclient import ClusterClient, ClusterPolicyError, allowlist_policy, create_pool

LEADER, CLIENT = 0, 1
FAILURE, SERVER, WELCOME = 0, 1, 2


def frame(kind: int, body: bytes) -> bytes:
    return struct.pack("<IBBH", len(body) // 8, kind, 0, 0) + body


def padded(text: str) -> bytes:
    raw = text.encode() + b"\0"
    return raw + bytes(-len(raw) % 8)


def address_of(server: asyncio.Server) -> str:
    host, port = server.sockets[0].getsockname()[:2]
    return f"{host}:{port}"


class Cluster:
    """A follower that names a leader, and that leader, which only counts connections."""

    follower: str
    leader: str
    connections = 0

    async def lead(self, _reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        writer.close()

    async def follow(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        replies = {
            LEADER: frame(SERVER, struct.pack("<Q", 2) + padded(self.leader)),
            CLIENT: frame(WELCOME, struct.pack("<Q", 15000)),
        }
        other = frame(FAILURE, struct.pack("<Q", 10250) + padded("not leader"))
        try:
            await reader.readexactly(8)
            while True:
                words, kind, _, _ = struct.unpack("<IBBH", await reader.readexactly(8))
                await reader.readexactly(8 * words)
                writer.write(replies.get(kind, other))
        except (asyncio.IncompleteReadError, ConnectionError):
            writer.close()


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    made = Cluster()
    leader = await asyncio.start_server(made.lead, "127.0.0.1", 0)
    follower = await asyncio.start_server(made.follow, "127.0.0.1", 0)
    made.leader, made.follower = address_of(leader), address_of(follower)
    yield made
    leader.close()
    follower.close()


async def dial(address: str) -> Any:
    host, _, port = address.rpartition(":")
    return await asyncio.open_connection(host, int(port))


CALLS: dict[str, Callable[[ClusterClient], Awaitable[Any]]] = {
    "find_leader": lambda client: client.find_leader(),
    "leader_info": lambda client: client.leader_info(),
    "connect": lambda client: client.connect(max_attempts=1),
    "create_pool": lambda client: create_pool(cluster=client, max_attempts=1),
    "cluster_info": lambda client: client.cluster_info(),
    "describe": lambda client: client.describe(),
    "add_node": lambda client: client.add_node(3, "127.0.0.1:9"),
}


@pytest.mark.parametrize(
    ("name", "dial_func"),
    # `describe` is not supported with a dial_func.
    [(name, None) for name in CALLS] + [(name, dial) for name in CALLS if name != "describe"],
)
async def test_rejected_leader_is_never_dialled(
    cluster: Cluster, name: str, dial_func: Any
) -> None:
    client = ClusterClient.from_addresses(
        [cluster.follower],
        timeout=2,
        redirect_policy=allowlist_policy([cluster.follower]),
        dial_func=dial_func,
    )
    with pytest.raises(ClusterPolicyError, match=f"{cluster.leader}.*rejected"):
        await CALLS[name](client)
    assert cluster.connections == 0


async def test_policy_of_the_call_replaces_that_of_the_client(cluster: Cluster) -> None:
    client = ClusterClient.from_addresses([cluster.follower], timeout=1)
    with pytest.raises(ClusterPolicyError):
        await client.find_leader(policy=allowlist_policy([]))
    assert cluster.connections == 0


async def test_failing_policy_rejects(cluster: Cluster) -> None:
    def fail(_address: str) -> bool:
        raise KeyError

    client = ClusterClient.from_addresses([cluster.follower], timeout=1, redirect_policy=fail)
    with pytest.raises(ClusterPolicyError):
        await client.find_leader()
    assert cluster.connections == 0


@pytest.mark.parametrize("name", ["find_leader", "connect", "create_pool"])
async def test_cancelled_search_stops(name: str) -> None:
    connections = 0
    asked = asyncio.Event()

    def refuse(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal connections
        connections += 1
        asked.set()
        writer.close()

    server = await asyncio.start_server(refuse, "127.0.0.1", 0)
    search = asyncio.ensure_future(
        CALLS[name](ClusterClient.from_addresses([address_of(server)], timeout=10))
    )
    await asyncio.wait_for(asked.wait(), 10)
    search.cancel()
    with pytest.raises(asyncio.CancelledError):
        await search
    await asyncio.sleep(0.3)  # a request that was under way
    before = connections
    await asyncio.sleep(1.5)  # the longest pause between two rounds of a search is a second
    assert connections == before
    server.close()


@pytest.mark.parametrize("dial_func", [None, dial])
@pytest.mark.parametrize("name", CALLS)
async def test_policy_is_asked_about_a_leader_of_the_store(
    server: dqlite.Node, name: str, dial_func: Any
) -> None:
    client = ClusterClient.from_addresses(
        [server.address], redirect_policy=allowlist_policy([]), dial_func=dial_func
    )
    with pytest.raises(ClusterPolicyError, match=f"{server.address} rejected"):
        await CALLS[name](client)


@pytest.mark.parametrize("dial_func", [None, dial])
async def test_pool_asks_the_policy_about_each_new_session(
    server: dqlite.Node, dial_func: Any
) -> None:
    allowed = {server.address}
    pool = await create_pool(
        [server.address], redirect_policy=allowed.__contains__, dial_func=dial_func
    )
    async with pool, pool.acquire():
        allowed.clear()
        with pytest.raises(ClusterPolicyError, match=f"{server.address} rejected"):
            await pool.fetchval("SELECT 1")

        allowed.add(server.address)
        assert await pool.fetchval("SELECT 1") == 1
