"""Read levels: who answers a read, and which writes it sees."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack

import pytest

import dqlite
import dqlite.aio
import dqlite.dbapi

COUNT = "select count(*) from t"
FENCES = "select n + 1 from _dqlite_fence"


@pytest.fixture
def table(conn, log):
    """A table with the row 7. The log is watched from then on."""
    conn.execute("create table t(a)")
    conn.execute("insert into t values (7)")
    log.growth()


def test_each_statement_outside_a_transaction_follows_a_barrier(table, relay, database):
    with dqlite.connect(relay, database=database, consistency="linearizable") as strict:
        assert strict.consistency == "linearizable"
        assert strict.fetchval("select 7 in t") == 1
        strict.execute("insert into t values (8), (9)")
        assert strict.fetchval("select changes()") == 2
        with strict.transaction(readonly=True):
            assert strict.fetchval(COUNT) == 3
        assert relay.requests() == [
            "RESUME",
            *("BARRIER", "QUERY_SQL", "BARRIER", "EXEC_SQL", "BARRIER", "QUERY_SQL"),
            *("BARRIER", "EXEC_SQL", "QUERY_SQL", "EXEC_SQL"),
        ]
        assert strict.fetch("select name from sqlite_schema") == [("t",)]


def test_prepared_statements_cursors_and_batches_are_confirmed_once(table, url, log):
    nothing = "update t set a = 0 where a = ?"  # it commits no entry of its own
    with dqlite.connect(url, consistency="linearizable") as strict:
        assert [strict.fetchval(COUNT) for _ in range(5)] == [1] * 5
        assert log.growth() == 5
        many = "with recursive c(i) as (select 1 union all select i + 1 from c limit 50000) "
        assert sum(1 for _ in strict.execute(many + "select i from c")) == 50000
        assert log.growth() == 1
        strict.executemany(nothing, [(1,), (2,), (3,)])
        assert log.growth() == 1
        strict.execute_batch([(nothing, (1,)), (nothing, (2,))])
        assert log.growth() == 1


def test_large_statement_follows_its_barrier(table, url):
    with dqlite.connect(url, consistency="linearizable") as strict:
        assert strict.fetchval("select length(?)", bytes(8 << 20)) == 8 << 20


def test_linearizable_reads_do_not_wait_for_a_writer(table, conn, url):
    with dqlite.connect(url, consistency="linearizable") as strict, conn.transaction():
        conn.execute("insert into t values (8)")
        assert strict.fetchval(COUNT) == 1
        with strict.transaction(readonly=True):
            assert strict.fetchval(COUNT) == 1


async def test_server_without_barriers_gets_a_fence(table, conn, relay, database):
    relay.hides_capabilities = True
    with dqlite.connect(relay, database=database, consistency="linearizable") as strict:
        strict.execute("insert into t values (8), (9)")  # its commit is confirmation enough
        assert strict.fetchval("select changes()") == 2
        assert strict.fetchval("select a from t where rowid = last_insert_rowid()") == 9
        assert conn.fetchval(FENCES) == 1
        with strict.transaction(readonly=True):
            assert [strict.fetchval(COUNT), strict.fetchval(COUNT)] == [3, 3]
        assert conn.fetchval(FENCES) == 2
    assert "BARRIER" not in relay.requests()
    conn.execute("drop table _dqlite_fence")
    async with dqlite.aio.connect(relay, database=database, consistency="linearizable") as strict:
        assert [await strict.fetchval(COUNT), await strict.fetchval(COUNT)] == [3, 3]
    assert conn.fetchval(FENCES) == 2


def test_new_session_learns_that_the_server_has_changed(table, conn, relay, database):
    with dqlite.connect(relay, database=database, consistency="linearizable") as strict:
        assert strict.fetchval(COUNT) == 1
        relay.hides_capabilities = True
        relay.cut()
        assert strict.fetchval(COUNT) == 1
    assert conn.fetchval(FENCES) == 1


def test_level_of_single_queries(table, conn, log):
    strict = conn.with_consistency("linearizable")
    assert strict is conn.with_consistency("linearizable")
    assert strict.fetchval(COUNT) == conn.fetchval(COUNT) == 1
    assert log.growth() == 1
    assert conn.consistency == "leader"
    conn.close()
    with pytest.raises(dqlite.InterfaceError, match="closed"):
        strict.fetchval("select 1")
    with pytest.raises(dqlite.InterfaceError, match="closed"):
        conn.with_consistency("linearizable")


def test_pool_level(table, url, log):
    with dqlite.ConnectionPool(url, consistency="linearizable") as pool:
        assert pool.fetchval(COUNT) == 1
        assert log.growth() == 1
    with dqlite.ConnectionPool(url) as pool:
        strict = pool.with_consistency("linearizable")
        assert strict is pool.with_consistency("linearizable")
        assert strict.fetchval(COUNT) == 1
        assert log.growth() == 1
        assert pool.fetchval(COUNT) == 1
        assert log.growth() == 0
        with pool.acquire() as borrowed:
            assert borrowed.with_consistency("linearizable").fetchval(COUNT) == 1
    assert strict.closed
    assert log.growth() == 1


async def test_asyncio_levels(table, url, log):
    async with dqlite.aio.connect(url, consistency="linearizable") as strict:
        assert await strict.fetchval(COUNT) == 1
        assert await (await strict.execute(COUNT)).fetchone() == (1,)
        assert log.growth() == 2
    async with dqlite.aio.connect(url) as usual:
        strict = usual.with_consistency("linearizable")
        assert await strict.fetch("select a from t") == [(7,)]
        assert log.growth() == 1
    assert strict.is_closed()
    async with dqlite.create_pool(url) as pool:
        strict_pool = pool.with_consistency("linearizable")
        assert await strict_pool.fetchrow(COUNT) == (1,)
        async with strict_pool.transaction("deferred") as borrowed:
            assert await borrowed.fetch("select a from t") == [(7,)]
        assert log.growth() == 2
        assert await pool.fetchval(COUNT) == 1
        assert log.growth() == 0
    assert strict_pool.is_closed()


def test_pep_249_level(table, url, log):
    with dqlite.dbapi.connect(url, consistency="linearizable") as strict:
        cursor = strict.cursor()
        assert cursor.execute(COUNT).fetchone() == (1,)
        assert log.growth() == 1
        cursor.execute("insert into t values (1)")
        assert cursor.execute(COUNT).fetchone() == (2,)
        assert log.growth() == 1
    strict.close()


def test_unknown_level_is_refused(conn, url):
    with pytest.raises(dqlite.ProgrammingError, match="leader, linearizable, local, fresh, got"):
        dqlite.connect(url, consistency="strong")
    with pytest.raises(dqlite.ProgrammingError, match='got "strong"'):
        conn.with_consistency("strong")


QUESTIONS = {
    "query": lambda conn, a: conn.fetchval("select count(*) from t where a = ?", a),
    "query without FROM": lambda conn, a: conn.fetchval("select ? in t", a),
    "write without effect": lambda conn, a: (
        conn.execute("update t set a = a where a = ?", a).rowcount
    ),
}
"""Each counts the rows with a value."""


@pytest.mark.cluster
def test_replaced_leader_gives_no_stale_answer(own_trio, until):
    old = own_trio.leader()
    others = [node.address for node in own_trio.nodes if node is not old]
    with ExitStack() as stack, ThreadPoolExecutor() as threads:
        asking = []
        for question in QUESTIONS.values():
            strict = dqlite.connect([old.address], consistency="linearizable", timeout=30)
            stack.enter_context(strict).execute("create table if not exists t(a)")
            assert [question(strict, 2) for _ in range(3)] == [0] * 3  # now it is prepared
            asking.append((question, strict))
        own_trio.pause(old)
        try:
            with dqlite.Client(others) as client:
                until(lambda: client.leader() in others)
            with dqlite.connect(others) as fresh:
                fresh.execute("insert into t values (2)")
            answers = [threads.submit(question, strict, 2) for question, strict in asking]
            wait(answers, 0.1)  # the requests reach the old leader while it knows nothing
        finally:
            own_trio.resume(old)
        assert [answer.result(30) for answer in answers] == [1] * len(answers)
