"""Batches, the other modes of transactions, and work on a whole database, beside holders."""

from __future__ import annotations

import threading

import pytest

import dqlite
from dqlite import codes
from dqlite._native import BEGIN_YIELDING

from .database import BEGIN, add

NOTE = "INSERT INTO log (v) VALUES ('once')"
FIRST_ROW = "SELECT v FROM t WHERE id = 1"


def test_batch_passes_unrelated_holders(db):
    holder = db.begin(add(1), "INSERT INTO log (v) VALUES ('held')")
    *_, query = db.conn.execute_batch([NOTE, add(2), "SELECT sum(v) FROM t"])
    assert query.rows[0][0] == 61

    holder.commit()
    assert (db.values(), db.values("log")) == ([11, 21, 30], ["held", "once"])


@pytest.mark.parametrize("is_in_transaction", [False, True])
def test_batch_waits_for_its_row_and_runs_once(db, is_in_transaction):
    holder = db.begin(add(1, 5))
    conn = db.begin() if is_in_transaction else db.connect()
    batch = [NOTE, add(2), add(1), FIRST_ROW]
    waiting = db.start_waiting(conn.execute_batch, batch, behind=holder)
    db.conn.execute(add(3))
    assert db.values("log") == []

    holder.commit()
    assert waiting.result()[-1].rows[0][0] == 16
    conn.commit()
    assert (db.values(), db.values("log")) == ([16, 21, 31], ["once"])


def test_batch_that_times_out_leaves_nothing(db):
    db.begin(add(1))
    with pytest.raises(dqlite.BusyError):
        db.connect(busy_timeout=0.05).execute_batch([NOTE, add(2, 5), add(1)])

    db.conn.execute(add(2))
    assert (db.values(), db.values("log")) == ([10, 21, 30], [])


@pytest.mark.parametrize("begin", ["BEGIN IMMEDIATE", "BEGIN EXCLUSIVE"])
def test_begin_waits_for_holders_and_goes_before_new_ones(db, begin):
    holder, whole, late = db.begin(add(1)), db.connect(), db.begin()
    begun = db.start_waiting(whole.execute, begin, behind=holder)

    # A holder goes on, and so does a statement outside a transaction.
    holder.execute(add(2))
    db.conn.execute(add(3))

    written = db.start_waiting(late.execute, "UPDATE t SET v = v * 2", behind=whole)
    holder.commit()
    begun.result()
    assert db.values(conn=whole) == [11, 21, 31]
    whole.execute(add(3))
    whole.commit()

    written.result()
    late.commit()
    assert db.values() == [22, 42, 64]


@pytest.mark.parametrize(("row", "has_conflict"), [(1, True), (2, False)])
def test_first_write_of_a_deferred_transaction_waits_for_all_holders(db, row, has_conflict):
    holder, deferred = db.begin(add(row)), db.connect()
    deferred.execute("BEGIN")
    assert deferred.fetchval(FIRST_ROW) == 10
    waiting = db.start_waiting(deferred.execute, add(3), behind=holder)
    holder.commit()

    if has_conflict:
        assert waiting.exception().code == codes.SQLITE_BUSY_SNAPSHOT
    else:
        waiting.result()
        deferred.commit()
        assert db.values() == [10, 21, 31]


def test_yielding_begin_waits_for_holders(db):
    holder, yielding = db.begin(add(1)), db.connect()
    begun = db.start_waiting(yielding.execute, BEGIN_YIELDING, behind=holder)
    holder.commit()

    begun.result()
    assert yielding.fetchval(FIRST_ROW) == 11


def test_yielding_lock_of_a_reader_gives_way_to_a_writer_of_rows(db):
    reader = db.connect()
    reader.execute(BEGIN_YIELDING)
    assert reader.fetchval(FIRST_ROW) == 10
    holder = db.begin(add(1), busy_timeout=2)

    waiting = db.start_waiting(reader.execute, add(2), behind=holder)
    holder.commit()
    assert waiting.exception().code == codes.SQLITE_BUSY_SNAPSHOT


def test_yielding_begin_that_waits_gives_way_to_a_new_transaction(db):
    holder, yielding = db.begin(add(1)), db.connect()
    begun = db.start_waiting(yielding.execute, BEGIN_YIELDING, behind=holder)
    db.begin(add(2), busy_timeout=2).commit()

    begun.result()
    assert db.values(conn=yielding) == [10, 21, 30]
    waiting = db.start_waiting(yielding.execute, add(3), behind=holder)
    holder.rollback()
    waiting.result()
    yielding.commit()
    assert db.values() == [10, 21, 31]


def test_concurrent_transaction_passes_unrelated_holders_and_takes_other_ids(db):
    holder, concurrent = db.begin(add(1), "INSERT INTO log (v) VALUES ('a')"), db.connect()
    with concurrent.transaction("concurrent"):
        concurrent.execute("INSERT INTO log (v) VALUES ('b')")
        holder.execute("INSERT INTO log (v) VALUES ('c')")
        concurrent.execute(add(2))

    holder.commit()
    assert (db.values(), db.values("log")) == ([11, 21, 30], ["a", "b", "c"])


@pytest.mark.parametrize("has_read", [False, True])
def test_commit_of_a_concurrent_transaction_waits_for_its_row(db, has_read):
    holder, concurrent = db.begin(add(1, 5)), db.connect()
    concurrent.execute("BEGIN CONCURRENT")
    concurrent.execute(NOTE)
    concurrent.execute(add(1))
    if has_read:
        assert concurrent.fetchval(FIRST_ROW) == 11

    waiting = db.start_waiting(concurrent.commit, behind=holder)
    holder.commit()
    if has_read:
        assert waiting.exception().code == codes.SQLITE_BUSY_SNAPSHOT
        assert (db.values(), db.values("log")) == ([15, 20, 30], [])
    else:
        waiting.result()
        assert (db.values(), db.values("log")) == ([16, 20, 30], ["once"])


def test_commit_of_a_concurrent_transaction_can_be_repeated_after_a_timeout(db):
    holder, concurrent = db.begin(add(1, 5)), db.connect(busy_timeout=0)
    concurrent.execute("BEGIN CONCURRENT")
    concurrent.execute(add(1))
    with pytest.raises(dqlite.BusyError):
        concurrent.execute("COMMIT")

    holder.commit()
    concurrent.execute("COMMIT")
    assert db.values() == [16, 20, 30]


def test_early_lock_of_a_concurrent_transaction_waits_for_all_holders(db):
    holder, concurrent = db.begin(add(1)), db.connect()
    concurrent.execute("BEGIN CONCURRENT")
    concurrent.execute(add(2))
    waiting = db.start_waiting(concurrent.execute, "CREATE TABLE more (x)", behind=holder)

    holder.commit()
    waiting.result()
    concurrent.commit()
    assert db.values() == [11, 21, 30]


@pytest.mark.parametrize(
    "sql", ["VACUUM", "ALTER TABLE t ADD COLUMN w", "CREATE UNIQUE INDEX one ON t (v)"]
)
def test_change_of_the_whole_database_waits_for_holders(db, sql):
    holder = db.begin(add(1))
    waiting = db.start_waiting(db.conn.execute, sql, behind=holder)
    holder.execute(add(2))
    holder.commit()

    waiting.result()
    assert db.values() == [11, 21, 30]


def test_restore_waits_for_holders_and_replaces_their_rows(db, until):
    backup = f"{db.name}-backup"
    db.client.copy_database(db.name, backup)
    holder = db.begin(add(1), NOTE)

    # A restore has no session. But while it waits, so does each new transaction.
    waiting = db.start(lambda: db.client.copy_database(backup, db.name, replace=True))
    until(db.is_wholly_locked)
    holder.commit()
    waiting.result()
    assert (db.values(), db.values("log")) == ([10, 20, 30], [])


def test_drop_waits_for_holders_and_leaves_nothing_of_them(db, until):
    holder = db.begin(add(1))
    waiting = db.start(db.client.drop_database, db.name)
    until(db.is_wholly_locked)
    holder.commit()

    assert waiting.result()
    assert db.connect().fetchval("SELECT count(*) FROM sqlite_schema") == 0


@pytest.mark.parametrize(
    ("many", "one"), [(BEGIN, "BEGIN IMMEDIATE"), ("BEGIN IMMEDIATE", BEGIN)], ids=["rows", "whole"]
)
def test_stream_of_one_mode_does_not_starve_the_other(db, until, many, one):
    is_done = threading.Event()

    def stream(conn, row):
        count = 0
        while not is_done.is_set():
            conn.execute(many)
            conn.execute(add(row))
            is_done.wait(0.02)
            conn.commit()
            count += 1
        return count

    streams = [db.start(stream, db.connect(), row) for row in (1, 2, 3)]
    try:
        until(lambda: sum(db.values()) > 65)
        conn = db.connect()
        for _ in range(3):
            for sql in one, NOTE, add(1, 1000), "COMMIT":
                conn.execute(sql)
    finally:
        is_done.set()

    first, second, third = (it.result() for it in streams)
    assert db.values() == [3010 + first, 20 + second, 30 + third]
