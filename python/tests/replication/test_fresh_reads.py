"""The level `fresh`: a follower answers, and misses no acknowledged write."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import create_async_engine

import dqlite
import dqlite.aio
from dqlite import dbapi, wire
from dqlite.sqlalchemy import run_transaction

pytestmark = pytest.mark.cluster

COUNT = "select count(*) from t"
INSERT = "insert into t(a) values (1)"
ROUNDS = 20
"""A follower learns of a commit with the leader's next message. So without a question, most of
these reads are stale."""


class Machine:
    """The machine of a follower. All nodes have its address, so the first host is the near one."""

    def __init__(self, cluster, database, until):
        leader = cluster.wait_for_leader()
        self.cluster, self.database, self._until = cluster, database, until
        self.node = next(node for node in cluster.nodes if node is not leader)
        others = [address for address in cluster.addresses if address != self.node.address]
        self.hosts = [self.node.address, *others]

        self.writer = dqlite.connect(cluster.url(database))
        self.writer.execute("create table t(id integer primary key, a)")

    def connect(self, **options):
        conn = dqlite.connect(self.hosts, database=self.database, consistency="fresh", **options)
        self.await_near(lambda: conn.fetchval(COUNT))
        return conn

    def insert(self):
        """Write as another process, which shares nothing with the connections of this one."""
        host, _, port = self.writer.address.rpartition(":")
        requests = [
            wire.encode("HANDSHAKE", version=1),
            wire.encode("OPEN", name=self.database, flags=0, vfs=""),
            wire.encode("EXEC_SQL", sql=INSERT),
        ]
        with socket.create_connection((host, int(port)), 45) as leader:
            leader.sendall(b"".join(requests))
            with leader.makefile("rb") as replies:
                assert wire.decode(replies.read(40), "replies")[-1].name == "RESULT"

    def hand_over(self):
        """Make the third node the leader. The former one keeps running."""
        former = self.cluster.wait_for_leader()
        third = next(node for node in self.cluster.nodes if node not in (former, self.node))
        with self.cluster.client() as client:
            client.transfer(third.id)
        self.cluster.wait_for_leader(other_than=former)

    def total(self, name):
        return self.node.status()["reads"][name]

    def answers(self, read):
        before = self.total("fresh")
        read()
        return self.total("fresh") > before

    def await_near(self, read):
        """On a busy machine, the leader may answer some reads."""
        self._until(lambda: self.answers(read))

    def await_no_question(self, reads):
        def asks_nothing():
            before = self.total("waits")
            return self.answers(reads) and self.total("waits") == before

        self._until(asks_nothing)

    def engine_url(self, scheme, query=""):
        first, *others = self.hosts
        hosts = "".join(f"&host={host}" for host in others)
        return f"{scheme}://{first}/{self.database}?consistency=fresh{hosts}{query}"


@pytest.fixture
def machine(trio, database, until):
    machine = Machine(trio, database, until)
    yield machine
    machine.writer.close()


@pytest.fixture
def fragile(own_trio, until):
    """A machine whose node the test may stop."""
    machine = Machine(own_trio, "app", until)
    yield machine
    machine.writer.close()


@pytest.fixture
def reader(machine):
    with machine.connect() as conn:
        yield conn


def test_read_sees_each_write(machine, reader):
    for rows in range(1, ROUNDS):
        machine.insert()
        assert reader.fetchval(COUNT) == rows


def test_read_does_not_go_back_behind_a_statement_of_the_leader(machine, reader):
    for rows in range(1, ROUNDS):
        reader.fetchval(COUNT)
        machine.insert()
        assert reader.fetchrow("select count(*), changes() from t")[0] == rows
        assert reader.fetchval(COUNT) == rows


def test_loan_sees_each_write(machine):
    options = {"database": machine.database, "consistency": "fresh", "max_size": 1}
    with dqlite.ConnectionPool(machine.hosts, **options) as pool, pool.acquire() as conn:
        machine.await_no_question(lambda: conn.fetchval(COUNT))
        for rows in range(1, ROUNDS):
            machine.insert()
            assert conn.fetchval(COUNT) == rows


async def test_tasks_read_near_and_move_their_transactions(machine):
    options = {"database": machine.database, "consistency": "fresh"}
    reads = machine.total("fresh")
    async with dqlite.create_pool(machine.hosts, **options) as pool:
        for rows in range(0, 2 * ROUNDS, 2):
            machine.insert()
            async with pool.acquire() as conn, conn.transaction("concurrent"):
                assert await conn.fetchval(COUNT) == rows + 1
                await conn.execute(INSERT)
            assert await pool.fetchval(COUNT) == rows + 2
    assert machine.total("fresh") > reads


async def test_transaction_stays_ended_if_its_block_is_cancelled_during_the_move(machine):
    is_moving, may_go_on = asyncio.Event(), asyncio.Event()

    async def wait_in_new_session(_):
        if moves:
            is_moving.set()
            await may_go_on.wait()

    async def block():
        async with conn.transaction("deferred", timeout=0.1):
            await conn.fetchval(COUNT)
            conn._core.leader_session.terminate()  # noqa: SLF001
            moves.append(asyncio.ensure_future(conn.execute(INSERT)))
            await is_moving.wait()
            raise KeyError

    moves = []
    options = {"consistency": "fresh", "on_connect": wait_in_new_session}
    async with dqlite.aio.connect(machine.hosts, database=machine.database, **options) as conn:
        with pytest.raises(KeyError):
            await block()
        may_go_on.set()
        with pytest.raises(dqlite.OperationalError):
            await moves[0]

        await conn.execute(INSERT)
        assert machine.writer.fetchval(COUNT) == 1


def test_large_parameter_follows_the_requests_that_are_sent_for_it(reader):
    for _ in range(3):
        with reader.transaction("deferred"):
            assert reader.fetchval("select length(?)", bytes(400_000)) == 400_000
            reader.execute("insert into t(a) values (?)", bytes(400_000))


def test_both_sessions_mean_the_same(machine, reader):
    reader.create_function("twice", 1, lambda value: 2 * value)
    machine.await_near(lambda: reader.fetchval("select twice(2)"))

    reader.execute("insert into t values (7, 1), (8, 1)")
    assert tuple(reader.fetchrow("select last_insert_rowid(), changes()")) == (8, 2)

    reader.execute("create temp table t(id, a)")
    assert reader.fetchval(COUNT) == 0


def test_setting_for_queries_keeps_reads_on_the_leader(machine, reader):
    machine.writer.execute("insert into t(a) values (1), (2)")
    reader.execute("pragma reverse_unordered_selects = on")
    assert reader.fetchval("select a from t") == 2


def test_on_connect_applies_to_reads(machine):
    def shadow(conn):
        conn.execute("create temp view t as select 1 union all select 2")

    options = {"database": machine.database, "consistency": "fresh", "on_connect": shadow}
    with dqlite.connect(machine.hosts, **options) as conn:
        assert conn.fetchval(COUNT) == 2


@pytest.mark.parametrize("mode", ["deferred", "concurrent"])
def test_transaction_reads_one_snapshot_on_the_near_node(machine, reader, mode):
    def read_twice():
        with reader.transaction(mode):
            rows = reader.fetchval(COUNT)
            machine.insert()
            assert reader.fetchval(COUNT) == rows

    machine.await_near(read_twice)


@pytest.mark.parametrize("mode", ["deferred", "concurrent"])
def test_transaction_moves_with_its_savepoints_and_errors(machine, reader, mode):
    def write():
        with reader.transaction(mode):
            rows = reader.fetchval(COUNT)
            with pytest.raises(dqlite.OperationalError, match="no such table"):
                reader.fetch("select * from missing")
            with reader.transaction(force_rollback=True):
                reader.execute(INSERT)
                assert reader.fetchval(COUNT) == rows + 1
            reader.execute(INSERT)
        assert machine.writer.fetchval(COUNT) == rows + 1

    machine.await_near(write)


@pytest.mark.parametrize("mode", ["deferred", "concurrent"])
def test_changed_result_is_a_conflict_and_commits_nothing(machine, reader, mode):
    def copy_count():
        with reader.transaction(mode):
            rows = reader.fetchval(COUNT)
            machine.insert()
            reader.execute("insert into t(a) values (?)", -rows)

    with pytest.raises(dqlite.OperationalError, match="locked") as raised:
        copy_count()
    assert raised.value.retry == "transaction"
    assert not reader.in_transaction
    assert reader.fetchval(COUNT) == 1


def read_random_values(conn):
    conn.fetch("select a, random(), randomblob(3) from t where id = 1 order by random()")


def read_the_time(conn):
    conn.fetch("select a, julianday('now') from t where id = 1")
    time.sleep(0.002)


def read_too_many_random_bytes(conn):
    conn.fetch("select a, randomblob(300000) from t")


def read_too_often(conn):
    for _ in range(1001):
        conn.fetch("select a from t")


def read_through_a_function(conn):
    conn.create_function("same", 1, lambda value: value)
    conn.fetch("select same(a) from t")


COMPARED_BY_RESULTS = [read_random_values, read_the_time]
COMPARED_BY_PAGES = [read_too_many_random_bytes, read_too_often, read_through_a_function]


@pytest.mark.parametrize("mode", ["deferred", "concurrent"])
@pytest.mark.parametrize("read", COMPARED_BY_RESULTS + COMPARED_BY_PAGES)
def test_writer_of_another_table_is_no_rival(machine, reader, mode, read):
    machine.writer.execute("create table other(a)")
    machine.insert()

    def write():
        with reader.transaction(mode):
            read(reader)
            machine.writer.execute("insert into other values (zeroblob(10000))")
            reader.execute(INSERT)

    write()  # the wait ignores errors
    machine.await_near(write)


@pytest.mark.parametrize("read", COMPARED_BY_RESULTS)
def test_writer_of_another_row_is_no_rival_of_times_and_random_values(machine, reader, read):
    machine.insert()

    def write():
        with reader.transaction("concurrent"):
            read(reader)
            read(reader)
            machine.insert()
            reader.execute(INSERT)
            machine.insert()

    write()  # the wait ignores errors
    machine.await_near(write)


@pytest.mark.parametrize("mode", ["deferred", "concurrent"])
@pytest.mark.parametrize("read", COMPARED_BY_RESULTS + COMPARED_BY_PAGES)
@pytest.mark.parametrize("moment", ["before the move", "after the move"])
def test_update_of_a_rival_is_never_lost(machine, reader, mode, read, moment):
    machine.insert()

    def overwrite():
        with reader.transaction(mode):
            read(reader)
            if moment == "after the move":
                reader.fetch("select changes()")
            machine.writer.execute("update t set a = 'rival'")
            reader.execute("update t set a = 'own'")

    with pytest.raises(dqlite.OperationalError, match="locked"):
        overwrite()
    assert reader.fetchval("select a from t") == "rival"


def test_table_that_was_missing_and_is_made_by_a_rival_is_a_conflict(machine, reader):
    def write():
        with reader.transaction("concurrent"):
            with pytest.raises(dqlite.OperationalError, match="no such table"):
                reader.fetch("select * from later")
            machine.writer.execute("create table later(a)")
            read_through_a_function(reader)
            reader.execute(INSERT)

    with pytest.raises(dqlite.OperationalError, match="locked"):
        write()


def test_replacement_of_the_database_is_a_conflict(machine, reader):
    client, empty = machine.cluster.client(), f"{machine.database}-empty"
    client.copy_database(machine.database, empty)
    machine.insert()

    def write():
        with reader.transaction("concurrent"):
            read_through_a_function(reader)
            client.copy_database(empty, machine.database, replace=True)
            reader.execute(INSERT)

    with client, pytest.raises(dqlite.OperationalError, match="locked"):
        write()
    assert reader.fetchval(COUNT) == 0


@pytest.mark.parametrize("read", [read_too_many_random_bytes, read_through_a_function])
def test_savepoints_move_without_the_queries(machine, reader, read):
    machine.insert()
    with reader.transaction("concurrent"):
        reader.execute("savepoint a")
        read(reader)
        for sql in ("savepoint b", "savepoint c", "rollback to B", "savepoint a", "release a"):
            reader.execute(sql)
        reader.execute(INSERT)

        with pytest.raises(dqlite.OperationalError, match="no such savepoint"):
            reader.execute("release c")
        reader.execute("release b")
        reader.execute("rollback to a")
    assert reader.fetchval(COUNT) == 1


async def test_task_without_a_rival_has_no_conflict(machine):
    options = {"database": machine.database, "consistency": "fresh"}
    async with dqlite.create_pool(machine.hosts, **options) as pool:
        for query in ("select randomblob(300000)", "select random() from t"):
            async with pool.acquire() as conn, conn.transaction("concurrent"):
                await conn.fetch(query)
                await conn.execute(INSERT)


def test_machine_of_the_leader_moves_no_transaction(machine, relay_of, tmp_path):
    relay = relay_of(tmp_path / "near.sock", machine.cluster.wait_for_leader().address)
    try:
        with dqlite.connect(relay.url(machine.database), consistency="fresh") as conn:
            conn.execute("begin deferred")
            conn.fetchval(COUNT)
            conn.execute(INSERT)
            conn.execute("commit")
    finally:
        relay.close()
    assert relay.heard.count(COUNT.encode()) == 1


def test_move_to_an_older_leader_fails_at_once(machine, relay_of, tmp_path):
    relay = relay_of(tmp_path / "leader.sock", machine.cluster.wait_for_leader().address)
    targets = [str(machine.node.socket_path), *relay.connection_targets()]
    machine.hosts = SimpleNamespace(connection_targets=lambda: targets)
    try:
        with machine.connect(timeout=3600) as conn:
            conn.execute(INSERT)

            def begin():
                conn.rollback()
                conn.execute("begin deferred")
                conn.fetchval(COUNT)

            machine.await_near(begin)
            relay.hides_capabilities = True
            relay.lose(b"delete", arrives=False)
            with pytest.raises(dqlite.OperationalError, match="too old") as raised:
                conn.execute("delete from t")
            assert raised.value.retry == "transaction"

            with pytest.raises(dqlite.OperationalError, match="must be rolled back"):
                conn.execute("delete from t")
            conn.rollback()
    finally:
        relay.close()
    assert machine.writer.fetchval(COUNT) == 1


WRITES_OF_SETS = [
    lambda conn: conn.executemany("insert into t(a) values (?)", iter([(1,), (2,)])),
    lambda conn: conn.fetchmany("insert into t(a) values (?) returning id", [(1,), (2,)]),
    lambda conn: conn.bulk_load("t", [(None, 1), (None, 2)]),
]


@pytest.mark.long
def test_first_write_of_many_sets_follows_the_leader(fragile):
    with fragile.connect() as conn:
        conn.execute(INSERT)
        for write in WRITES_OF_SETS:
            fragile.hand_over()
            fragile.await_near(lambda: conn.fetchval(COUNT))
            with conn.transaction("concurrent"):
                read_through_a_function(conn)
                write(conn)
        assert conn.fetchval(COUNT) == 7


@pytest.mark.long
async def test_first_write_of_many_sets_by_a_task_follows_the_leader(fragile):
    conn = await dqlite.aio.connect(fragile.hosts, database="app", consistency="fresh")
    async with conn:
        await conn.execute(INSERT)
        for write in WRITES_OF_SETS:
            fragile.hand_over()
            fragile.connect().close()
            async with conn.transaction("concurrent"):
                await conn.fetchval(COUNT)
                await write(conn)
        assert await conn.fetchval(COUNT) == 7


@pytest.mark.parametrize("write", WRITES_OF_SETS)
def test_conflict_at_a_write_of_many_sets_commits_nothing(machine, reader, write):
    def work():
        with reader.transaction("concurrent"):
            reader.fetchval(COUNT)
            machine.insert()
            write(reader)

    with pytest.raises(dqlite.OperationalError, match="locked") as raised:
        work()
    assert raised.value.retry == "transaction"
    assert reader.fetchval(COUNT) == 1


def test_retry_of_a_query_that_cannot_be_repeated_begins_on_the_leader(reader):
    def work(conn):
        conn.execute("insert into t(a) values (?)", conn.fetchval("select random()"))

    reader.run_transaction(work, mode="deferred")
    assert reader.fetchval(COUNT) == 1


def test_retry_of_sqlalchemy_ends_although_it_borrows_another_connection(machine):
    def work(session):
        value = session.scalar(sa.text("select random()"))
        session.execute(sa.text("insert into t(a) values (:a)"), {"a": value})

    engine = sa.create_engine(machine.engine_url("sqlite+dqlite"), poolclass=sa.NullPool)
    run_transaction(orm.sessionmaker(engine), work, mode="deferred")
    assert machine.writer.fetchval(COUNT) == 1


def test_prepare_of_a_virtual_table_takes_no_old_snapshot(machine):
    machine.writer.execute("create virtual table words using fts5(word)")
    search = "select count(*) from words where words match 'tea'"

    for rows in range(1, 6):
        with machine.connect() as conn:
            conn.fetchval(search)
            machine.writer.execute(f"create table changes_schema{rows}(a)")
            conn.fetchval(COUNT)

            with conn.transaction("deferred"):
                machine.writer.execute(INSERT)
                conn.fetchval(search)
                assert conn.fetchval(COUNT) == rows


def test_unread_result_survives_the_move(machine):
    machine.writer.executemany("insert into t(a) values (?)", [("x" * 200,)] * 2000)
    conn = dbapi.connect(f"dqlite://{machine.node.address}/{machine.database}?consistency=fresh")
    conn.execute("begin deferred")
    cursor = conn.execute("select id, a from t")
    assert cursor.fetchone()[0] == 1

    conn.execute(INSERT)
    assert len(cursor.fetchall()) == 1999
    conn.commit()
    conn.close()
    assert machine.writer.fetchval(COUNT) == 2001


def test_racing_transactions_lose_no_update(machine):
    machine.writer.execute("insert into t values (1, 0)")

    def increment(conn):
        conn.execute("update t set a = ?", conn.fetchval("select a from t") + 1)

    def work():
        with machine.connect() as conn:
            for _ in range(ROUNDS):
                conn.run_transaction(increment, mode="concurrent")

    threads = [threading.Thread(target=work) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert machine.writer.fetchval("select a from t") == 3 * ROUNDS


@pytest.mark.long
@pytest.mark.parametrize("fault", ["stop", "kill", "pause"])
def test_near_node_fails_and_returns_without_an_error(fragile, fault):
    node, cluster = fragile.node, fragile.cluster
    fail = {"stop": lambda node: node.stop(), "kill": cluster.kill, "pause": cluster.pause}[fault]

    with fragile.connect() as idle, fragile.connect() as reads, fragile.connect() as writes:
        with reads.transaction("deferred"), writes.transaction("concurrent"):
            assert reads.fetchval(COUNT) == writes.fetchval(COUNT) == 0
            fail(node)
            assert idle.fetchval(COUNT) == reads.fetchval(COUNT) == 0
            writes.execute(INSERT)
        assert idle.fetchval(COUNT) == 1

        if fault == "pause":
            cluster.resume(node)
        elif fault == "stop":
            node.start()
        fragile.writer.execute(INSERT)
        assert idle.fetchval(COUNT) == 2


@pytest.mark.long
def test_client_returns_to_the_node_of_its_socket(fragile):
    fragile.hosts = [str(fragile.node.socket_path), *fragile.hosts]
    with fragile.connect() as conn:
        fragile.node.stop()
        assert conn.fetchval(COUNT) == 0
        fragile.node.start()
        fragile.await_near(lambda: conn.fetchval(COUNT))


@pytest.mark.long
def test_reads_follow_a_new_leader(fragile):
    with fragile.connect() as conn:
        for rows in range(1, 5):
            fragile.cluster.flip_leader()
            fragile.writer.execute(INSERT)
            assert conn.fetchval(COUNT) == rows


def test_status_shows_who_answers(machine, reader):
    assert reader.fetchval(COUNT) == 0
    command = [sys.executable, "-m", "dqlite", "cluster", "status", machine.node.address]
    lines = subprocess.run(command, capture_output=True, text=True, check=False).stdout.splitlines()
    assert "READS" in lines[0]
    assert any(line.startswith(machine.node.address) and " %, wait " in line for line in lines)


@pytest.mark.parametrize("mode", ["auto", "concurrent"])
def test_session_of_sqlalchemy_reads_near_and_sees_each_write(machine, mode):
    engine = sa.create_engine(machine.engine_url("sqlite+dqlite", f"&session_mode={mode}"))

    def page():
        with orm.Session(engine) as session:
            return {session.scalar(sa.text(COUNT)) for _ in range(5)}

    machine.await_no_question(page)
    for rows in range(0, 2 * ROUNDS, 2):
        machine.insert()
        with orm.Session(engine) as session, session.begin():
            assert session.scalar(sa.text(COUNT)) == rows + 1
            session.execute(sa.text(INSERT))
        assert page() == {rows + 2}
    engine.dispose()


async def test_async_engine_reads_near(machine):
    engine = create_async_engine(machine.engine_url("dqlite+aio", "&session_mode=concurrent"))
    reads = machine.total("fresh")
    for rows in range(0, 2 * ROUNDS, 2):
        machine.insert()
        async with engine.begin() as conn:
            assert await conn.scalar(sa.text(COUNT)) == rows + 1
            await conn.execute(sa.text(INSERT))
    await engine.dispose()
    assert machine.total("fresh") > reads


@pytest.mark.parametrize("server", ["wsgi", "asgi"])
@pytest.mark.parametrize("setting", ["kept", "new", "atomic"])
def test_request_of_django_reads_near_and_sees_each_write(machine, server, setting):
    program = Path(__file__).parents[1] / "django" / "project" / "fresh.py"
    hosts = ",".join([str(machine.node.socket_path), *machine.hosts])
    reads = machine.total("fresh")

    command = [sys.executable, str(program), hosts, machine.database, server, setting]
    env = {name: value for name, value in os.environ.items() if name != "DQLITE_URL"}
    pipe = subprocess.PIPE
    with subprocess.Popen(command, env=env, stdin=pipe, stdout=pipe, text=True) as process:
        for _ in process.stdout:
            machine.insert()
            print(file=process.stdin, flush=True)
    assert process.returncode == 0
    assert machine.total("fresh") > reads


@pytest.mark.long
def test_slow_near_node_is_left_only_after_two_seconds(fragile):
    with fragile.connect() as conn:
        fragile.cluster.pause(fragile.node)
        began = time.monotonic()
        assert conn.fetchval(COUNT) == 0
        assert time.monotonic() - began > 1.9
