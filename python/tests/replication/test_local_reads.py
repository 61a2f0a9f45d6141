"""Reads from the memory of any node, on a real cluster."""

from __future__ import annotations

import asyncio
import itertools
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

import dqlite
import dqlite.aio
from dqlite.testing import Cluster

pytestmark = pytest.mark.cluster


@pytest.fixture
def target(trio, database):
    """The URL of a database with one table on the cluster."""
    url = f"dqlite://{','.join(trio.addresses)}/{database}"
    with dqlite.connect(url) as conn:
        conn.execute("create table t(id integer primary key, a)")
    return url


def follower(trio):
    leader = trio.leader()
    return next(node for node in trio.nodes if node is not leader)


@pytest.mark.long
def test_embedded_node_answers_and_has_own_writes(trio, target, database, until):
    node = follower(trio)
    with dqlite.connect(node, database=database) as conn:
        local = conn.with_consistency("local")
        for number in range(1, 101):
            conn.execute("insert into t(a) values (?)", number)
            assert local.fetchval("select max(a) from t") == number
        assert local.address == node.address != conn.address
        assert local.consistency == "local"
        until(lambda: (age := local.staleness()) is not None and age < 10)


def test_local_connection_refuses_writes(target, until):
    with dqlite.connect(target, consistency="local") as local:
        until(lambda: local.fetch("select a from t") == [])  # it did not create the table itself
        with pytest.raises(dqlite.ReadOnlyError):
            local.execute("insert into t(a) values (1)")
        with pytest.raises(dqlite.ReadOnlyError):
            local.begin()
        assert local.fetch("select a from t") == []


@pytest.mark.long
async def test_asyncio_pool_reads_locally(trio, target, database):
    async with dqlite.create_pool(follower(trio), database=database) as pool:
        local = pool.with_consistency("local", max_staleness=20)
        for number in range(1, 101):
            await pool.execute("insert into t(a) values (?)", number)
            assert await local.fetchval("select max(a) from t") == number
        async with local.acquire() as borrowed:
            age = await borrowed.staleness()
            assert age is not None
            assert age < 10


def test_url_and_environment_choose_level(target, monkeypatch, until):
    with dqlite.connect(f"{target}?consistency=local&max_staleness=20s") as local:
        assert local.consistency == "local"
        until(lambda: local.fetchval("select count(*) from t") == 0)
    monkeypatch.setenv("DQLITE_URL", target)
    monkeypatch.setenv("DQLITE_CONSISTENCY", "local")
    with dqlite.connect() as local:
        assert local.consistency == "local"


@pytest.mark.long
def test_local_reads_go_on_without_leader(own_trio, until):
    leader = own_trio.leader()
    others = [node for node in own_trio.nodes if node is not leader]
    with dqlite.connect(own_trio.addresses, database="app") as conn:
        conn.execute("create table t(a)")
        conn.execute("insert into t values (7)")
        for node in others[1:]:
            node.stop()
        with dqlite.connect(others[0], database="app", consistency="local") as local:
            until(lambda: local.fetchval("select a from t") == 7)
            own_trio.pause(leader)
            try:
                for _ in range(100):
                    assert local.fetchval("select a from t", timeout=5) == 7
                until(lambda: (age := local.staleness()) is None or age > 1)
            finally:
                own_trio.resume(leader)


@pytest.mark.long
def test_frozen_node_is_replaced(own_trio, until):
    with dqlite.connect(own_trio.addresses, database="app") as conn:
        conn.execute("create table t(a)")
        node = follower(own_trio)

        # A connection leaves a node that has no data yet.
        def has_table():
            with dqlite.connect(node, database="app", consistency="local") as local:
                return local.fetch("select a from t") == [] and local.address == node.address

        until(has_table)
        with dqlite.connect(node, database="app", consistency="local", timeout=30) as local:
            assert local.fetch("select a from t") == []
            assert local.address == node.address
            own_trio.pause(node)
            try:
                assert local.fetch("select a from t") == []
                assert local.address != node.address
            finally:
                own_trio.resume(node)


@pytest.mark.long
def test_local_query_reads_its_own_table_after_a_snapshot_that_hides_a_drop(
    tmp_path, addresses, until
):
    def create(*tables):
        with leader.connect("app") as conn:
            for table in tables:
                conn.execute(f"create table {table} as select '{table}' as v")

    def shorten_log():
        # The node writes snapshots in the background. The first new one may be under way already.
        seen = set((tmp_path / "1").glob("snapshot-*.meta"))
        wanted = len(seen) + 3
        with leader.connect("other") as conn:

            def write():
                conn.execute(f"pragma user_version = {next(versions)}")
                seen.update((tmp_path / "1").glob("snapshot-*.meta"))
                return len(seen) >= wanted

            until(write)

    def has_arrived(table):
        with dqlite.connect(node, database="app", consistency="local") as new:
            newest = new.fetchval("select name from sqlite_schema order by rowid desc")
            # The leader answers while the node has not caught up.
            return (newest, new.address) == (table, second)

    versions = itertools.count(1)
    first, second = addresses(2)
    options = {"snapshot_threshold": 16, "snapshot_trailing": 16, "manage_roles": False}
    with (
        dqlite.Node(first, tmp_path / "1", cluster=[first], **options) as leader,
        dqlite.Node(second, tmp_path / "2", cluster=[first], **options) as node,
        dqlite.Client([first]) as client,
    ):
        client.assign(node.id, dqlite.Role.STANDBY)
        create("a", "b", "c")
        until(lambda: has_arrived("c"))
        with dqlite.connect(node, database="app", consistency="local") as local:
            assert (local.fetchval("select v from a"), local.address) == ("a", second)

            # A spare gets no entries, so it catches up by a snapshot.
            client.assign(node.id, dqlite.Role.SPARE)
            shorten_log()
            client.drop_database("app")
            create("b", "a")
            shorten_log()
            client.assign(node.id, dqlite.Role.STANDBY)
            until(lambda: has_arrived("a"))

            # Now the new database has the schema version that the connection remembers.
            create("c")
            until(lambda: has_arrived("c"))
            assert (local.fetchval("select v from a"), local.address) == ("a", second)


INSERT = "insert into t(a) values (?)"
# Each stores the number, and returns when that is acknowledged.
WRITES = {
    "execute": lambda conn, n: conn.execute(INSERT, n),
    "fetch": lambda conn, n: conn.fetch(INSERT, n),
    "returning": lambda conn, n: conn.fetch(f"{INSERT} returning id", n),
    "with": lambda conn, n: conn.fetch("with n as (select ?) insert into t(a) select * from n", n),
    "many": lambda conn, n: conn.executemany(INSERT, [(-1,)] * 3000 + [(n,)]),
    "batch": lambda conn, n: conn.execute_batch([(INSERT, (n,))]),
    "script": lambda conn, n: conn.executescript(f"select 1; insert into t(a) values ({n})"),
    "large": lambda conn, n: conn.execute(f"{INSERT}, (length(?) * -1)", n, bytes(5 << 20)),
    "pragma": lambda conn, n: conn.fetch(f"pragma user_version = {n}"),
}
STORED = "select max(coalesce(max(a), 0), (select * from pragma_user_version)) from t"


@pytest.mark.long
@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_local_read_sees_every_kind_of_write(trio, target, database, write):
    with dqlite.connect(follower(trio), database=database) as conn:
        local = conn.with_consistency("local")
        for number in range(1, 6):
            write(conn, number)
            assert local.fetchval(STORED) == number


@pytest.mark.long
@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
async def test_local_read_sees_write_that_began_before_it(trio, target, database, write, until):
    with follower(trio).connect(database, consistency="local") as reader:
        until(lambda: reader.fetch("select a from t") == [])
    async with dqlite.aio.connect(target) as blocker:
        for number in range(1, 4):
            async with dqlite.aio.connect(follower(trio), database=database) as conn:
                await blocker.execute("begin immediate")
                writing = asyncio.ensure_future(write(conn, number))
                await asyncio.sleep(0.02)  # it is sent, and waits for the write lock
                local = conn.with_consistency("local")
                assert await local.fetchval(STORED) == number - 1
                await blocker.execute("rollback")
                await writing
                assert await local.fetchval(STORED) == number


def test_local_read_sees_earlier_write_of_another_thread(trio, target, database, until):
    with follower(trio).connect(database, consistency="local") as reader:
        until(lambda: reader.fetch("select a from t") == [])
    with dqlite.connect(target) as blocker, ThreadPoolExecutor() as threads:
        for number in range(1, 4):
            with dqlite.ConnectionPool(follower(trio), database=database) as pool:
                blocker.execute("begin immediate")
                writing = threads.submit(pool.execute, INSERT, number)
                wait([writing], timeout=0.1)  # it is sent, and waits for the write lock
                local = pool.with_consistency("local")
                assert local.fetchval(STORED) == number - 1
                blocker.execute("rollback")
                writing.result()
                assert local.fetchval(STORED) == number


async def test_local_reads_work_without_foreign_keys(target):
    with dqlite.connect(target, foreign_keys=False) as conn:
        conn.execute(INSERT, 1)
        assert conn.with_consistency("local").fetchval(STORED) == 1
    async with dqlite.aio.connect(target, foreign_keys=False) as conn:
        await conn.execute(INSERT, 2)
        assert await conn.with_consistency("local").fetchval(STORED) == 2


def test_local_integrity_check_finds_no_damage(target):
    with dqlite.connect(target) as conn:
        conn.execute("insert into t(a) values (1)")
        assert conn.with_consistency("local").fetch("pragma integrity_check") == [("ok",)]


@pytest.mark.long
def test_restarted_node_without_leader_does_not_go_back_in_time(own_trio):
    node = own_trio.leader()
    with node.connect("app") as conn:
        conn.execute("create table t as select 7 as a")
        assert conn.with_consistency("local").fetchval("select a from t") == 7
    for other in own_trio.nodes:
        if other is not node:
            other.stop()
    node.stop()
    node.start()
    with (
        pytest.raises(dqlite.ClusterError, match="has restarted, and needs a leader"),
        node.connect("app", consistency="local", connect_timeout=3) as local,
    ):
        local.fetchval("select a from t")


@pytest.mark.long
def test_stand_by_knows_its_staleness_and_answers_itself(tmp_path, until):
    with Cluster(tmp_path, size=4) as cluster:
        node = until(lambda: next((n for n in cluster.nodes if str(n.role) == "stand-by"), None))
        with dqlite.connect(cluster.url("app")) as conn:
            conn.execute("create table t as select 7 as a")

        def answers_itself():
            # A session that begins before the node has data stays with another node.
            with node.connect("app", consistency="local") as local:
                return local.fetchval("select a from t") == 7 and local.address == node.address

        until(answers_itself)
        with node.connect("app", consistency="local") as local:
            assert local.fetchval("select a from t") == 7
            assert local.address == node.address
            until(lambda: local.staleness() is not None)
        with node.connect("app", consistency="local", max_staleness=60) as local:
            assert local.fetchval("select a from t") == 7
            assert local.address == node.address
