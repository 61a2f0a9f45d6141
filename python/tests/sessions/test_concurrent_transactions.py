"""BEGIN CONCURRENT: two clients write at once, and the node keeps them serializable."""

from __future__ import annotations

import contextlib
import json
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator

import pytest

import dqlite
import dqlite.aio
import dqlite.dbapi
from dqlite._core.transaction_control import TAKE_WRITE_LOCK
from dqlite.testing import free_addresses

SCHEMA = """
    CREATE TABLE t (id INTEGER PRIMARY KEY, v);
    CREATE TABLE serial (id INTEGER PRIMARY KEY AUTOINCREMENT, v);
    CREATE TABLE named (name TEXT PRIMARY KEY, v);
    CREATE TABLE counter (n);
    INSERT INTO counter VALUES (0);
"""
ROWS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT {})"


@pytest.fixture
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dqlite.Node]:
    """A node that refuses a second writer at once.

    Each test has its own. All tests together have more than 1,000 statements, and a node with so
    many forgets some of them, with their conflicts.
    """
    (address,) = free_addresses(1)
    with dqlite.Node(address, tmp_path_factory.mktemp("node"), busy_timeout_ms=0) as node:
        yield node


@pytest.fixture
def mine(url):
    with dqlite.connect(url, busy_timeout=0) as conn:
        conn.executescript(SCHEMA)
        yield conn


@pytest.fixture
def other(url, mine):
    with dqlite.connect(url, busy_timeout=0) as conn:
        yield conn


def is_locked(conn):
    try:
        conn.execute("BEGIN IMMEDIATE")
    except dqlite.BusyError:
        return True
    conn.execute("ROLLBACK")
    return False


def rows(conn, sql):
    return [tuple(row) for row in conn.fetch(sql)]


def count(conn):
    return conn.fetchval("SELECT n FROM counter")


def test_counter_does_not_conflict_and_writes_stay_private(mine, other):
    with mine.transaction("concurrent"):
        mine.execute("UPDATE counter SET n = n + 1")
        assert count(other) == 0
        with other.transaction("concurrent"):
            other.execute("UPDATE counter SET n = n + 10")
    assert count(other) == 11


@pytest.mark.parametrize(
    ("sql", "params"),
    [
        ("INSERT INTO t (v) VALUES (?) RETURNING id", [1]),
        ('insert into "serial" ("id", v) values (?, 1), (NULL, 2) returning *', [None]),
        ("INSERT INTO main.t AS u VALUES (:id, :v) RETURNING id", {"v": 1, "id": None}),
        ("INSERT INTO serial DEFAULT VALUES RETURNING id", []),
        ("INSERT INTO named VALUES (uuid(), 1) RETURNING rowid", []),
        ("REPLACE INTO t (v) SELECT n FROM counter RETURNING id", []),
        ("INSERT INTO t (v) VALUES (1) ON CONFLICT DO UPDATE SET v = 2 RETURNING id", []),
        (f"INSERT INTO t (v) VALUES {', '.join(['(?)'] * 2000)} RETURNING id", [1] * 2000),
    ],
    ids=range(8),
)
def test_inserts_into_one_table_keep_their_ids(mine, other, sql, params):
    with mine.transaction("concurrent"):
        ids = [row[0] for row in mine.fetch(sql, params)]
        with other.transaction("concurrent"):
            ids += [row[0] for row in other.fetch(sql, params)]
        ids += [row[0] for row in other.fetch(sql, params)]
        ids += [row[0] for row in mine.fetch(sql, params)]
    stored = " UNION ALL ".join(f"SELECT rowid FROM {table}" for table in ("t", "serial", "named"))
    assert sorted(row[0] for row in other.fetch(stored)) == ids == list(range(1, len(ids) + 1))


def test_ids_are_sqlites_without_an_open_reservation(mine, other):
    mine.begin("concurrent")
    assert mine.execute("INSERT INTO t (v) VALUES (1), (2)").lastrowid == 2
    mine.rollback()
    mine.begin("concurrent")
    assert other.execute("INSERT INTO t (v) VALUES (1)").lastrowid == 1
    other.execute("DELETE FROM t")
    assert other.execute("INSERT INTO t (v) VALUES (1)").lastrowid == 1
    mine.rollback()
    with mine.transaction("concurrent"):
        assert mine.execute("INSERT INTO t (v) VALUES (1)").lastrowid == 2


def test_reservation_skips_the_ids_of_an_uncommitted_writer(mine, other):
    with other.transaction():
        other.execute("INSERT INTO t (v) VALUES (1), (2)")
        mine.begin("concurrent")
        assert mine.execute("INSERT INTO t (v) VALUES (3)").lastrowid == 3
    mine.commit()


@pytest.mark.parametrize("verb", ["INSERT", "INSERT OR REPLACE", "INSERT OR IGNORE"])
@pytest.mark.parametrize(
    "takes",
    [
        "INSERT INTO serial VALUES (2, 'other')",
        "UPDATE serial SET id = 2",
        "INSERT INTO serial VALUES (2, 'other'); DELETE FROM serial WHERE id = 2",
    ],
)
def test_taken_id_is_a_conflict(mine, other, verb, takes):
    mine.execute("INSERT INTO serial VALUES (1, 'other')")
    mine.begin("concurrent")
    mine.execute(f"{verb} INTO serial (v) VALUES ('mine')")
    other.executescript(takes)
    before = rows(other, "SELECT * FROM serial")
    with pytest.raises(dqlite.BusyError, match=f"`{verb} INTO serial \\(v\\) VALUES"):
        mine.commit()
    assert rows(other, "SELECT * FROM serial") == before


def test_clock_and_random_values_are_those_of_the_first_run(mine, other):
    values = "unixepoch('subsec') || random() || hex(randomblob(9)) || rand() || uuid() || uuid7()"
    mine.execute(f"CREATE TABLE made (v DEFAULT ({values}))")
    with mine.transaction("concurrent"):
        mine.fetchval(f"SELECT {values}")
        seen = [mine.fetchval("INSERT INTO made DEFAULT VALUES RETURNING v") for _ in range(2)]
        time.sleep(0.005)
        assert not is_locked(other)
    assert [row[0] for row in other.fetch("SELECT v FROM made")] == seen
    assert seen[0] != seen[1]


def test_counts_of_the_session_are_those_of_one_run(mine):
    counts = "SELECT changes(), total_changes(), last_insert_rowid()"
    mine.execute("INSERT INTO t (v) VALUES (1), (2), (3)")
    with mine.transaction("concurrent"):
        assert rows(mine, counts) == [(3, 4, 3)]
        assert mine.execute("DELETE FROM t WHERE v = 0").rowcount == 0
        mine.execute("INSERT INTO t (v) VALUES (last_insert_rowid())")
        assert mine.execute("DELETE FROM t WHERE v = 0").rowcount == 0
    assert rows(mine, counts) == [(0, 5, 4)]
    assert mine.fetchval("SELECT v FROM t WHERE id = 4") == 3


def test_errors_and_savepoints_are_repeated(mine, other):
    with mine.transaction("concurrent"):
        mine.execute("INSERT INTO named VALUES ('a', 1)")
        with pytest.raises(dqlite.IntegrityError), mine.transaction():
            mine.execute("UPDATE counter SET n = 5")
            mine.execute("INSERT INTO named VALUES ('a', 2)")
        with pytest.raises(dqlite.IntegrityError):
            mine.execute("INSERT OR FAIL INTO named VALUES ('b', 1), ('a', 3)")
        other.execute("INSERT INTO named VALUES ('c', 1)")
    assert rows(other, "SELECT name, v FROM named ORDER BY 1") == [("a", 1), ("b", 1), ("c", 1)]
    assert count(other) == 0


@pytest.mark.parametrize("has_written", [False, True])
@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TABLE more (v)",
        "PRAGMA defer_foreign_keys = ON",
        "INSERT INTO temp.notes VALUES (1)",
        "INSERT INTO texts VALUES ('tea')",
        "INSERT INTO t VALUES (NULL, 1), (7, 2)",
        "INSERT INTO t (v) SELECT DISTINCT n FROM counter",
        "INSERT INTO t (v) VALUES (own(1))",
        "INSERT INTO t (v) VALUES (upper('a'))",
        "INSERT INTO t (v) VALUES (zeroblob(30000000))",
        "INSERT INTO t (v) VALUES (randomblob(300000))",
        "INSERT INTO t (v) VALUES (1) RETURNING zeroblob(2000000)",
        f"{ROWS.format(200000)} UPDATE counter SET n = n + 0 * (SELECT sum(x) FROM c)",
    ],
)
def test_statement_that_cannot_be_repeated_takes_the_lock(mine, other, sql, has_written):
    calls = []
    mine.execute("CREATE TEMP TABLE notes (v)")
    mine.execute("CREATE VIRTUAL TABLE texts USING fts5(body)")
    for name in ("own", "upper"):
        mine.create_function(name, 1, calls.append)
    with mine.transaction("concurrent"):
        mine.execute("UPDATE counter SET n = n + 1" if has_written else "SELECT * FROM named")
        other.execute("UPDATE counter SET n = n + 10")
        mine.execute(sql)
        assert is_locked(other)
    assert count(other) == 10 + has_written
    assert len(calls) == ("own(" in sql or "upper(" in sql)
    assert other.fetchval("SELECT count(*) FROM t") == ("INTO t " in sql) + ("(7" in sql)


def test_lone_client_with_an_authorizer_has_no_conflict(mine, other):
    mine.set_authorizer(lambda action, *_: sqlite3.SQLITE_IGNORE * (action == sqlite3.SQLITE_READ))
    with mine.transaction("concurrent"):
        assert count(mine) is None
        mine.execute("INSERT INTO t (v) VALUES (1)")
        assert is_locked(other)


@pytest.mark.parametrize("mode", ["concurrent", "batch"])
def test_collation_works_after_a_write_to_an_r_tree(mine, mode):
    mine.create_collation("backwards", lambda a, b: (a < b) - (a > b))
    mine.executescript("""
        CREATE VIRTUAL TABLE map USING rtree(id, west, east);
        CREATE TRIGGER mapped AFTER INSERT ON t BEGIN INSERT INTO map VALUES (new.id, 1, 2); END;
    """)
    insert, query = "INSERT INTO t (v) VALUES ('a'), ('b')", "SELECT v FROM t ORDER BY v"
    query += " COLLATE backwards"
    if mode == "batch":
        found = mine.execute_batch([insert, query])[1].rows
    else:
        with mine.transaction("concurrent"):
            mine.execute(insert)
            found = mine.fetch(query)
    assert [row[0] for row in found] == ["b", "a"]


@pytest.mark.parametrize(
    "sql", ["PRAGMA table_info(t)", "PRAGMA user_version", "EXPLAIN SELECT 1", "SELECT * FROM none"]
)
def test_reader_takes_no_lock_at_a_pragma_or_an_invalid_query(mine, other, sql):
    with other.transaction(), mine.transaction("concurrent"):
        other.execute("UPDATE counter SET n = 1")
        if "none" in sql:
            with pytest.raises(dqlite.OperationalError, match="no such table"):
                mine.fetch(sql)
        else:
            assert mine.fetch(sql)
        assert count(mine) == 0


@pytest.mark.parametrize(
    "sql",
    [
        "PRAGMA table_info(t)",
        "PRAGMA user_version",
        "EXPLAIN QUERY PLAN SELECT * FROM t WHERE v = 1",
        "SELECT * FROM none",
    ],
)
@pytest.mark.parametrize("is_changed", [False, True])
def test_second_run_compares_a_pragma_or_an_invalid_query(mine, other, sql, is_changed):
    mine.execute("INSERT INTO t VALUES (1, 0), (2, 0)")
    mine.execute("BEGIN CONCURRENT")
    mine.fetch("SELECT v FROM t WHERE id = 1")
    with contextlib.suppress(dqlite.OperationalError):
        mine.fetch(sql)
    mine.execute("UPDATE t SET v = 1 WHERE id = 1")

    other.execute("UPDATE t SET v = 2 WHERE id = 2")
    if is_changed:
        other.executescript("""
            PRAGMA user_version = 1; CREATE TABLE none (v);
            ALTER TABLE t ADD w; CREATE INDEX by_v ON t (v);
        """)
        with pytest.raises(dqlite.BusyError):
            mine.commit()
    else:
        mine.commit()
        assert rows(other, "SELECT v FROM t") == [(1,), (2,)]


def test_count_of_the_feed_has_the_own_changes(mine):
    mine.track_changes("t")
    counting = "SELECT count(*) FROM _dqlite_changes"
    before = mine.fetchval(counting)
    with mine.transaction("concurrent"):
        mine.execute("INSERT INTO t (v) VALUES (1)")
        assert mine.fetchval(counting) == before + 1


@pytest.mark.parametrize("mode", ["immediate", "concurrent"])
@pytest.mark.parametrize(("table", "expected"), [("t", 3), ("view", 0)])
def test_feed_does_not_change_what_triggers_see_of_changes(mine, mode, table, expected):
    mine.executescript("""
        CREATE VIEW view AS SELECT v FROM t;
        CREATE TRIGGER x INSTEAD OF INSERT ON view BEGIN INSERT INTO t (v) VALUES (new.v); END;
        CREATE TRIGGER y AFTER INSERT ON named BEGIN INSERT INTO serial (v) VALUES (changes()); END;
    """)
    mine.track_changes("t")
    with mine.transaction(mode):
        mine.execute(f"INSERT INTO {table} (v) VALUES (1), (2), (3)")
        mine.execute("INSERT INTO named (name) VALUES ('a'), ('b')")
        assert rows(mine, "SELECT v FROM serial") == [(expected,)] * 2


@pytest.mark.parametrize(
    "sql", ["DELETE FROM t", "DELETE FROM none", "DROP TABLE t", "PRAGMA user_version = 1"]
)
def test_write_under_query_only_fails_alone(mine, sql):
    mine.execute("PRAGMA query_only = ON")
    with mine.transaction("concurrent"):
        with pytest.raises(dqlite.Error, match=r"readonly|no such table"):
            mine.execute(sql)
        assert count(mine) == 0


def test_second_run_that_has_become_endless_is_a_conflict(mine, other):
    up_to_n = (
        "WITH RECURSIVE c(x) AS (SELECT 0 UNION ALL SELECT x + 1 FROM c, counter WHERE x <> n) "
        "SELECT count(*) FROM c"
    )
    for sql in (up_to_n, f"INSERT INTO t VALUES (1, ({up_to_n}))"):
        other.execute("UPDATE counter SET n = 3")
        mine.begin("concurrent")
        mine.fetch(sql)
        mine.execute("INSERT INTO named VALUES ('a', 1)")
        other.execute("UPDATE counter SET n = -1")
        with pytest.raises(dqlite.BusyError, match=r"result of `.*WITH RECURSIVE"):
            mine.commit()
        mine.rollback()
        assert rows(other, "SELECT * FROM named") == []
        assert not is_locked(other)


def test_first_run_that_takes_long_in_few_instructions_takes_the_lock(mine, other):
    slow = "SELECT instr(printf('%.*c', 2 * ?1, 'a'), printf('%.*c', ?1, 'a') || 'b')"
    with mine.transaction("concurrent"):
        mine.execute("UPDATE counter SET n = 1")
        for _ in range(500):  # fewer than the limit of statements
            mine.fetch(slow, [100_000])
            if is_locked(other):
                break
        assert is_locked(other)
    assert count(other) == 1


def test_long_transaction_takes_the_lock(mine, other):
    with mine.transaction("concurrent"):
        for n in range(1, 1501):
            mine.execute("INSERT INTO t (v) VALUES (?)", [n])
        assert is_locked(other)
    assert other.fetchval("SELECT count(*) FROM t WHERE id = v") == 1500


@pytest.mark.long
def test_transaction_that_only_reads_takes_no_lock(mine, other):
    with other.transaction(), mine.transaction("concurrent"):
        other.execute("UPDATE counter SET n = 1")
        assert len(mine.fetch(f"{ROWS.format(300000)} SELECT x FROM c")) == 300000
        assert count(mine) == 0


@pytest.mark.parametrize(
    "begin", ["BEGIN CONCURRENT", "BEGIN IMMEDIATE TRANSACTION dqlite_concurrent"]
)
def test_reads_that_cannot_be_repeated_are_compared_by_their_pages(mine, other, begin):
    mine.create_function("own", 1, abs)

    def read_and_write(meanwhile):
        mine.execute(begin)
        mine.fetch("SELECT own(n) FROM counter")
        other.execute(meanwhile)
        mine.execute("INSERT INTO t (v) VALUES (1)")
        assert is_locked(other)
        mine.commit()

    read_and_write("INSERT INTO t (v) VALUES (2)")
    with pytest.raises(dqlite.BusyError, match="pages that this transaction has read"):
        read_and_write("UPDATE counter SET n = 1")
    with pytest.raises(dqlite.Error, match="roll"):
        mine.execute("INSERT INTO t (v) VALUES (3)")
    assert rows(other, "SELECT v FROM t") == [(2,), (1,)]


@pytest.mark.parametrize(
    "read",
    [
        "SELECT n FROM counter",
        f"{ROWS.format(200000)} SELECT sum(x + n) FROM c, counter",
        "SELECT own(n) FROM counter",
    ],
    ids=["small", "large", "function"],
)
def test_request_for_the_lock_gives_the_lock_or_a_conflict(mine, other, read):
    mine.create_function("own", 1, abs)

    def read_and_lock(meanwhile):
        with mine.transaction("concurrent"), mine.transaction():
            mine.fetch(read)
            other.execute(meanwhile)
            with other.transaction(), pytest.raises(dqlite.BusyError):
                mine.execute(TAKE_WRITE_LOCK)
            mine.execute(TAKE_WRITE_LOCK)
            assert is_locked(other)
            assert rows(mine, "SELECT * FROM t") == rows(other, "SELECT * FROM t")

    read_and_lock("SELECT 1")
    read_and_lock("INSERT INTO t (v) VALUES (1)")
    with pytest.raises(dqlite.BusyError, match="another transaction has changed"):
        read_and_lock("UPDATE counter SET n = 1")
    assert not is_locked(other)


def test_full_text_index_and_foreign_keys_work_on_private_pages(mine, other):
    mine.executescript("""
        CREATE VIRTUAL TABLE texts USING fts5(v, content=t, content_rowid=id);
        CREATE TRIGGER add_text AFTER INSERT ON t
            BEGIN INSERT INTO texts (rowid, v) VALUES (new.id, new.v); END;
        CREATE TABLE child (parent REFERENCES t DEFERRABLE INITIALLY DEFERRED);
    """)
    with mine.transaction("concurrent"):
        parent = mine.execute("INSERT INTO t (v) VALUES ('tea')").lastrowid
        mine.execute("INSERT INTO child VALUES (?)", [parent])
        assert rows(mine, "SELECT rowid FROM texts('tea')") == [(parent,)]
        other.execute("INSERT INTO t (v) VALUES ('milk')")
    other.execute("INSERT INTO texts (texts, rank) VALUES ('integrity-check', 1)")
    with pytest.raises(dqlite.IntegrityError), mine.transaction("concurrent"):
        mine.execute("INSERT INTO child VALUES (2)")
        other.execute("DELETE FROM t WHERE id = 2")


@pytest.mark.parametrize("ending", ["CREATE TABLE more (v)", "PRAGMA user_version"])
def test_conflict_names_its_statement_and_ends_the_transaction(mine, other, ending):
    with pytest.raises(dqlite.Error), mine.transaction("concurrent"):
        mine.execute("INSERT INTO t (v) VALUES (?)", [count(mine)])
        other.execute("UPDATE counter SET n = 1")
        with pytest.raises(dqlite.BusyError, match="result of `SELECT n FROM counter`") as caught:
            mine.execute(ending)
        assert (caught.value.outcome, caught.value.retry) == ("refused", "transaction")
        assert not is_locked(other)
        mine.execute("INSERT INTO t (v) VALUES ('late')")
    assert rows(mine, "SELECT * FROM t") == []


@pytest.mark.parametrize("connect", [dqlite.connect, dqlite.dbapi.connect])
def test_commit_cannot_be_repeated_after_a_conflict(url, other, connect):
    conn = connect(url)
    conn.execute("BEGIN CONCURRENT")
    conn.execute("DELETE FROM counter")
    other.execute("INSERT INTO counter VALUES (1)")
    with pytest.raises(dqlite.BusyError, match="result of `DELETE FROM counter`"):
        conn.commit()
    with pytest.raises(dqlite.OperationalError, match="cannot be repeated"):
        conn.commit()
    assert conn.execute("DELETE FROM counter").rowcount == 2
    conn.close()


def test_changed_schema_is_a_conflict_only_if_a_result_changes(mine, other):
    with mine.transaction("concurrent"):
        mine.execute("INSERT INTO t (v) VALUES (1)")
        other.execute("ALTER TABLE t ADD w DEFAULT 2")
    assert rows(other, "SELECT * FROM t") == [(1, 1, 2)]
    with pytest.raises(dqlite.BusyError), mine.transaction("concurrent"):
        mine.execute("INSERT INTO t (v) VALUES (1)")
        other.executescript("DROP TABLE t; CREATE TABLE t (v PRIMARY KEY) WITHOUT ROWID")
    mine.run_transaction(lambda _: mine.execute("INSERT INTO t (v) VALUES (1)"), mode="concurrent")


def test_commit_that_has_not_got_the_lock_can_be_sent_again(mine, other):
    mine.begin("concurrent")
    mine.execute("UPDATE counter SET n = n + 1")
    with other.transaction():
        other.execute("UPDATE counter SET n = n + 10")
        for sql in ("COMMIT", "UPDATE counter SET n = n + 100 RETURNING zeroblob(2000000)"):
            with pytest.raises(dqlite.BusyError):
                mine.execute(sql)
    mine.commit()
    assert count(other) == 11


async def test_retry_holds_the_lock(url, other):
    locked = []

    async def add(conn):
        n = await conn.fetchval("SELECT n FROM counter")
        await conn.execute("UPDATE counter SET n = ?", [n + 1])
        locked.append(is_locked(other))
        if not locked[-1]:
            other.execute("UPDATE counter SET n = n + 10")

    other.run_transaction(count, token="creates the table")
    async with dqlite.aio.connect(url) as conn:
        await conn.run_transaction(add, mode="concurrent", token="add")
    assert (locked, count(other)) == ([False, True], 11)


@pytest.mark.parametrize(
    ("mode", "token", "commits"),
    [
        ("immediate", "order", False),
        ("immediate", "inner", False),
        ("immediate", "new", True),
        ("immediate", "old", True),
        ("concurrent", "order", True),
    ],
)
def test_late_commit_fails_after_a_retry_has_tried_its_token(mine, other, mode, token, commits):
    """The client of `mine` has had no answer, and its retry on `other` is refused by its work."""
    other.run_transaction(count, token="old")
    mine.execute("BEGIN CONCURRENT")
    mine.run_transaction(count, token="old", if_applied=None)
    mine.execute(dqlite._native.TOKEN_INSERT, [b"order"])  # noqa: SLF001 - as run_transaction does
    mine.run_transaction(lambda conn: conn.execute("UPDATE counter SET n = n + 1"), token="inner")

    with pytest.raises((ZeroDivisionError, dqlite.AlreadyAppliedError)):
        other.run_transaction(lambda _: 1 / 0, mode=mode, token=token)
    with contextlib.suppress(dqlite.BusyError):
        mine.commit()
    assert other.fetchval("SELECT n FROM counter") == commits


def test_two_calls_with_one_token_take_effect_once(mine, other):
    def add(conn):
        conn.execute("UPDATE counter SET n = n + 1")
        if conn is mine:
            other.run_transaction(add, mode="concurrent", token="add")

    other.run_transaction(count, token="creates the table")
    with pytest.raises(dqlite.AlreadyAppliedError):
        mine.run_transaction(add, mode="concurrent", token="add")
    assert count(other) == 1


def test_putting_a_job_takes_no_lock(mine, other):
    queue, others = mine.queue("mail"), other.queue("mail")
    queue.put("first")
    with mine.transaction("concurrent"):
        queue.put("mine")
        queue.put("with a key", key="k", rerun=True)
        others.put("other")
    assert sorted(others.get(timeout=5).payload for _ in range(4)) == [
        "first",
        "mine",
        "other",
        "with a key",
    ]


def test_job_of_a_schedule_does_not_take_the_id_of_a_put(mine, other):
    mine.queue("mail").put("first")
    with mine.transaction("concurrent"):
        job_id = mine.queue("mail").put("mine")
        other.queue("reports").schedule("often", 0, every=0.1)
        other.queue("reports").get(timeout=30).complete()
        with other.transaction("concurrent"):
            other.queue("reports").schedule("rarely", 0, every=3600)
    assert other.fetchval("SELECT queue FROM _dqlite_jobs WHERE id = ?", [job_id]) == "mail"


def test_guard_of_a_lease_takes_the_lock(mine, other):
    with mine.lease("one", ttl=60) as lease, mine.transaction("concurrent"):
        mine.execute("UPDATE counter SET n = 1")
        with lease.transaction():
            assert is_locked(other)


def test_feed_and_watch_see_each_commit_once_in_commit_order(mine, other):
    mine.track_changes("t")
    cursor = mine.change_cursor()
    with other.watch("SELECT count(*) FROM t") as watch:
        assert next(watch)[0][0] == 0
        with mine.transaction("concurrent"):
            mine.execute("INSERT INTO t (v) VALUES ('mine')")
            other.execute("INSERT INTO t (v) VALUES ('other')")
            assert next(watch)[0][0] == 1
        assert next(watch)[0][0] == 2
    with mine.transaction("concurrent"):
        mine.execute("DELETE FROM t")
        last = mine.change_cursor()
    feed = other.changes(after=cursor)
    changes = [[change.new for change in next(feed).changes] for _ in range(3)]
    assert changes == [[{"id": 2, "v": "other"}], [{"id": 1, "v": "mine"}], [None, None]]
    assert last != cursor


def test_dbapi_has_the_mode_as_an_isolation_level(url, other):
    conn = dqlite.dbapi.connect(url, isolation_level="CONCURRENT")
    conn.execute("UPDATE counter SET n = n + 1")
    other.execute("UPDATE counter SET n = n + 10")
    conn.commit()
    conn.close()
    assert count(other) == 11


def statements(server, database):
    command = [sys.executable, "-m", "dqlite", "statements", server.address, "--json"]
    command += ["--limit", "1000"]
    listed = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
    return [one for one in listed if one["database"] == database]


def test_statements_count_conflicts_and_early_locks(server, database, mine, other):
    with pytest.raises(dqlite.BusyError), mine.transaction("concurrent"):
        mine.execute("INSERT INTO t (v) VALUES (?)", [count(mine)])
        other.execute("UPDATE counter SET n = 1")
    with mine.transaction("concurrent"):
        mine.execute("DROP TABLE t")
    counted = {
        one["statement"]: (one["conflicts"], one["early_locks"])
        for one in statements(server, database)
        if one["conflicts"] + one["early_locks"]
    }
    assert counted == {"SELECT n FROM counter": (1, 0), "DROP TABLE t": (0, 1)}


def test_foreign_keys_stay_deferred_after_too_many_private_pages(tmp_path):
    (address,) = free_addresses(1)
    with (
        dqlite.Node(address, tmp_path, memory_limit_bytes=100 << 20),
        dqlite.connect(f"{address}/app") as conn,
    ):
        conn.executescript("CREATE TABLE p (k PRIMARY KEY); CREATE TABLE c (k REFERENCES p, x)")
        for setting in ("cache_size = -20000", "foreign_keys = ON", "defer_foreign_keys = ON"):
            conn.execute(f"PRAGMA {setting}")

        with conn.transaction("concurrent"):
            conn.execute("INSERT INTO c VALUES (1, zeroblob(14000000))")
            conn.execute("INSERT INTO p VALUES (1)")
        assert rows(conn, "SELECT k FROM c") == [(1,)]


def test_trigger_of_the_first_write_sees_the_changes_before_the_transaction(mine):
    body = "INSERT INTO serial (v) VALUES (changes())"
    mine.execute(f"CREATE TRIGGER counting AFTER INSERT ON t BEGIN {body}; END")
    mine.execute("INSERT INTO counter VALUES (1), (2), (3), (4), (5)")

    with mine.transaction("concurrent"):
        mine.execute("INSERT INTO t (v) VALUES (0), (0), (0)")
    assert rows(mine, "SELECT v FROM serial") == [(5,)] * 3
