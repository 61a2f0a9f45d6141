"""The change feed, on real nodes."""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
import sqlite3
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

import dqlite
import dqlite.aio
import dqlite.transfer
from dqlite._node.diagnostics import executable

LONG = 30


@pytest.fixture
def db(conn):
    conn.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v UNIQUE)")
    conn.track_changes("t")
    return conn


def values(row):
    return None if row is None else tuple(row.values())


def feed(conn, after=None):
    """The old and new values of all changes, by transaction."""
    return [[(values(c.old), values(c.new)) for c in one.changes] for one in conn.changes(after)]


def test_transactions_come_whole_and_in_order(db, url):
    with dqlite.connect(url) as other:
        other.execute("INSERT INTO t VALUES (1, 'a')")
        with other.transaction():
            other.execute("UPDATE t SET v = 'b'")
            other.execute("DELETE FROM t")
        other.execute_batch(["INSERT INTO t VALUES (2, 'c')", "INSERT INTO t VALUES (3, 'd')"])
    first, second, third = db.changes()
    assert first.changes == [dqlite.Change("t", "insert", None, {"id": 1, "v": "a"})]
    assert [change.operation for change in second.changes] == ["update", "delete"]
    assert feed(db, second.cursor) == [[(None, (2, "c")), (None, (3, "d"))]]
    assert (db.change_cursor(), feed(db, third.cursor)) == (third.cursor, [])


def test_statements_that_were_prepared_before_the_tracking_are_recorded(conn, url):
    conn.execute("CREATE TABLE t (v)")
    with dqlite.connect(url) as other:
        for number in range(4):
            if number == 3:
                conn.track_changes("T")
            other.execute("INSERT INTO t VALUES (?)", number)
            other.execute("DELETE FROM t")
    assert feed(conn) == [[(None, (3,))], [((3,), None)]]


def test_upgraded_transaction_is_recorded(db, url):
    with dqlite.connect(url) as other, other.transaction("deferred"):
        other.fetch("SELECT * FROM t WHERE id = 2")
        db.execute("INSERT INTO t VALUES (1, 'a')")
        other.execute("INSERT INTO t VALUES (2, 'b')")
    assert feed(db) == [[(None, (1, "a"))], [(None, (2, "b"))]]


def test_values_are_exact(db):
    stored = [0.1 + 0.2, 5e-324, float("inf"), -(2**63), "a\0b", "", b"", b"\0\xff" * 400_000, None]
    db.executemany("INSERT INTO t (v) VALUES (?)", [(value,) for value in stored])
    db.execute("INSERT INTO t (v) VALUES (CAST(x'ff' AS TEXT))")
    got = [change.new["v"] for one in db.changes() for change in one.changes]
    assert [(type(value), value) for value in got] == [(type(v), v) for v in [*stored, b"\xff"]]


def test_counters_and_callbacks_do_not_see_the_log(db):
    asked = set()
    db.set_authorizer(lambda _action, table, *_: asked.add(table) or 0)
    counters = "SELECT changes(), total_changes(), last_insert_rowid()"
    total = db.fetchrow(counters)[1]
    done = db.execute("INSERT INTO t VALUES (7, 'a'), (8, 'b'), (9, 'c')")
    assert (done.rowcount, done.lastrowid) == (3, 9)
    assert tuple(db.fetchrow(counters)) == (3, total + 3, 9)
    assert db.execute("DELETE FROM t WHERE id = 1").rowcount == 0
    assert "_dqlite_changes" not in asked
    db.set_authorizer(None)
    results = db.execute_batch(["DELETE FROM t WHERE id > 7", "UPDATE t SET v = changes()"])
    assert [result.rowcount for result in results] == [2, 1]
    assert feed(db)[-1][-1] == ((7, "a"), (7, 2))


def test_changes_function_survives_a_schema_change_of_another_client(conn, url):
    conn.executescript("CREATE TABLE t (v); INSERT INTO t VALUES (1), (2)")
    with dqlite.connect(url) as other:
        other.execute("CREATE TABLE u (v)")
    assert conn.fetchval("INSERT INTO t VALUES (changes()) RETURNING v") == 2
    assert conn.fetchval("SELECT changes()") == 1


@pytest.mark.parametrize("foreign_keys", ["ON", "OFF"])
@pytest.mark.parametrize("analyze", ["", "ANALYZE;"])
def test_rebuild_gives_no_rows_and_keeps_the_tracking(db, foreign_keys, analyze):
    db.executescript(f"""
        PRAGMA foreign_keys = {foreign_keys};
        CREATE TABLE child (parent REFERENCES t);
        INSERT INTO t VALUES (1, 'a');
        {analyze}
        BEGIN;
        CREATE TABLE new__t (id INTEGER PRIMARY KEY, w DEFAULT 5, v);
        INSERT INTO new__t (id, v) SELECT id, v FROM t;
        DROP TABLE t;
        ALTER TABLE new__t RENAME TO t;
        UPDATE t SET v = 'b';
        COMMIT""")
    assert [one.altered for one in db.changes()] == [[], ["t"]]
    assert feed(db)[1] == [((1, 5, "a"), (1, 5, "b"))]


def test_untracked_table_is_reported_once_and_then_left_out(db):
    db.untrack_changes("t")
    db.execute("INSERT INTO t VALUES (1, 'a')")
    assert [(one.altered, one.changes) for one in db.changes()] == [(["t"], [])]


def test_refused_drop_gives_nothing_and_later_changes_are_recorded(db):
    db.executescript("""
        PRAGMA foreign_keys = ON;
        CREATE TABLE parent (id INTEGER PRIMARY KEY AUTOINCREMENT);
        ALTER TABLE t ADD parent REFERENCES parent ON DELETE CASCADE;
        INSERT INTO parent VALUES (7);
        INSERT INTO t VALUES (1, 'a', 7);
        ANALYZE""")
    db.track_changes("parent")
    cursor = db.change_cursor()
    with pytest.raises(dqlite.IntegrityError, match="would delete or change rows of t"):
        db.execute("DROP TABLE parent")

    db.execute("BEGIN")
    with pytest.raises(dqlite.IntegrityError, match="would delete or change rows of t"):
        db.execute("DROP TABLE parent")
    db.execute("DELETE FROM t")
    db.execute("COMMIT")
    assert feed(db, cursor) == [[((1, "a", 7), None)]]


@pytest.mark.parametrize("missed", ["INSERT INTO t VALUES (2, 'b')", "DELETE FROM t"])
def test_table_that_is_tracked_again_is_reported_once(db, url, missed):
    db.execute("INSERT INTO t VALUES (1, 'a')")
    db.untrack_changes("t")
    cursor = db.change_cursor()
    db.execute(missed)
    with dqlite.connect(url) as other:
        other.track_changes("t")
    db.track_changes("t")
    assert [(one.altered, one.changes) for one in db.changes(cursor)] == [(["t"], [])]


def test_new_feed_reports_only_tables_whose_rows_a_reader_may_lack(conn):
    for table, rows in ("first", 1), ("empty", 0), ("filled", 1):
        conn.execute(f"CREATE TABLE {table} AS SELECT 1 AS v LIMIT {rows}")
        conn.track_changes(table)
    assert [one.altered for one in conn.changes()] == [["filled"]]


def test_feed_is_imported_row_by_row(db, url, tmp_path):
    cursor = db.change_cursor()
    db.execute("INSERT INTO t VALUES (1, 'a')")
    (tmp_path / "dump.sql").write_text("\n".join(db.iterdump()))
    assert dqlite.transfer.import_file(tmp_path / "dump.sql", f"{url}-copy").compared
    with dqlite.connect(f"{url}-copy") as copy:
        assert feed(copy, cursor) == [[(None, (1, "a"))], []]


def test_transaction_whose_changes_cannot_be_stored_is_rolled_back(db):
    db.execute("ALTER TABLE _dqlite_changes DROP COLUMN data")
    with pytest.raises(dqlite.Error, match="change feed cannot be written"):
        db.execute("INSERT INTO t VALUES (1, 'a')")
    assert db.fetch("SELECT * FROM t") == []


@pytest.mark.slow
def test_statement_over_128_mib_gives_its_rows(db):
    db.execute("INSERT INTO t VALUES (1, zeroblob(70000000)), (2, zeroblob(70000001))")

    (transaction,) = db.changes()
    assert [len(change.new["v"]) for change in transaction.changes] == [70000000, 70000001]
    assert transaction.altered == []


@pytest.mark.slow
def test_statement_over_400_mib_reports_its_table_as_altered(db):
    db.execute("INSERT INTO t VALUES (1, zeroblob(70000000)), (2, zeroblob(70000001))")
    db.execute("INSERT INTO t VALUES (3, zeroblob(70000002))")
    cursor = db.change_cursor()

    # The old and the new rows count.
    assert db.execute("UPDATE t SET v = zeroblob(length(v) + 3)").rowcount == 3
    feed = db.changes(cursor, accept_altered=True)
    assert [(len(one.changes), one.altered) for one in feed] == [(0, ["t"])]


def test_retention_is_bounded_and_keeps_whole_transactions(db):
    db.set_change_retention(4000)
    oldest = db.change_cursor()
    for number in range(0, 80, 2):
        recent = db.change_cursor()
        db.execute_batch([("INSERT INTO t VALUES (?, ?)", (n, n)) for n in (number, number + 1)])
    kept = feed(db)
    assert 5 < len(kept) < 20
    assert kept == [[(None, (n, n)), (None, (n + 1, n + 1))] for n in range(0, 80, 2)][-len(kept) :]
    with pytest.raises(dqlite.ChangeCursorError, match="older than the retention"):
        feed(db, oldest)
    db.execute("INSERT INTO t VALUES (100, zeroblob(100000))")
    assert len(feed(db, recent)) == 2


def test_pages_end_between_transactions(db):
    for number in range(4):
        rows = [(2 * number + n, bytes([2 * number + n]) * 400_000) for n in range(2)]
        db.execute_batch([("INSERT INTO t VALUES (?, ?)", row) for row in rows])
    assert [[new[0] for _, new in one] for one in feed(db)] == [[0, 1], [2, 3], [4, 5], [6, 7]]


def test_cursor_of_another_history_is_refused(db, server, database):
    shared = db.change_cursor()
    with dqlite.Client([server.address]) as client:
        client.copy_database(database, f"{database}-backup")
        db.execute("INSERT INTO t VALUES (1, 'a')")
        lost = db.change_cursor()
        client.copy_database(f"{database}-backup", database, replace=True)
        db.execute("INSERT INTO t VALUES (1, 'b')")
        assert feed(db, shared) == [[(None, (1, "b"))]]
        with client.connect(f"{database}-other") as other:
            for conn, cursor in (db, lost), (db, "17"), (other, shared):
                with pytest.raises(dqlite.ChangeCursorError):
                    feed(conn, cursor)


def test_wrong_calls_are_explained(conn):
    conn.execute("CREATE VIEW v AS SELECT 1")
    for name in "missing", "v", "sqlite_schema":
        with pytest.raises(dqlite.ProgrammingError, match="no such ordinary table"):
            conn.track_changes(name)
    for call in conn.change_cursor, lambda: feed(conn):
        with pytest.raises(dqlite.ProgrammingError, match="track a table first"):
            call()


def test_follower_sleeps_until_a_commit(db):
    with db.changes(follow=True) as changes, ThreadPoolExecutor() as threads:
        assert changes.next(0.05) is None
        waiting = threads.submit(next, changes)
        db.execute("INSERT INTO t VALUES (1, 'a')")
        assert waiting.result(LONG).changes[0].new == {"id": 1, "v": "a"}
        db.execute("DELETE FROM t")
        assert changes.next(0).changes[0].operation == "delete"


def test_pools_and_asyncio(db, url):
    async def follow():
        async with dqlite.create_pool(url) as pool:
            await pool.track_changes("t")
            async with pool.changes(await pool.change_cursor(), follow=True) as changes:
                waiting = asyncio.ensure_future(anext(changes))
                await pool.execute("INSERT INTO t VALUES (1, 'a')")
                first = await asyncio.wait_for(waiting, LONG)
            return [first], [one async for one in pool.changes()]

    followed, stored = asyncio.run(follow())
    with dqlite.ConnectionPool(url) as pool:
        assert followed == stored == list(pool.changes())


def test_command_prints_json_lines(conn, url):
    def run(*arguments):
        command = [executable(), "changes", url, *arguments]
        lines = subprocess.run(command, capture_output=True, check=True).stdout.splitlines()
        return [json.loads(line) for line in lines]

    conn.execute("CREATE TABLE t (v)")
    assert run("--track", "t") == []
    conn.executescript("INSERT INTO t VALUES (x'00ff'); UPDATE t SET v = 0.1")
    first, second = run()
    inserted = {"table": "t", "operation": "insert", "old": None, "new": {"v": "AP8="}}
    assert (first["changes"], second["changes"][0]["new"]) == ([inserted], {"v": 0.1})
    assert run("--after", first["cursor"]) == [second]


@pytest.mark.cluster
def test_follower_misses_nothing_when_the_leader_is_killed(own_trio):
    def insert(conn, number):
        conn.execute("INSERT INTO t VALUES (?)", number)
        conn.execute("INSERT INTO t VALUES (?)", -number)

    def read(changes):
        return [[change.new["v"] for change in changes.next(LONG).changes] for _ in range(30)]

    with dqlite.connect(own_trio.url()) as conn, ThreadPoolExecutor() as threads:
        conn.execute("CREATE TABLE t (v)")
        conn.track_changes("t")
        with conn.changes() as changes:
            reading = threads.submit(read, changes)
            for number in range(30):
                killing = threads.submit(own_trio.kill_leader) if number == 10 else None
                conn.run_transaction(insert, number, token=dqlite.new_token(), attempts=100)
                assert killing is None or killing.result(LONG)
            assert reading.result(2 * LONG) == [[number, -number] for number in range(30)]


SCHEMA = """
    CREATE TABLE a (id INTEGER PRIMARY KEY, virt AS (k || 'x'), k UNIQUE, r REAL CHECK (r IS NOT 3),
                    stored AS (typeof(r)) STORED);
    CREATE TABLE b (r DOUBLE, virt AS (1), k TEXT COLLATE NOCASE, id NUMERIC UNIQUE,
                    PRIMARY KEY (k, r)) WITHOUT ROWID;
    CREATE TABLE c (id REFERENCES a ON DELETE CASCADE ON UPDATE SET NULL, k, r, rowid);
    CREATE TRIGGER early BEFORE INSERT ON b BEGIN INSERT INTO c (k) VALUES (new.k); END;
    CREATE TRIGGER late AFTER UPDATE ON a BEGIN
        DELETE FROM b WHERE id = new.id; SELECT RAISE(FAIL, 'late') WHERE new.r = 2;
    END"""
VALUES = ["1", "2", "3", "4", "2.0", "0.5", "'1'", "'a'", "'A'", "x'00'", "NULL"]


def statements(rng):
    """Yield random statements, of which many fail."""
    while True:
        table, column = rng.choice("abc"), rng.choice(["id", "k", "r"])
        x, y = rng.choices(VALUES, k=2)
        conflict = rng.choice(["ABORT", "FAIL", "FAIL", "IGNORE", "REPLACE", "REPLACE", "ROLLBACK"])
        rows = ", ".join(f"({', '.join(rng.choices(VALUES[:-1], k=3))})" for _ in range(3))
        insert = f"INSERT OR {conflict} INTO {table} (id, k, r) VALUES {rows}"
        weighted = {
            insert: 20,
            f"{insert} ON CONFLICT DO UPDATE SET r = {x} RETURNING id": 6,
            f"UPDATE OR {conflict} {table} SET {column} = {x} WHERE k IS NOT {y}": 12,
            f"DELETE FROM {table} WHERE {column} = {x}": 4,
            f"DELETE FROM {table}": 1,
            "BEGIN": 8,
            "COMMIT": 3,
            "ROLLBACK": 1,
            "SAVEPOINT s": 3,
            "ROLLBACK TO s": 3,
            "RELEASE s": 1,
            f"ALTER TABLE {table} ADD COLUMN extra REAL DEFAULT {x}": 1,
            f"ALTER TABLE {table} RENAME COLUMN extra TO other": 1,
            f"ALTER TABLE {table} DROP COLUMN {rng.choice(['extra', 'other'])}": 1,
        }
        yield rng.choices(list(weighted), list(weighted.values()))[0]


def version(row):
    return repr([item for item in row.items() if item[0] != "virt"])


def contents(conn):
    tables = {name: conn.fetch(f"SELECT * FROM {name}") for name in "abc"}
    return {name: Counter(map(version, rows)) for name, rows in tables.items()}


@pytest.mark.long
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 12))]
)
def test_replaying_the_feed_gives_the_tables(conn, seed):
    conn.executescript(SCHEMA)
    for table in "abc":
        conn.track_changes(table)
    copy, replayed, changes = contents(conn), 0, conn.changes()
    for sql, _ in zip(statements(random.Random(seed)), range(500), strict=False):
        with contextlib.suppress(sqlite3.DatabaseError):
            conn.fetch(sql)
        for transaction in changes:
            for change in transaction.changes:
                rows = copy[change.table]
                if change.old is not None and change.table not in transaction.altered:
                    assert rows[version(change.old)] > 0, sql
                    rows[version(change.old)] -= 1
                if change.new is not None:
                    rows[version(change.new)] += 1
            stored = contents(conn)
            copy |= {table: stored[table] for table in transaction.altered}
            replayed += len(transaction.changes)
        if not conn.in_transaction:
            assert copy == contents(conn), sql
    assert replayed > 100


def test_tracked_write_can_follow_a_write_to_an_r_tree(url):
    with dqlite.connect(url) as conn:
        conn.executescript("CREATE TABLE places (a); CREATE VIRTUAL TABLE r USING rtree(id, a, b)")
        conn.track_changes("places")
    with dqlite.connect(url) as conn, conn.transaction():
        conn.execute("INSERT INTO r VALUES (1, 0, 1)")
        conn.execute("INSERT INTO places VALUES (1), (2)")
        assert conn.fetchval("SELECT changes()") == 2
