"""The pool for threads: waiting, limits, callbacks, failover."""

from __future__ import annotations

import gc
import itertools
import os
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import dqlite
from dqlite.rows import dict_row


@pytest.fixture
def pool(url):
    with dqlite.ConnectionPool(url, min_size=1, max_size=3) as pool:
        yield pool


def test_fetch_methods(pool):
    pool.execute("create table t(a)")
    assert pool.executemany("insert into t values (?)", [(1,), (2,)]).rowcount == 2
    assert pool.fetch("select a from t") == [(1,), (2,)]
    assert pool.fetchrow("select a from t") == (1,)
    assert pool.fetchval("select ? + ?", 1, 2) == 3
    assert pool.execute("select a from t").fetchall() == [(1,), (2,)]
    assert pool.fetchmany("insert into t values (?) returning a", [(3,), (4,)]) == [(3,), (4,)]
    with pytest.raises(KeyError), pool.transaction() as conn:
        conn.execute("delete from t")
        raise KeyError
    assert pool.fetchval("select count(*) from t") == 4


def test_cursor_of_pool_has_all_rows(url):
    many = (
        "with recursive n(i) as (select 1 union all select i+1 from n limit 20000) select i from n"
    )
    with dqlite.ConnectionPool(url, max_size=1, row_factory=dict_row) as pool:
        cursor = pool.execute(many)
        assert pool.fetchval("select 1") == 1
        assert cursor.fetchone() == {"i": 1}
        assert len(cursor.fetchall()) == 19999


def test_constructor_opens_and_close_is_idempotent(url):
    pool = dqlite.ConnectionPool(url, min_size=2, max_size=5)
    assert (pool.get_size(), pool.get_idle_size()) == (2, 2)
    assert (pool.get_min_size(), pool.get_max_size()) == (2, 5)
    pool.wait()
    pool.close()
    pool.close()
    assert pool.closed
    with pytest.raises(dqlite.InterfaceError, match="closed"):
        pool.fetchval("select 1")


def test_failed_open_closes_all(addresses):
    with pytest.raises(dqlite.NoLeaderError):
        dqlite.ConnectionPool(addresses(1)[0], min_size=3, connect_timeout=0.3)


@pytest.mark.parametrize("sizes", [(-1, 1), (2, 1), (0, 0)])
def test_invalid_sizes(url, sizes):
    with pytest.raises(dqlite.ProgrammingError, match="sizes"):
        dqlite.ConnectionPool(url, min_size=sizes[0], max_size=sizes[1])


def test_eight_threads(url):
    with dqlite.ConnectionPool(url, min_size=0, max_size=4) as pool:
        pool.execute("create table t(a)")
        largest = []

        def work(i):
            with pool.acquire() as conn:
                largest.append(pool.get_size())
                conn.execute("insert into t values (?)", (i,))
                return conn.fetchval("select ?", i)

        with ThreadPoolExecutor(8) as threads:
            assert list(threads.map(work, range(400))) == list(range(400))
        assert max(largest) <= 4
        assert pool.fetchval("select count(*), sum(a) from t") == 400
        stats = pool.get_stats()
        assert stats["acquired"] == 402
        assert stats["in_use"] == stats["waiting"] == 0
        assert stats["opened"] <= 4


def test_waiters_are_fifo(url, until):
    with dqlite.ConnectionPool(url, max_size=1) as pool:
        held, order = pool.acquire(), []

        def use(i):
            with pool.acquire():
                order.append(i)

        threads = []
        for i in range(8):
            threads.append(threading.Thread(target=use, args=(i,)))
            threads[-1].start()
            until(lambda i=i: pool.get_stats()["waiting"] == i + 1)
        pool.release(held)
        for thread in threads:
            thread.join(20)
        assert order == list(range(8))


def test_timeout_error_names_sizes(pool):
    held = [pool.acquire() for _ in range(3)]
    with pytest.raises(dqlite.PoolTimeoutError, match=r"max_size=3, in use=3") as caught:
        pool.acquire(timeout=0.05)
    assert isinstance(caught.value, TimeoutError)
    for conn in held:
        pool.release(conn)
    assert pool.get_stats()["timeouts"] == 1
    assert pool.fetchval("select 1") == 1


def test_max_waiting(url, until):
    with dqlite.ConnectionPool(url, max_size=1, max_waiting=1) as pool:
        held = pool.acquire()
        waiter = threading.Thread(target=lambda: pool.fetchval("select 1"))
        waiter.start()
        until(lambda: pool.get_stats()["waiting"] == 1)
        with pytest.raises(dqlite.PoolTimeoutError, match="wait"):
            pool.acquire()
        pool.release(held)
        waiter.join(20)


def test_close_fails_waiting_threads(url, until):
    pool, errors = dqlite.ConnectionPool(url, max_size=1), []
    held = pool.acquire()

    def wait():
        try:
            pool.acquire()
        except dqlite.InterfaceError as error:
            errors.append(str(error))

    waiter = threading.Thread(target=wait)
    waiter.start()
    until(lambda: pool.get_stats()["waiting"] == 1)
    pool.close(timeout=0.1)
    waiter.join(20)
    assert errors == ["pool is closed"]
    with pytest.raises(dqlite.InterfaceError, match="closed"):
        held.fetchval("select 1")
    held.close()
    pool.release(held)


def test_exception_before_release_leaves_the_pool_beside_another_thread(url):
    """An embedded node has such a thread."""
    with ThreadPoolExecutor(1) as threads:
        threads.submit(int).result()
        with pytest.raises(KeyError), dqlite.ConnectionPool(url, min_size=2) as pool:
            conn = pool.acquire()
            raise KeyError

    assert pool.get_size() == 1
    assert conn.fetchval("select 1") == 1
    pool.release(conn)
    assert pool.get_size() == 0


def test_close_ends_when_a_forgotten_connection_is_collected(url, until):
    pool = dqlite.ConnectionPool(url)
    with ThreadPoolExecutor(1) as threads:
        held = []
        threads.submit(lambda: held.append(pool.acquire())).result()
        threads.submit(until, lambda: pool.closed)
        threads.submit(held.clear)
        pool.close()
    assert pool.get_size() == 0


@pytest.mark.parametrize("closer", ["pool", "connection"])
def test_commit_fails_after_close_has_rolled_back(url, closer):
    with dqlite.ConnectionPool(url) as pool, pool.acquire() as conn:
        conn.begin()
        conn.execute("create table t(a)")
        if closer == "pool":
            pool.close(timeout=0.01)
        else:
            conn.close()

        with pytest.raises(dqlite.ClosedError):
            conn.commit()
        conn.rollback()


def test_closed_connection_frees_its_place(url):
    with dqlite.ConnectionPool(url, max_size=1) as pool:
        closed = pool.acquire()
        closed.close()

        with pool.acquire() as conn:
            closed.close()
            pool.release(closed)
            assert conn.fetchval("select 1") == 1
            assert (pool.get_size(), pool.get_idle_size()) == (1, 0)

        pool.acquire().close()  # no warning
        assert pool.get_stats()["closed"] == 2


def test_closed_connection_serves_a_waiting_thread(url, until):
    with dqlite.ConnectionPool(url, max_size=1) as pool, ThreadPoolExecutor(1) as threads:
        held = pool.acquire()
        waiting = threads.submit(pool.fetchval, "select 1")
        until(lambda: pool.get_stats()["waiting"] == 1)

        held.close()
        assert waiting.result() == 1


def test_released_connection_is_unusable(pool, server):
    with pool.acquire() as conn:
        assert conn.fetchval("select 1") == 1
    with pytest.raises(dqlite.InterfaceError, match="released"):
        conn.fetchval("select 1")
    pool.release(conn)
    stranger = dqlite.connect(server.address)
    with pytest.raises(dqlite.InterfaceError, match="not one of"):
        pool.release(stranger)
    stranger.close()


def test_open_transaction_is_rolled_back_on_release(pool):
    pool.execute("create table t(a)")
    with pool.acquire() as conn:
        conn.execute("begin immediate")
        conn.execute("insert into t values (1)")
    with pool.acquire() as conn:
        cursor = conn.execute(
            "with recursive n(i) as (select 1 union all select i+1 from n limit 100000)"
            " select i from n"
        )
        assert cursor.fetchone() == (1,)
    assert pool.fetchval("select count(*) from t") == 0
    pool.execute("insert into t values (2)")


def test_callbacks(url):
    seen = []

    def hook(word):
        return lambda conn: seen.append((word, conn.fetchval("select 1")))

    hooks = {word: hook(word) for word in ("init", "check", "setup", "reset")}
    with dqlite.ConnectionPool(url, min_size=1, max_size=1, **hooks) as pool:
        assert seen == [("init", 1)]
        seen.clear()
        with pool.acquire():
            seen.append("use")
        assert seen == [("check", 1), ("setup", 1), "use", ("reset", 1)]
        pool.expire_connections()
        seen.clear()
        pool.fetchval("select 1")
        assert [word for word, _ in seen] == ["init", "check", "setup", "reset"]


def test_failed_check_replaces_session(url):
    doubts = [True]

    def check(conn):
        if doubts and doubts.pop():
            raise dqlite.ConnectionFailedError
        dqlite.ConnectionPool.check_ping(conn)

    with dqlite.ConnectionPool(url, max_size=1, check=check) as pool, pool.acquire() as conn:
        assert conn.session_number == 2


def test_failed_setup_frees_place(url):
    def setup(conn):
        raise KeyError(conn.name)

    with dqlite.ConnectionPool(url, max_size=1, setup=setup) as pool:
        for _ in range(3):
            with pytest.raises(KeyError):
                pool.acquire()
        assert pool.get_size() == 0


def test_max_idle(url, until):
    with dqlite.ConnectionPool(url, min_size=1, max_size=4, max_idle=0.1) as pool:
        held = [pool.acquire() for _ in range(4)]
        for conn in held:
            pool.release(conn)
        until(lambda: pool.fetchval("select 1") and pool.get_size() == 1)


def test_max_lifetime(url, until):
    with dqlite.ConnectionPool(url, max_size=1, max_lifetime=0.001) as pool:
        until(lambda: pool.fetchval("select 1") and pool.get_stats()["opened"] >= 2)
        assert pool.get_size() <= 1  # it may have expired again


def test_resize(url):
    with dqlite.ConnectionPool(url, min_size=1, max_size=2) as pool:
        pool.resize(3, 4)
        assert (pool.get_size(), pool.get_min_size(), pool.get_max_size()) == (3, 3, 4)
        pool.resize(0, 1)
        assert pool.get_size() == 1
        with pytest.raises(dqlite.ProgrammingError, match="sizes"):
            pool.resize(2, 1)


def test_forgotten_connection_warns_and_frees_place(url):
    with dqlite.ConnectionPool(url, max_size=1) as pool:
        conn = pool.acquire()
        with pytest.warns(ResourceWarning, match="given back"):
            del conn
            gc.collect()
        assert pool.fetchval("select 1") == 1


def test_open_pool_warns_when_collected(url):
    pool = dqlite.ConnectionPool(url)
    with pytest.warns(ResourceWarning, match="garbage-collected open"):
        del pool
        gc.collect()


def test_pool_cannot_be_pickled(pool):
    with pytest.raises(TypeError, match="cannot pickle"):
        pickle.dumps(pool)


def test_forked_child_gets_own_connections(pool):
    """Also if the process forks while a connection is borrowed."""
    pool.execute("create table t(a)")
    pool.execute("insert into t values (1)")
    with pool.acquire() as conn, conn.transaction():
        conn.execute("insert into t values (2)")
        pid = os.fork()
        if pid == 0:
            code = 1
            try:
                assert pool.get_size() == 0
                assert pool.fetchval("select count(*) from t") == 1
                with pytest.raises(dqlite.InterfaceError, match="after fork"):
                    conn.fetchval("select 1")
                conn.release()
                assert pool.get_size() == pool.get_idle_size() == 1
                pool.close()
                code = 0
            finally:
                os._exit(code)
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0
        conn.execute("insert into t values (3)")
    assert pool.fetchval("select count(*) from t") == 3


def test_no_descriptor_leak(url, resources, until):
    before = resources()
    for _ in range(3):
        with dqlite.ConnectionPool(url, min_size=4, max_size=4) as pool:
            pool.fetchval("select 1")
    until(lambda: resources() <= before)


def test_run_transaction(pool):
    def add(conn, first, second):
        conn.execute("insert into t values (?)", (first + second,))
        return first + second

    pool.execute("create table t(a)")
    pool.execute("create table u(a unique)")
    assert pool.run_transaction(add, 2, 3) == 5
    assert pool.run_transaction(add, 4, 5, token="order 1") == 9
    with pytest.raises(dqlite.AlreadyAppliedError) as caught:
        pool.run_transaction(add, 4, 5, token="order 1")
    assert caught.value.outcome is dqlite.Outcome.REFUSED
    assert pool.run_transaction(add, 4, 5, token="order 1", if_applied=0) == 0
    with pytest.raises(dqlite.IntegrityError):
        pool.run_transaction(lambda conn: conn.execute("insert into u values (1), (1)"))
    assert pool.fetch("select a from t") == [(5,), (9,)]


def test_run_transaction_retries(conn):
    conn.execute("create table t(a)")
    runs = []

    def once_lost(connection):
        connection.execute("insert into t values (1)")
        runs.append(connection.session_number)
        if len(runs) == 1:
            raise dqlite.BusyError(outcome="refused", retry="transaction")
        return len(runs)

    assert conn.run_transaction(once_lost) == 2
    assert conn.fetchval("select count(*) from t") == 1


@pytest.mark.long
@pytest.mark.cluster
def test_failover_loses_no_acknowledged_row(own_trio, until):
    numbers, acked, unknown, done = itertools.count(), set(), set(), threading.Event()

    def write():
        while not done.is_set():
            assert pool.fetchval("select count(*) from t") is not None
            number = next(numbers)
            try:
                pool.execute("insert into t values (?)", [number])
                acked.add(number)
            except dqlite.OutcomeUnknownError:
                unknown.add(number)

    def kill():
        try:
            until(lambda: len(acked) >= 100)
            killed = own_trio.kill_leader()
            until(lambda: killed.restarts and killed.state == "ready")
            goal = len(acked) + 100
            until(lambda: len(acked) >= goal)
        finally:
            done.set()

    with dqlite.ConnectionPool(own_trio.addresses, max_size=4, database="app") as pool:
        pool.execute("create table t(a)")
        with ThreadPoolExecutor(9) as threads:
            for one in [threads.submit(work) for work in [write] * 8 + [kill]]:
                one.result()
        found = [a for (a,) in pool.fetch("select a from t")]
        assert pool.get_size() <= 4
    assert len(found) == len(set(found))
    assert acked <= set(found) <= acked | unknown
