"""A transaction whose write lock yields to waiters until its first write."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack

import pytest

import dqlite
from dqlite._native import BEGIN_YIELDING, TAKE_WRITE_LOCK

HOUR = 3600
FIRST_ROW = "SELECT v FROM t WHERE id = 1"
SAME_ROW = "UPDATE t SET v = v + 1 WHERE id = 1"
SAME_PAGE = "UPDATE t SET v = v + 1 WHERE id = 2"
WRITE = "INSERT INTO log VALUES ('mine')"
ENDLESS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x FROM c) SELECT sum(v) FROM c, t"
SCHEMA = """
    CREATE TABLE t (id INTEGER PRIMARY KEY, v);
    INSERT INTO t VALUES (1, 10), (2, 20);
    CREATE TABLE log (v)
"""


@pytest.fixture
def connect(server, database):
    """Opens connections. By default, they take a yielding lock away after 0.8 s."""
    with ExitStack() as stack:

        def connect(busy_timeout=1, **options):
            conn = server.connect(database, busy_timeout=busy_timeout, timeout=None, **options)
            return stack.enter_context(conn)

        connect().executescript(SCHEMA)
        yield connect


@pytest.fixture
def holder(connect):
    """A connection whose transaction has read, and holds a yielding lock."""
    conn = connect()
    conn.execute(BEGIN_YIELDING)
    assert conn.fetchval(FIRST_ROW) == 10
    return conn


@pytest.fixture
def sessions(server, database):
    with dqlite.Client(server.address) as client:
        yield lambda: [it for it in client.sessions() if it.database == database]


def test_transactions_take_turns_and_lose_no_update(connect):
    def sell(conn):
        for _ in range(25):
            conn.execute(BEGIN_YIELDING)
            conn.execute("UPDATE t SET v = ? WHERE id = 1", conn.fetchval(FIRST_ROW) + 1)
            conn.execute("COMMIT")

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(sell, [connect(HOUR) for _ in range(4)]))
    assert connect().fetchval(FIRST_ROW) == 110


@pytest.mark.long
def test_reader_yields_to_a_waiter_with_a_long_timeout(holder, connect):
    connect(HOUR).execute(SAME_ROW)
    assert holder.fetchval(FIRST_ROW) == 10


@pytest.mark.parametrize("first", [WRITE, TAKE_WRITE_LOCK])
def test_lock_is_firm_after_a_write_or_a_request(holder, connect, first):
    holder.execute("SAVEPOINT s")
    holder.execute(first)
    holder.execute("ROLLBACK TO s")
    with pytest.raises(dqlite.BusyError):
        connect().execute(SAME_ROW)

    holder.execute(SAME_ROW)
    holder.execute("COMMIT")
    assert holder.fetchval(FIRST_ROW) == 11


@pytest.mark.parametrize("first", [WRITE, TAKE_WRITE_LOCK])
def test_yielded_transaction_keeps_its_state_and_fails_on_changed_reads(holder, connect, first):
    connect().execute(SAME_ROW)
    assert holder.fetchval(FIRST_ROW) == 10

    with pytest.raises(dqlite.BusyError) as caught:
        holder.execute(first)
    assert caught.value.code == dqlite.codes.SQLITE_BUSY_SNAPSHOT
    assert holder.fetchval(FIRST_ROW) == 10

    holder.execute("ROLLBACK")
    assert holder.fetch("SELECT * FROM log") == []


@pytest.mark.parametrize("first", [WRITE, TAKE_WRITE_LOCK])
def test_yielded_transaction_takes_the_lock_again_on_unchanged_reads(holder, connect, first):
    other = connect()
    other.execute(SAME_PAGE)
    holder.execute(first)
    with pytest.raises(dqlite.BusyError):
        other.execute(SAME_PAGE)

    holder.execute(SAME_ROW)
    holder.execute("COMMIT")
    assert [row[0] for row in other.fetch("SELECT v FROM t ORDER BY id")] == [11, 21]


def test_transaction_that_yields_before_its_first_query_sees_the_newer_state(connect):
    holder = connect()
    holder.execute(BEGIN_YIELDING)
    connect().execute(SAME_ROW)

    assert holder.fetchval(FIRST_ROW) == 11
    holder.execute(SAME_ROW)
    holder.execute("COMMIT")
    assert holder.fetchval(FIRST_ROW) == 12


def test_holder_yields_in_the_middle_of_a_query(holder, connect, sessions, until):
    with ThreadPoolExecutor() as threads:
        report = threads.submit(holder.fetchval, ENDLESS)
        until(lambda: any(it.holds_lock and it.state == "active" for it in sessions()))
        try:
            connect().execute(SAME_ROW)
            assert not report.done()
        finally:
            holder.interrupt()
    assert connect().fetchval(FIRST_ROW) == 11


@pytest.mark.long
def test_late_waiter_passes_a_queue_of_reports(holder, connect, sessions, until):
    reports = [connect(HOUR) for _ in range(3)]
    with ThreadPoolExecutor() as threads:
        begun = [threads.submit(it.execute, BEGIN_YIELDING) for it in reports]
        until(lambda: sum(bool(it.waits_for) for it in sessions()) == len(reports))

        # With 5 s for each report, this writer would wait for 20 s.
        connect(busy_timeout=12).execute(SAME_ROW)
        for each in begun:
            each.result()
    assert (holder.fetchval(FIRST_ROW), connect().fetchval(FIRST_ROW)) == (10, 11)


def test_wait_behind_writers_takes_no_lock_from_a_payment(holder, connect, sessions, until):
    payment, late = connect(HOUR), connect(busy_timeout=3)
    holder.execute(SAME_PAGE)
    with ThreadPoolExecutor() as threads:
        begun = threads.submit(payment.execute, BEGIN_YIELDING)
        until(lambda: any(it.waits_for for it in sessions()))

        # The late writer spends two thirds of its timeout behind a transaction that writes.
        write = threads.submit(late.execute, SAME_ROW)
        until(lambda: write.done() or sum(bool(it.waits_for) for it in sessions()) == 2)
        wait([write], timeout=2)
        holder.execute("COMMIT")

        begun.result()
        assert payment.fetchval(FIRST_ROW) == 10
        with pytest.raises(dqlite.BusyError):
            write.result()

    payment.execute(SAME_ROW)
    payment.execute("COMMIT")
    assert payment.fetchval(FIRST_ROW) == 11


def test_waiter_without_time_takes_no_lock_away_for_another(holder, connect, sessions, until):
    with ThreadPoolExecutor() as threads:
        until(lambda: any(it.holds_lock and it.transaction_age > 0.3 for it in sessions()))
        next_one = threads.submit(connect(HOUR).execute, SAME_ROW)
        until(lambda: any(it.waits_for for it in sessions()))
        with pytest.raises(dqlite.BusyError):
            connect(busy_timeout=0).execute(SAME_PAGE)

        holder.execute(SAME_ROW)
        holder.execute("COMMIT")
        next_one.result()
    assert holder.fetchval(FIRST_ROW) == 12


def test_timeout_behind_a_firm_holder_leaves_no_transaction(holder, connect):
    holder.execute(WRITE)
    other = connect(busy_timeout=0)
    with pytest.raises(dqlite.BusyError):
        other.execute(BEGIN_YIELDING)
    assert not other.in_transaction


def test_transaction_that_cannot_write_waits_for_no_lock(holder, connect):
    holder.execute(WRITE)
    reader = connect(busy_timeout=0)
    reader.execute("PRAGMA query_only = ON")
    reader.execute(BEGIN_YIELDING)
    assert reader.fetchval("SELECT count(*) FROM log") == 0


def test_request_for_the_lock_works_in_a_deferred_transaction(connect):
    conn = connect()
    conn.execute("BEGIN")
    assert conn.fetchval(FIRST_ROW) == 10
    conn.execute(TAKE_WRITE_LOCK)
    with pytest.raises(dqlite.BusyError):
        connect(busy_timeout=0).execute(SAME_ROW)


@pytest.mark.long
@pytest.mark.cluster
class TestHandover:
    @pytest.fixture
    def connect(self, trio, database):
        with ExitStack() as stack:

            def connect(busy_timeout=HOUR):
                url = f"{','.join(trio.addresses)}/{database}"
                return stack.enter_context(dqlite.connect(url, busy_timeout=busy_timeout))

            connect().executescript(SCHEMA)
            yield connect

    @pytest.fixture
    def client(self, trio):
        with dqlite.Client(trio.addresses) as client:
            yield client

    @pytest.mark.parametrize("age", [0, 5])
    def test_drain_waits_for_a_holder_that_has_only_read(self, holder, client, until, age):
        leader = client.leader()
        until(lambda: any(it.holds_lock and it.transaction_age >= age for it in client.sessions()))
        with ThreadPoolExecutor() as threads:
            transfer = threads.submit(client.transfer, 0)
            # A payment takes longer than a drain waits for a deferred transaction.
            with pytest.raises(TimeoutError):
                transfer.result(timeout=2)
            holder.execute(SAME_ROW)
            holder.execute("COMMIT")
            transfer.result()

        assert client.leader() != leader
        assert holder.fetchval(FIRST_ROW) == 11

    def test_report_yields_before_the_handover_and_goes_on(self, connect, client):
        writer, report = connect(), connect()
        writer.execute("BEGIN")
        assert writer.fetchval(FIRST_ROW) == 10
        report.execute(BEGIN_YIELDING)
        assert report.fetchval(FIRST_ROW) == 10

        with ThreadPoolExecutor() as threads:
            transfer = threads.submit(client.transfer, 0)
            writer.execute(SAME_ROW)
            writer.execute("COMMIT")
            transfer.result()

        assert report.fetchval(FIRST_ROW) == 10
        report.execute("COMMIT")
        assert report.fetchval(FIRST_ROW) == 11
