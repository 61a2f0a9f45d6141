"""A cluster that is protected by one secret."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import dqlite

SECRET = "b7e4a90c52d1436f8e0b6fd93c7a1258"
OTHER = "5a0c93e17b264fd8a1e03bd2c6f94857"


@pytest.fixture(scope="module")
def node(
    addresses: Callable[[int], list[str]], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[dqlite.Node]:
    directory = tmp_path_factory.mktemp("secret")
    with dqlite.Node(addresses(1)[0], directory / "n1", secret=SECRET) as node:
        yield node


def test_clients_need_the_secret(node, tmp_path):
    file = tmp_path / "secret"
    file.write_text(f"{SECRET}\n")
    for secret in (SECRET, file):
        with dqlite.connect(node.address, secret=secret) as conn:
            assert conn.fetchval("SELECT 1") == 1
    with dqlite.connect(f"dqlite://{node.address}/app?secret={SECRET}") as conn:
        assert conn.fetchval("SELECT 1") == 1
    for wrong in ({}, {"secret": OTHER}):
        with pytest.raises(dqlite.NoLeaderError, match="tls") as caught:
            dqlite.connect(node.address, **wrong)
        assert OTHER not in str(caught.value)


def test_node_and_client_give_their_secret_to_connections(node):
    with dqlite.connect(node) as conn:
        assert conn.fetchval("SELECT 1") == 1
    with dqlite.connect(node.url) as conn:
        assert conn.fetchval("SELECT 1") == 1
    with dqlite.Client([node.address], secret=SECRET) as client:
        assert client.leader().address == node.address
        with dqlite.connect(client) as conn:
            assert conn.fetchval("SELECT 1") == 1


def test_asyncio_pool_takes_secret(node):
    async def query():
        async with dqlite.create_pool([node.address], secret=SECRET) as pool:
            return await pool.fetchval("SELECT 1")

    assert asyncio.run(query()) == 1


def test_environment_has_secret_for_nodes_and_clients(addresses, tmp_path, monkeypatch):
    monkeypatch.setenv("DQLITE_SECRET", SECRET)
    with dqlite.Node(addresses(1)[0], tmp_path / "n1") as node:
        with dqlite.connect([node.address]) as conn:
            assert conn.fetchval("SELECT 1") == 1
        with pytest.raises(dqlite.NoLeaderError, match="tls"):
            dqlite.connect(f"dqlite://{node.address}?secret=")


def test_weak_secret_is_refused_and_not_shown(tmp_path):
    with pytest.raises(dqlite.ProgrammingError, match="dqlite secret new") as caught:
        dqlite.connect("127.0.0.1:9001", secret="hunter2")
    assert "hunter2" not in str(caught.value)
    with pytest.raises(dqlite.Error, match="dqlite secret new") as caught:
        dqlite.Node("127.0.0.1:9001", Path(tmp_path) / "n1", secret="hunter2")
    assert "hunter2" not in str(caught.value)
