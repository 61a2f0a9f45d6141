"""Details in which programs can tell dqlite-client and dqlite-dbapi from their drop-ins."""

from __future__ import annotations

import asyncio
import pickle
import sqlite3
import sys
from types import SimpleNamespace
from typing import Any, cast

import pytest

import dqlite
import dqliteclient
import dqlitedbapi
from dqliteclient import ClusterClient, DqliteConnectionError, NodeInfo, retry_with_backoff


class SilentStore:
    async def get_nodes(self) -> Any:
        await asyncio.Event().wait()

    async def set_nodes(self, nodes: Any) -> None:
        raise NotImplementedError


def failing(raised: list[Exception], cls: type[Exception] = DqliteConnectionError) -> Any:
    """Return a function that always fails, and records its exceptions."""

    async def fail() -> None:
        raised.append(cls(f"attempt {len(raised)}"))
        raise raised[-1]

    return fail


async def dial(address: str) -> Any:
    return await asyncio.open_connection(*dqliteclient.parse_address(address))


@pytest.mark.parametrize("method", ["find_leader", "leader_info", "cluster_info", "connect"])
async def test_silent_node_store_times_out(method: str) -> None:
    cluster = ClusterClient(SilentStore(), dial_timeout=0.01)
    with pytest.raises(TimeoutError, match="node store"):
        await asyncio.wait_for(getattr(cluster, method)(), 30)


async def test_pool_timeout_limits_the_first_connect() -> None:
    pool = dqliteclient.ConnectionPool(node_store=SilentStore(), timeout=0.01, dial_timeout=3600)
    with pytest.raises(DqliteConnectionError, match="Timed out creating"):
        await asyncio.wait_for(pool.fetchval("SELECT 1"), 30)


async def test_pool_uses_a_store_that_is_false(node) -> None:
    class Sized(dqliteclient.MemoryNodeStore):
        def __len__(self) -> int:
            return 0

    async with dqliteclient.ConnectionPool(node_store=Sized([node.address])) as pool:
        assert await pool.fetchval("SELECT 1") == 1


def test_pool_refuses_a_dial_func_that_it_would_ignore() -> None:
    with pytest.raises(ValueError, match="dial_func"):
        dqliteclient.ConnectionPool(cluster=ClusterClient(SilentStore()), dial_func=dial)


async def test_yaml_store_follows_its_file_after_a_cancelled_write(tmp_path) -> None:
    store = dqliteclient.YamlNodeStore(tmp_path / "cluster.yaml")
    nodes = (NodeInfo(1, "127.0.0.1:1", dqlite.Role.VOTER),)
    write = asyncio.create_task(store.set_nodes(nodes))
    await asyncio.sleep(0)
    write.cancel()

    async def follows() -> None:
        while await store.get_nodes() != nodes:  # noqa: ASYNC110 - a store has no event
            await asyncio.sleep(0.01)

    await asyncio.wait_for(follows(), 20)
    assert await dqliteclient.YamlNodeStore(store.path).get_nodes() == nodes


@pytest.mark.parametrize("dial_func", [None, dial])
async def test_admin_connection_to_dead_node_fails_before_the_block(addresses, dial_func) -> None:
    (dead,) = addresses(1)
    opening = ClusterClient.from_addresses([dead], dial_func=dial_func).open_admin_connection(dead)
    with pytest.raises(DqliteConnectionError, match=f"Failed to connect to {dead}"):
        await opening.__aenter__()


@pytest.mark.cluster
async def test_admin_connection_describes_and_weighs_its_own_node(trio) -> None:
    cluster, follower = ClusterClient.from_addresses(trio.addresses), trio.follower().address
    async with cluster.open_admin_connection(follower) as admin:
        await admin.weight(7)
        assert (await cluster.describe(address=follower)).weight == 7
        assert (await admin.describe()).weight == 7
    assert (await cluster.describe()).weight == 0


@pytest.mark.skipif(sys.version_info < (3, 11), reason="Python 3.10 has no exception groups")
@pytest.mark.parametrize("attempts", [3, 1100])
async def test_last_error_of_retries_names_the_earlier_ones(attempts: int) -> None:
    raised: list[Exception] = []
    with pytest.raises(DqliteConnectionError) as caught:
        await retry_with_backoff(failing(raised), max_attempts=attempts, max_delay=0)
    group: Any = caught.value.__cause__
    assert (caught.value, len(raised)) == (raised[-1], attempts)
    assert list(group.exceptions[:20]) == raised[:20]
    assert len(group.exceptions) == min(attempts, 21)


async def test_no_attempt_starts_after_max_elapsed_seconds() -> None:
    raised: list[Exception] = []
    with pytest.raises(DqliteConnectionError):
        await retry_with_backoff(failing(raised), base_delay=10, max_elapsed_seconds=0.05)
    assert len(raised) == 1


async def test_errors_of_dqlite_are_retried_too() -> None:
    raised: list[Exception] = []
    with pytest.raises(dqlite.NoLeaderError):
        await retry_with_backoff(failing(raised, dqlite.NoLeaderError), max_delay=0)
    assert len(raised) == 5


@pytest.mark.parametrize("dial_func", [None, dial])
async def test_error_without_text_of_a_server_has_no_raw_message(addresses, dial_func) -> None:
    with pytest.raises(DqliteConnectionError) as caught:
        await dqliteclient.connect(addresses(1)[0], timeout=0.2, dial_func=dial_func)
    copy = pickle.loads(pickle.dumps(caught.value))
    assert (type(copy), str(copy)) == (type(caught.value), str(caught.value))
    assert copy.raw_message is None


async def test_errors_of_statements_are_those_of_sqlite3(node) -> None:
    async with dqliteclient.DqliteConnection(node.address) as conn:
        with pytest.raises(sqlite3.OperationalError) as caught:
            await conn.fetch("SELECT * FROM nowhere")
    assert isinstance(caught.value, dqliteclient.OperationalError)
    assert caught.value.raw_message == "no such table: nowhere"
    assert caught.value.args == (str(caught.value), 1)


def test_base_error_has_only_the_raw_message_that_it_is_given() -> None:
    assert dqliteclient.DqliteError("text").raw_message is None
    assert dqliteclient.DqliteError("text", raw_message="raw").raw_message == "raw"


async def test_types_of_rows_are_members_of_value_type(node) -> None:
    async with dqliteclient.DqliteConnection(node.address) as conn:
        _, _, (types,), _ = await conn.query_raw_typed("SELECT 1, 1.5, '', x'', NULL")
    assert [cast("Any", tag).name for tag in types] == ["INTEGER", "FLOAT", "TEXT", "BLOB", "NULL"]


def row_of(**values: Any) -> dqlitedbapi.Row:
    cursor = SimpleNamespace(description=[(name,) for name in values])
    return dqlitedbapi.Row(cursor, tuple(values.values()))


def test_row_name_means_the_first_column_in_any_ascii_case() -> None:
    row = row_of(x=1, X=2, ä=3)
    assert (row["X"], row["x"], row["ä"], row.get("Ä"), row[1], row[1:]) == (
        1,
        1,
        3,
        None,
        2,
        (2, 3),
    )
    assert (row.keys(), list(row), len(row)) == (["x", "X", "ä"], [1, 2, 3], 3)
    with pytest.raises(KeyError):
        row["Ä"]


def test_row_takes_its_values_under_either_name() -> None:
    cursor = SimpleNamespace(description=[("a",)])
    assert dqlitedbapi.Row(cursor, values=[1]) == dqlitedbapi.Row(cursor, row=[1]) == row_of(a=1)
    for wrong in {}, {"row": [1], "values": [1]}:
        with pytest.raises(TypeError, match="either row or values"):
            dqlitedbapi.Row(cursor, **wrong)


def test_rows_are_equal_with_equal_names_and_values() -> None:
    assert row_of(a=1) == row_of(a=1) == pickle.loads(pickle.dumps(row_of(a=1))) == (1,)
    assert len({row_of(a=1), row_of(a=1), row_of(b=1), row_of(a=2)}) == 3
    assert repr(row_of(a=1, b="x")) == "Row(a=1, b='x')"
