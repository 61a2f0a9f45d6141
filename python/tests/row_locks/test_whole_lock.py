"""What a log of rows cannot describe takes the whole lock, and so does what exceeds a limit."""

from __future__ import annotations

import contextlib
import sqlite3

import pytest

import dqlite
from dqlite import codes
from dqlite.testing import free_addresses

from .database import BEGIN, Database, add, numbers


def compare(a, b):
    return (a > b) - (a < b)


def with_temporary_table(conn):
    conn.execute("CREATE TEMP TABLE scratch (v)")
    return "INSERT INTO scratch VALUES (1)", "SELECT count(*) FROM scratch"


def with_temporary_trigger(conn):
    conn.execute("CREATE TEMP TABLE scratch (v)")
    body = "INSERT INTO scratch VALUES (new.v)"
    conn.execute(f"CREATE TEMP TRIGGER noted AFTER INSERT ON log BEGIN {body}; END")
    return "INSERT INTO log (v) VALUES (1)", "SELECT count(*) FROM scratch"


def with_attachment(conn):
    conn.execute("ATTACH ':memory:' AS side")
    conn.execute("CREATE TABLE side.t (v)")
    return "INSERT INTO side.t VALUES (1)", "SELECT count(*) FROM side.t"


def with_authorizer(conn):
    conn.set_authorizer(lambda *_: sqlite3.SQLITE_OK)
    return "INSERT INTO log (v) VALUES (1)", "SELECT count(*) FROM log"


def with_collation(conn):
    conn.create_collation("mine", compare)
    conn.execute("CREATE TABLE names (name TEXT COLLATE mine UNIQUE)")
    return "INSERT INTO names VALUES ('a')", "SELECT count(*) FROM names"


def with_function(conn):
    conn.create_function("mine", 1, str.upper, deterministic=True)
    conn.execute("CREATE TABLE names (name TEXT CHECK (mine(name) = 'A'))")
    return "INSERT INTO names VALUES ('a')", "SELECT count(*) FROM names"


def with_sequence(conn):
    conn.execute("CREATE TABLE names (id INTEGER PRIMARY KEY AUTOINCREMENT)")
    return "INSERT INTO sqlite_sequence VALUES ('names', 1)", "SELECT seq FROM sqlite_sequence"


def with_pragma(_conn):
    return "PRAGMA user_version = 1", "PRAGMA user_version"


def with_new_temporary_table(_conn):
    return "CREATE TEMP TABLE scratch AS SELECT 1 AS v", "SELECT v FROM scratch"


def with_large_log(_conn):
    insert = f"INSERT INTO log SELECT i, zeroblob(1 << 19) FROM {numbers(1, 34)}"
    return insert, "SELECT count(*) = 34 FROM log"


def with_large_result(_conn):
    return "INSERT INTO log (v) VALUES (1) RETURNING zeroblob(1200000)", "SELECT count(*) FROM log"


def with_other_key(_conn):
    query = "SELECT dqlite_lock('update', 't', 'v', v) FROM t WHERE id = 3"
    return query, "SELECT 1"


@pytest.mark.parametrize(
    "prepare",
    [
        with_temporary_table,
        with_temporary_trigger,
        with_attachment,
        with_authorizer,
        with_collation,
        with_function,
        with_sequence,
        with_pragma,
        with_new_temporary_table,
        with_large_log,
        with_large_result,
        with_other_key,
    ],
)
def test_statement_waits_for_all_holders_and_takes_effect_once(db, server, prepare):
    """`prepare` returns the statement, and a query that then gives 1."""
    conn = db.connect()
    sql, query = prepare(conn)
    holder = db.begin(add(1))
    before = sum(server.status()["whole_locks"].values())

    def work():
        for text in BEGIN, add(2), sql:
            conn.execute(text).fetchall()

    waiting = db.start_waiting(work, behind=holder)
    holder.execute(add(3))
    holder.commit()
    waiting.result()
    assert db.is_wholly_locked()

    conn.execute(add(1))
    conn.commit()
    assert (conn.fetchval(query), db.values()) == (1, [12, 21, 31])
    assert sum(server.status()["whole_locks"].values()) == before + 1


@pytest.mark.parametrize("prepare", [with_temporary_trigger, with_authorizer, with_large_result])
def test_statement_outside_a_transaction_overwrites_no_held_row(db, prepare):
    conn = db.connect()
    sql, query = prepare(conn)
    holder = db.begin(add(1))
    waiting = db.start_waiting(conn.execute_batch, [sql, add(1)], behind=holder)

    holder.commit()
    waiting.result()
    assert (conn.fetchval(query), db.values()) == (1, [12, 20, 30])


def test_virtual_table_outside_a_transaction_waits_for_no_holder(db):
    db.conn.execute("CREATE VIRTUAL TABLE words USING fts5(word)")
    holder = db.begin(add(1))
    db.conn.execute("INSERT INTO words VALUES ('tea')")

    assert holder.fetchval("SELECT count(*) FROM words('tea')") == 1
    holder.commit()
    assert db.values() == [11, 20, 30]


def test_savepoints_outlast_the_change_to_the_whole_lock(db):
    conn = db.begin(add(1), "SAVEPOINT s", add(2))
    db.force_replay()
    conn.execute("CREATE TABLE more (x)")
    conn.execute("ROLLBACK TO s")
    conn.commit()

    assert db.values() == [11, 20, 30]
    assert db.conn.fetchval("SELECT count(*) FROM sqlite_schema WHERE name = 'more'") == 0


def test_change_of_the_schema_ends_the_holders_that_wait_for_its_transaction(db):
    migration, waiter = db.begin(add(1, 5)), db.begin(add(2))
    waiting = db.start_waiting(waiter.execute, add(1), behind=migration)
    migration.execute("ALTER TABLE t ADD COLUMN w DEFAULT 0")
    migration.commit()

    with pytest.raises(dqlite.BusyError, match="deadlock"):
        waiting.result()
    assert db.conn.execute("SELECT v, w FROM t").fetchall() == [(15, 0), (20, 0), (30, 0)]


@pytest.mark.parametrize(
    "sql", ["CREATE TABLE more (x)", "UPDATE t SET v = v WHERE id = 3 RETURNING zeroblob(1200000)"]
)
def test_whole_lock_that_touches_no_held_row_spares_a_waiting_holder(db, sql):
    conn, waiter = db.begin(add(1, 5)), db.begin(add(2))
    waiting = db.start_waiting(waiter.execute, add(1), behind=conn)
    conn.execute(sql).fetchall()
    conn.commit()

    waiting.result()
    waiter.commit()
    assert db.values() == [16, 21, 30]


@pytest.mark.parametrize("is_in_transaction", [True, False])
def test_mark_is_not_lost_beside_more_deleted_rows_than_a_probe_takes(db, is_in_transaction):
    db.conn.execute(f"INSERT INTO log SELECT i, 'old' FROM {numbers(1, 1100)}")
    holder = db.begin("DELETE FROM log")
    conn = db.begin(add(1)) if is_in_transaction else db.connect()
    mark = "INSERT INTO log VALUES (1100, 'new') ON CONFLICT DO NOTHING"
    waiting = db.start_waiting(conn.execute, mark, behind=holder)

    holder.commit()
    assert waiting.result().rowcount == 1
    conn.commit()
    assert db.values("log") == ["new"]


def test_mark_is_not_lost_under_the_whole_lock_beside_a_waiting_holder(db):
    db.conn.execute("INSERT INTO log VALUES (1, 'old')")
    editor, worker = db.begin(add(1)), db.begin("DELETE FROM log")
    waiting = db.start_waiting(worker.execute, add(1), behind=editor)
    editor.execute("PRAGMA dqlite_write_lock")
    editor.execute("INSERT INTO log VALUES (1, 'new') ON CONFLICT DO NOTHING")
    editor.commit()

    with pytest.raises(dqlite.BusyError, match="deadlock"):
        waiting.result()
    assert db.values("log") == ["old"]


@pytest.mark.long
def test_wait_for_the_whole_lock_behind_a_slow_holder_lets_others_pass(db):
    slow, whole = db.begin(add(1)), db.connect()
    begun = db.start_waiting(whole.execute, "BEGIN IMMEDIATE", behind=slow)
    passed = db.begin(add(2))

    # The next transaction of the slow client waits again, so the whole lock does not starve.
    slow.commit()
    slow.execute(BEGIN)
    late = db.start_waiting(slow.execute, add(3), behind=whole)
    passed.commit()
    begun.result()
    assert db.values(conn=whole) == [11, 21, 30]

    whole.commit()
    late.result()


@pytest.mark.long
def test_transaction_that_mostly_replays_takes_the_whole_lock(db):
    conn = db.begin(f"INSERT INTO log SELECT i, 0 FROM {numbers(1, 5000)}")
    rival = db.connect(busy_timeout=0)

    rounds = 0
    with pytest.raises(dqlite.BusyError):
        while rounds < 100:
            rival.execute(add(2))
            conn.execute(add(1))
            rounds += 1

    conn.commit()
    assert rounds >= 9
    assert (db.values(), len(db.values("log"))) == ([10 + rounds, 20 + rounds, 30], 5000)


@pytest.mark.long
def test_logs_of_many_holders_fit_into_a_small_node(tmp_path, until, peak_kib_of):
    limit = 48 << 20
    with (
        dqlite.Node(free_addresses(1)[0], tmp_path, memory_limit_bytes=limit) as node,
        contextlib.closing(Database([node.address], "app", until)) as db,
    ):
        # Together they would write three times the limit.
        holders = []
        for first in range(0, 1800, 100):
            conn = db.begin(busy_timeout=0)
            rows = numbers(first + 1, first + 32)
            try:
                conn.execute(f"INSERT INTO log SELECT i, randomblob(1 << 18) FROM {rows}")
                holders.append(conn)
            except dqlite.OperationalError as error:
                assert error.code in {codes.SQLITE_BUSY, codes.SQLITE_FULL}  # noqa: PT017
                conn.close()
        assert holders
        assert peak_kib_of(node.pid) << 10 < 1.5 * limit

        for conn in holders[1:]:
            conn.rollback()
        holders[0].commit()
        assert db.conn.fetchval("SELECT count(*) FROM log") == 32
        assert (node.restarts, node.status()["totals"]["failed_replays"]) == (0, 0)
