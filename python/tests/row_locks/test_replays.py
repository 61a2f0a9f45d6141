"""A transaction cannot tell that the node has written its rows again."""

from __future__ import annotations

import sqlite3

import pytest

import dqlite

from .database import add, numbers

COUNTERS = "SELECT changes(), total_changes(), last_insert_rowid()"
TRIGGER = "CREATE TRIGGER logged AFTER UPDATE ON t WHEN new.id < 3 BEGIN {}; END".format(
    "INSERT INTO log (v) VALUES (new.v)"
)


def test_lone_writer_never_replays(db, server):
    before = server.status()["totals"]["replayed_rows"]
    conn = db.begin(add(1), "SELECT * FROM t", add(2))
    assert db.values() == [10, 20, 30]
    conn.commit()
    assert server.status()["totals"]["replayed_rows"] == before

    conn = db.begin(add(1), add(2))
    db.force_replay()
    conn.commit()
    assert server.status()["totals"]["replayed_rows"] == before + 2


@pytest.mark.parametrize("schema", ["SELECT 1", TRIGGER], ids=["plain", "trigger"])
def test_counters_are_those_of_a_transaction_without_replays(db, schema):
    program = [
        "INSERT INTO t VALUES (7, 70), (8, 80)",
        "INSERT INTO t VALUES (5, 50)",
        "UPDATE t SET v = v + 1 WHERE id < 3",
        "SAVEPOINT s",
        "INSERT INTO t VALUES (6, 60)",
        "ROLLBACK TO s",
        "DELETE FROM t WHERE id > 100",
        "INSERT INTO t VALUES (9, changes() + 10 * last_insert_rowid() + 100 * total_changes())",
        "SELECT v FROM t WHERE id = 9",
    ]

    def run(conn, pause):
        seen = []
        for sql in program:
            cursor = conn.execute(sql)
            seen.append((cursor.fetchall(), cursor.rowcount, cursor.lastrowid))
            pause()
            seen.append(conn.execute(COUNTERS).fetchall())
            pause()
        return seen

    db.conn.execute(schema)
    immediate = db.connect()
    immediate.execute("BEGIN IMMEDIATE")
    expected = run(immediate, lambda: None)
    immediate.rollback()

    conn = db.begin()
    assert run(conn, db.force_replay) == expected
    conn.commit()
    assert conn.execute(COUNTERS).fetchall() == expected[-1]


@pytest.mark.parametrize("is_in_transaction", [True, False])
def test_statement_that_has_waited_counts_once_and_sees_the_earlier_counters(db, is_in_transaction):
    holder = db.begin("INSERT INTO t VALUES (5, 0)")
    waiter = db.begin() if is_in_transaction else db.connect()
    waiter.execute("INSERT INTO log VALUES (41, 0), (42, 0), (43, 0)")

    sql = "INSERT INTO t VALUES (4, last_insert_rowid()), (5, changes())"
    waiting = db.start_waiting(waiter.execute, sql, behind=holder)
    holder.rollback()
    waiting.result()

    assert waiter.execute(COUNTERS).fetchall() == [(2, 5, 5)]
    assert db.values(conn=waiter) == [10, 20, 30, 43, 3]


def test_query_sees_each_acknowledged_commit_and_its_own_rows(db):
    holder = db.begin(add(1))
    for count in range(1, 30):
        db.conn.execute(add(2))
        assert db.values(conn=holder) == [11, 20 + count, 30]


def test_open_cursor_keeps_its_rows_while_others_commit(db):
    db.conn.execute(f"INSERT INTO log SELECT i, zeroblob(4000) FROM {numbers(1, 200)}")
    holder = db.begin(add(1))
    db.force_replay()

    cursor = holder.execute("SELECT log.v, t.v FROM log, t WHERE t.id = 1")
    rows = cursor.fetchmany(1)
    db.conn.execute("DELETE FROM log")
    holder.execute(add(1))

    assert [v for _, v in rows + cursor.fetchall()] == [11] * 200
    holder.commit()
    assert (db.values(), db.values("log")) == ([12, 20, 30], [])


def test_replay_keeps_each_value_and_its_type(db):
    db.conn.executescript("""
        CREATE TABLE "odd ""name" (rowid, "a b" REAL, c DEFAULT (random()), d AS (c % 7) STORED);
        INSERT INTO "odd ""name" VALUES ('old', 1, 1);
        ALTER TABLE "odd ""name" ADD COLUMN e REAL DEFAULT 4
    """)
    values = "(1), (1.0), (-0.0), (9e999), (''), (x''), (NULL), (char(97, 0, 98)), ('1')"
    holder = db.begin(
        f'INSERT INTO "odd ""name" (rowid, "a b") SELECT column1, column1 FROM (VALUES {values})',
        'INSERT INTO "odd ""name" (rowid) VALUES (CAST(x\'ff\' AS TEXT))',
        'UPDATE "odd ""name" SET c = 1.0, _rowid_ = 99 WHERE rowid = \'old\'',
    )
    query = """
        SELECT _rowid_, typeof(rowid), hex(rowid), quote("a b"), quote(c), quote(d), quote(e)
        FROM "odd ""name"
    """
    expected = holder.execute(query).fetchall()

    db.force_replay()
    assert holder.execute(query).fetchall() == expected
    holder.commit()
    assert db.conn.execute(query).fetchall() == expected


def test_function_of_the_client_is_not_called_by_a_replay(db):
    calls = []
    holder = db.begin()
    holder.create_function("noted", 1, lambda value: calls.append(value) or value + 1)
    holder.execute("UPDATE t SET v = noted(v) WHERE id = 1")

    db.force_replay()
    assert holder.fetchval("SELECT noted(v) FROM t WHERE id = 1") == 12
    holder.commit()
    assert (calls, db.values()) == ([10, 11], [11, 20, 30])


def test_later_authorizer_does_not_change_the_logged_rows(db):
    holder = db.begin(add(1))
    db.force_replay()

    def ignore_updates(action, *_):
        return sqlite3.SQLITE_IGNORE if action == sqlite3.SQLITE_UPDATE else sqlite3.SQLITE_OK

    holder.set_authorizer(ignore_updates)
    assert db.values(conn=holder) == [11, 20, 30]
    holder.commit()
    assert db.values() == [11, 20, 30]


def test_or_fail_keeps_its_first_rows_only_outside_a_transaction(db):
    holder = db.begin(add(1))
    for conn, row in (holder, 4), (db.conn, 5):
        with pytest.raises(dqlite.IntegrityError):
            conn.execute(f"INSERT OR FAIL INTO t VALUES ({row}, {row}), (2, 0)")

    holder.commit()
    assert db.values() == [11, 20, 30, 5]


def test_or_rollback_frees_all_rows(db):
    holder = db.begin(add(1, 5))
    waiting = db.start_waiting(db.conn.execute, add(1), behind=holder)
    with pytest.raises(dqlite.IntegrityError):
        holder.execute("INSERT OR ROLLBACK INTO t VALUES (2, 0)")

    waiting.result()
    assert db.values() == [11, 20, 30]


def test_executemany_waits_for_a_row_and_applies_each_set_once(db):
    holder, waiter = db.begin(add(2, 5)), db.begin()
    sql = "UPDATE t SET v = v + 1 WHERE id = ?"
    waiting = db.start_waiting(waiter.executemany, sql, [[1], [2], [3]], behind=holder)

    holder.commit()
    assert waiting.result().rowcount == 3
    waiter.commit()
    assert db.values() == [11, 26, 31]


def test_probe_replays_nothing(db, server):
    db.begin(add(1))
    before = server.status()["totals"]["replayed_rows"]
    conn = db.begin(*(f"INSERT OR IGNORE INTO t VALUES ({row}, 0)" for row in range(2, 7)))

    assert db.values(conn=conn) == [10, 20, 30, 0, 0, 0]
    assert server.status()["totals"]["replayed_rows"] == before


def test_upsert_that_mends_its_own_orphan_is_replayed(db):
    db.conn.execute("CREATE TABLE child (id INTEGER PRIMARY KEY, v REFERENCES t)")
    conn = db.begin("INSERT INTO child VALUES (1, 9), (1, 1) ON CONFLICT DO UPDATE SET v = 1")
    db.force_replay()

    conn.commit()
    assert db.values("child") == [1]


def test_parent_may_have_a_collation_of_the_client(db):
    conn = db.connect()
    conn.create_collation("by_length", lambda one, other: len(one) - len(other))
    conn.executescript("""
        CREATE TABLE parent (id INTEGER PRIMARY KEY, name TEXT COLLATE by_length UNIQUE);
        CREATE TABLE child (id INTEGER PRIMARY KEY, v REFERENCES parent (name));
        INSERT INTO parent VALUES (1, 'a')
    """)

    with conn.transaction("read_committed"):
        conn.execute("INSERT INTO child VALUES (1, 'b')")
    assert db.values("child") == ["b"]
