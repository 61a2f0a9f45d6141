"""Errors of a session that the node has closed contain the reason and the name of the option."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

import dqlite
import dqlite.aio
import dqlite.aio.dbapi
import dqlite.dbapi

REASON = r"idle in a transaction .*idle_in_transaction_timeout"


@pytest.fixture(scope="module")
def hasty(addresses, tmp_path_factory):
    """A node that ends a session after half a second without a statement in a transaction."""
    path = tmp_path_factory.mktemp("hasty")
    with dqlite.Node(addresses(1)[0], path, idle_in_transaction_timeout=0.5) as node:
        yield node


def url_of(node):
    return f"dqlite://{node.address}/app"


def wait_for_write_lock(node):
    """Return when the node has ended the transaction of the other connection."""
    with dqlite.connect(url_of(node), busy_timeout=20, timeout=30) as conn, conn.transaction():
        pass


def test_idle_transaction_is_the_reason_of_the_error(hasty):
    with dqlite.connect(url_of(hasty)) as conn:
        conn.execute("begin immediate")
        wait_for_write_lock(hasty)
        for _ in range(2):
            with pytest.raises(dqlite.OperationalError, match=REASON):
                conn.execute("select 1")
        conn.rollback()
        assert conn.fetchval("select 1") == 1


def test_pep249_error_has_the_reason(hasty):
    with contextlib.closing(dqlite.dbapi.connect(url_of(hasty), reconnect=False)) as conn:
        conn.execute("begin immediate")
        wait_for_write_lock(hasty)
        with pytest.raises(dqlite.OperationalError, match=REASON):
            conn.execute("select 1")


def test_paused_cursor_names_the_option(addresses, tmp_path):
    rows = "with recursive n(i) as (select 1 union all select i from n) select zeroblob(999) from n"
    node = dqlite.Node(addresses(1)[0], tmp_path, progress_timeout=0.2)
    with node, dqlite.connect(url_of(node)) as conn:
        conn.execute("begin immediate")
        cursor = conn.execute(rows)
        wait_for_write_lock(node)
        with pytest.raises(dqlite.OperationalError, match="progress_timeout"):
            cursor.fetchall()


def test_stopped_node_is_the_reason_of_the_error(addresses, tmp_path):
    node = dqlite.Node(addresses(1)[0], tmp_path)
    with node, dqlite.connect(url_of(node)) as conn:
        conn.execute("begin")
        conn.execute("select 1")  # else the transaction would begin again
        node.stop()
        with pytest.raises(dqlite.OperationalError, match="the node was stopped; connect again"):
            conn.execute("select 1")


@pytest.mark.parametrize("connect", [dqlite.aio.connect, dqlite.aio.dbapi.connect])
async def test_asyncio_error_has_the_reason(hasty, connect):
    async with connect(url_of(hasty)) as conn:
        await conn.execute("begin immediate")
        await asyncio.to_thread(wait_for_write_lock, hasty)
        with pytest.raises(dqlite.OperationalError, match=REASON):
            await conn.execute("select 1")
