"""The mode ``read_committed`` of the drivers."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import dqlite
import dqlite.aio
import dqlite.dbapi

MODE = "read_committed"
ADD = "UPDATE t SET n = n + 1 WHERE id = ?"
LOCK = "SELECT n FROM t WHERE id = ?1 AND dqlite_lock_nowait('update', 't', 'id', ?1)"


@pytest.fixture(autouse=True)
def rival(url):
    with dqlite.connect(url, busy_timeout=0) as connection:
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, n)")
        connection.execute("INSERT INTO t VALUES (1, 0), (2, 0)")
        yield connection


def check_only_first_row_is_locked(rival):
    rival.execute(ADD, 2)
    with pytest.raises(dqlite.BusyError):
        rival.execute(ADD, 1)


@pytest.mark.parametrize("consistency", ["leader", "fresh", "linearizable"])
def test_block_locks_its_row_and_sees_commits(url, rival, consistency):
    with dqlite.connect(url, consistency=consistency) as conn:
        assert conn.fetchval(LOCK, 1) == 0
        with conn.transaction(mode=MODE), conn.transaction():
            conn.execute(ADD, 1)
            check_only_first_row_is_locked(rival)
            assert conn.fetchval("SELECT sum(n) FROM t") == 2
    assert rival.fetchval("SELECT sum(n) FROM t") == 2


async def test_asynchronous_block_locks_its_row(url, rival):
    async with await dqlite.aio.connect(url) as conn, conn.transaction(mode=MODE):
        await conn.execute(ADD, 1)
        check_only_first_row_is_locked(rival)
    assert rival.fetchval("SELECT sum(n) FROM t") == 2


@pytest.mark.parametrize("first", [ADD, LOCK], ids=["write", "lock"])
def test_implicit_transaction_locks_its_row(url, rival, first):
    conn = dqlite.dbapi.connect(url, isolation_level="READ COMMITTED")
    conn.execute(first, (1,))
    check_only_first_row_is_locked(rival)
    conn.close()


def test_deadlock_is_retried(url, rival):
    both_have_locked, runs = threading.Barrier(2, timeout=30), []

    def add_to_both(conn, first, second):
        is_retry = first in runs
        runs.append(first)
        conn.execute(ADD, first)
        if not is_retry:
            both_have_locked.wait()
        conn.execute(ADD, second)

    def run(rows):
        with dqlite.connect(url, busy_timeout=30) as conn:
            conn.run_transaction(add_to_both, *rows, mode=MODE)

    with ThreadPoolExecutor() as threads:
        list(threads.map(run, [(1, 2), (2, 1)]))
    assert len(runs) == 3
    assert rival.fetch("SELECT n FROM t") == [(2,), (2,)]


def test_lock_without_a_wait_is_not_repeated(url, rival):
    runs = []
    with dqlite.connect(url, busy_timeout=3600) as conn, rival.transaction(mode=MODE):
        rival.execute(ADD, 1)
        with pytest.raises(dqlite.BusyError) as caught:
            conn.run_transaction(lambda it: (runs.append(1), it.fetchval(LOCK, 1)), mode=MODE)
        assert (caught.value.sqlite_errorname, len(runs)) == ("SQLITE_LOCKED", 1)

        with pytest.raises(dqlite.BusyError):
            conn.fetchval(LOCK, 1)


def test_nested_call_writes_other_rows_but_cannot_wait_for_the_write_lock(url):
    with dqlite.connect(url) as outer, dqlite.connect(url) as inner, outer.transaction(mode=MODE):
        outer.execute(ADD, 1)
        inner.run_transaction(lambda it: it.execute(ADD, 2), mode=MODE)
        assert outer.fetchval("SELECT sum(n) FROM t") == 2

        with pytest.raises(dqlite.BusyError, match="holds locks on rows"):
            inner.run_transaction(lambda it: it.execute(ADD, 2))


def test_leader_without_row_locks_gets_no_call(relay, database):
    query = f"{LOCK} AND NOT dqlite_is_locked('update', 't', 'id', id) AND 'dqlite_lock(?' > ''"
    with dqlite.connect(relay.url(database)) as conn:
        for _ in range(3):  # the statement is prepared then
            assert conn.fetchval(query, 1) == 0

        relay.hides_capabilities = True
        relay.cut()
        conn.fetchval("SELECT 1")
        relay.heard.clear()
        for _ in range(3):
            assert conn.fetchval(query, 1) == 0

    assert b"'dqlite_lock(?'" in relay.heard
    assert b"dqlite_lock_nowait" not in relay.heard
    assert b"dqlite_is_locked" not in relay.heard
