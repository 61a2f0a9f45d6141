"""A write that is cancelled or times out ends that write, and never the node."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random

import pytest

import dqlite
from dqlite.testing import Cluster

pytestmark = pytest.mark.cluster

LARGE = "insert into t values (1, zeroblob(5000000))"  # a checkpoint follows its commit
TIMEOUT_S = 1


def in_transaction(conn):
    conn.begin()
    conn.execute(LARGE)
    conn.execute("commit", timeout=TIMEOUT_S)


WRITES = {
    "single": lambda conn: conn.execute(LARGE, timeout=TIMEOUT_S),
    "returning": lambda conn: conn.fetch(f"{LARGE} returning id", timeout=TIMEOUT_S),
    "batch": lambda conn: conn.execute_batch([LARGE, "delete from t where 0"], timeout=TIMEOUT_S),
    "transaction": in_transaction,
}


@pytest.fixture(scope="module")
def patient(tmp_path_factory):
    """A cluster that keeps its leader while the followers are frozen."""
    with Cluster(tmp_path_factory.mktemp("patient"), network_latency_ms=500) as cluster:
        yield cluster


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_write_times_out_while_it_is_replicated(patient, database, write):
    leader = patient.wait_for_leader()
    followers = [node for node in patient.nodes if node is not leader]
    pid = leader.pid
    with dqlite.connect(patient.url(database)) as conn:
        conn.execute("create table t(id integer primary key, v)")
        try:
            for node in followers:
                patient.pause(node)
            with pytest.raises(dqlite.Error):
                write(conn)
        finally:
            for node in followers:
                patient.resume(node)
        with dqlite.connect(patient.url(database), busy_timeout=60) as other:
            other.execute("insert into t values (2, 2)")
            assert other.fetchval("pragma integrity_check") == "ok"
    assert leader.pid == pid


@pytest.mark.long
async def test_impatient_callers_crash_no_node(own_trio):
    pids = [node.pid for node in own_trio.nodes]
    async with dqlite.create_pool(own_trio.url("app")) as pool:
        await pool.execute("create table t(id integer primary key, v)")
        for number in range(150):
            write = pool.execute("replace into t values (?, ?)", number % 5, os.urandom(300_000))
            with contextlib.suppress(asyncio.TimeoutError, dqlite.Error):
                await asyncio.wait_for(write, random.uniform(0.0005, 0.008))
            await asyncio.sleep(0.01)
        assert await pool.fetchval("pragma integrity_check") == "ok"
    assert [node.pid for node in own_trio.nodes] == pids


@pytest.mark.parametrize("begin", ["select 1", "begin"])
def test_timeout_while_rows_are_read_ends_the_query(url, begin):
    numbers = "with recursive n(i) as (select 1 union all select i + 1 from n) select i from n"
    with dqlite.connect(url, timeout=2) as conn:
        conn.execute(begin)
        cursor = conn.execute(f"{numbers} where i < 10000 or i < 0")
        assert cursor.fetchone() == (1,)
        with pytest.raises(dqlite.StatementTimeoutError):
            cursor.fetchall()
        conn.rollback()
        assert conn.fetchval("select 1") == 1
