"""Functions, aggregates, collations and authorizers that run in the client."""

import asyncio
import contextlib
import gc
import sqlite3
import threading
import weakref

import pytest

import dqlite
import dqlite.aio
import dqlite.dbapi
import dqlite.transfer

COUNT = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c {}) "
ENDLESS = COUNT.format("") + "SELECT sum(same(n)) FROM c"


class Sum:
    def __init__(self):
        self.total = 0

    def step(self, value):
        self.total += 10 // value

    def inverse(self, value):
        self.total -= 10 // value

    def value(self):
        return self.total

    finalize = value


def backwards(left, right):
    return (left < right) - (left > right)


def same(value):
    return value


def hide_secret(action, _table, column, _database, _trigger):
    if action == sqlite3.SQLITE_READ and column == "b":
        return sqlite3.SQLITE_IGNORE
    return sqlite3.SQLITE_DENY if action == sqlite3.SQLITE_DELETE else sqlite3.SQLITE_OK


def outcome(connection, sql):
    try:
        return connection.execute(sql).fetchall()
    except sqlite3.Error as error:
        return str(error)


def test_results_and_errors_are_those_of_sqlite3(url):
    def run(connection):
        connection.create_function("same", 1, same)
        connection.create_function("kinds", -1, lambda *values: repr(values))
        connection.create_function("fails", 0, lambda: 1 / 0)
        connection.create_function("odd", 0, object)
        connection.create_function("huge", 0, lambda: 1 << 70)
        connection.create_function("pure", 1, same, deterministic=True)
        connection.create_aggregate("tenths", 1, Sum)
        connection.create_aggregate("broken", 1, object)
        connection.create_window_function("moving", 1, Sum)
        connection.create_collation("backwards", backwards)
        for sql in (
            "CREATE TABLE t (a, b)",
            "INSERT INTO t VALUES (1, 'x'), (2, 'z'), (5, 'y'), (5, 'x')",
            "SELECT same(1), same(1.5), same(NULL), same(x'00ff'), same('a' || char(0) || 'é')",
            "SELECT kinds(), kinds(1, 1.0, '', x'', NULL)",
            "SELECT fails()",
            "SELECT odd()",
            "SELECT huge()",
            "SELECT same()",
            "SELECT b, tenths(a), tenths(1) FROM t GROUP BY b",
            "SELECT tenths(a) FROM t WHERE 0",
            "SELECT tenths(a - 2) FROM t",
            "SELECT moving(a) OVER (ORDER BY rowid ROWS 1 PRECEDING) FROM t",
            "SELECT b FROM t ORDER BY b COLLATE backwards",
            "CREATE INDEX impure ON t (same(a))",
            "CREATE INDEX by_pure ON t (pure(a), b COLLATE backwards)",
            "SELECT b FROM t WHERE pure(a) = 5",
            "UPDATE t SET a = CASE a WHEN 5 THEN fails() ELSE 9 END",
            "SELECT sum(a) FROM t",
        ):
            yield outcome(connection, sql)
        connection.create_function("SAME", 1, str)
        connection.create_collation("backwards", None)
        connection.set_authorizer(hide_secret)
        yield outcome(connection, "SELECT same(a), b FROM t")
        yield outcome(connection, "SELECT 'a' < 'b' COLLATE backwards")
        yield outcome(connection, "DELETE FROM t")
        connection.set_authorizer(None)
        yield outcome(connection, "SELECT b FROM t")

    with (
        contextlib.closing(sqlite3.connect(":memory:")) as local,
        contextlib.closing(dqlite.dbapi.connect(url)) as ours,
    ):
        assert list(run(ours)) == list(run(local))


def test_exception_is_the_cause_and_frees_the_write_lock(conn, url):
    conn.execute("CREATE TABLE t (a)")
    conn.create_function("tenth", 1, lambda value: 10 // value)
    with pytest.raises(dqlite.OperationalError, match="function raised") as caught:
        conn.execute("INSERT INTO t VALUES (tenth(1)), (tenth(0))")
    assert isinstance(caught.value.__cause__, ZeroDivisionError)
    with dqlite.connect(url) as other:
        other.execute("INSERT INTO t VALUES (7)")
    assert conn.fetchval("SELECT sum(a) FROM t") == 7


@pytest.mark.parametrize("block", [contextlib.nullcontext, dqlite.Connection.transaction])
def test_function_cannot_use_its_connection(conn, block):
    conn.timeout = 3600
    conn.create_function("nested", 0, lambda: conn.fetchval("SELECT 1"))
    with block(conn):
        with pytest.raises(dqlite.OperationalError) as caught:
            conn.fetchval("SELECT nested()")
        assert "cannot use the connection that calls it" in str(caught.value.__cause__)
        assert conn.fetchval("SELECT 2") == 2


def test_failed_collation_leaves_no_wrong_index(conn):
    conn.create_collation("picky", lambda left, right: int(left) - int(right))
    conn.executescript("CREATE TABLE t (a TEXT COLLATE picky UNIQUE); INSERT INTO t VALUES (1)")
    with pytest.raises(dqlite.OperationalError, match="collation raised") as caught:
        conn.execute("INSERT OR REPLACE INTO t VALUES ('x')")
    assert isinstance(caught.value.__cause__, ValueError)
    with pytest.raises(dqlite.OperationalError, match="rolled back"), conn.transaction():
        conn.executemany("INSERT OR REPLACE INTO t VALUES (?)", [("2",), ("x",), ("3",)])
    assert conn.fetchval("SELECT group_concat(a) FROM t") == "1"
    assert conn.fetchval("PRAGMA integrity_check") == "ok"


def test_calls_overtake_pipelined_statements(conn):
    seen = []
    conn.create_function("note", 1, lambda value: seen.append(value) or value)
    conn.execute("CREATE TABLE t (a UNIQUE)")
    conn.executemany("INSERT INTO t SELECT note(?)", [(n,) for n in range(700)])
    assert seen == list(range(700))
    seen.clear()
    with pytest.raises(dqlite.IntegrityError):
        conn.execute_batch([("INSERT INTO t VALUES (note(?))", (n,)) for n in (-1, 0)])
    assert seen == [-1, 0]


def test_open_cursor_and_other_statements_share_functions(conn):
    conn.create_function("wide", 1, lambda n: str(n).zfill(2000))
    cursor = conn.execute(COUNT.format("LIMIT 200") + "SELECT wide(n) FROM c")
    assert int(cursor.fetchone()[0]) == 1
    assert int(conn.fetchval("SELECT wide(7)")) == 7
    assert [int(row[0]) for row in cursor] == list(range(2, 201))


def test_late_failure_of_a_cursor_has_its_cause(conn):
    conn.create_function("wide", 1, lambda n: str(1 // (200 - n)).zfill(2000))
    cursor = conn.execute(COUNT.format("") + "SELECT wide(n) FROM c")
    with pytest.raises(dqlite.OperationalError) as caught:
        list(cursor)
    assert isinstance(caught.value.__cause__, ZeroDivisionError)


def test_upgrade_does_not_repeat_calls(conn, url):
    seen = []
    conn.create_function("note", 1, seen.append)
    conn.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (1)")
    conn.execute("BEGIN DEFERRED")
    conn.fetch("SELECT note(a) FROM t WHERE a = 1")
    with dqlite.connect(url) as other:
        other.execute("INSERT INTO t VALUES (2)")
    with pytest.raises(dqlite.BusyError):
        conn.execute("INSERT INTO t VALUES (3)")
    assert seen == [1]


def test_timeout_and_ctrl_c_end_a_series_of_calls(conn):
    def interrupted():
        raise KeyboardInterrupt

    conn.create_function("same", 1, same)
    conn.create_function("interrupted", 0, interrupted)
    with pytest.raises(dqlite.StatementTimeoutError):
        conn.fetchval(ENDLESS, timeout=0.05)
    with pytest.raises(KeyboardInterrupt):
        conn.fetchval("SELECT interrupted()")
    assert conn.fetchval("SELECT same(1)") == 1


def test_slow_client_loses_the_write_lock(addresses, tmp_path):
    with (
        dqlite.Node(addresses(1)[0], tmp_path, progress_timeout=0.3) as node,
        node.connect("app") as slow,
        node.connect("app", busy_timeout=60) as other,
    ):
        slow.execute("CREATE TABLE t (a)")
        # It returns only when the node has freed the lock.
        slow.create_function("waits", 0, lambda: other.execute("INSERT INTO t VALUES (1)").rowcount)
        message = r"not answered a call of waits\(\) for 0.3 s \(progress_timeout\)"
        with pytest.raises(dqlite.OperationalError, match=message), slow.transaction():
            slow.execute("INSERT INTO t VALUES (waits() + 1)")
        assert slow.fetchval("SELECT group_concat(a) FROM t") == "1"


def test_vanished_client_frees_the_write_lock_and_reconnects(relay, conn, database):
    conn.execute("CREATE TABLE t (a)")
    with dqlite.connect(relay, database=database) as remote:
        remote.create_function("vanishes", 0, relay.cut)
        remote.create_function("same", 1, same)
        with pytest.raises(dqlite.ConnectionLostError):
            remote.execute("INSERT INTO t VALUES (vanishes())")
        conn.execute("INSERT INTO t VALUES (1)")
        assert remote.fetchval("SELECT same(count(*)) FROM t") == 1
        assert remote.session_number == 2


def test_other_servers_refuse_functions_and_nul(relay, database):
    with dqlite.connect(relay, database=database) as conn:
        conn.set_authorizer(hide_secret)
        relay.hides_capabilities = True
        relay.cut()
        with pytest.raises(dqlite.NotSupportedError, match="is an upstream server"):
            conn.fetchval("SELECT 1")
        conn.set_authorizer(None)
        with pytest.raises(dqlite.NotSupportedError, match="cannot call functions"):
            conn.create_function("same", 1, same)
        with pytest.raises(dqlite.DataError, match="NUL"):
            conn.fetchval("SELECT ?", "a\0b")
        conn.execute("CREATE TABLE t (a)")
        for sql in "INSERT INTO t VALUES (?)", "INSERT INTO t SELECT ?":
            with pytest.raises(dqlite.DataError, match="NUL"):
                conn.executemany(sql, [("a",)] * 300 + [("a\0b",), ("c",)])
        assert conn.fetchval("SELECT count(*) FROM t") == 0


def test_backup_and_restore_keep_indexes_that_need_functions(url, tmp_path):
    def connect(to):
        conn = dqlite.connect(to)
        conn.create_function("same", 1, same, deterministic=True)
        conn.create_collation("backwards", backwards)
        return conn

    with connect(url) as conn:
        conn.execute("CREATE TABLE t (a CHECK (same(a) > ''))")
        conn.execute("CREATE INDEX own ON t (a COLLATE backwards, same(a))")
        conn.execute("INSERT INTO t VALUES ('a'), ('c'), ('b')")
    dqlite.transfer.backup(url, tmp_path / "copy.db")
    dqlite.transfer.restore(tmp_path / "copy.db", url + "_restored")
    with connect(url + "_restored") as conn:
        assert conn.fetchval("SELECT group_concat(a) FROM t INDEXED BY own") == "c,b,a"
        assert conn.fetchval("PRAGMA integrity_check") == "ok"


def test_pools_and_other_levels_have_the_functions(url):
    def define(conn):
        conn.create_function("same", 1, same)

    with dqlite.ConnectionPool(url, init=define) as pool:
        assert pool.fetchval("SELECT same(1)") == 1
    with dqlite.connect(url) as conn:
        local = conn.with_consistency("local")
        define(conn)
        assert local.fetchval("SELECT same(2)") == 2
        assert conn.with_consistency("linearizable").fetchval("SELECT same(3)") == 3


def test_function_that_refers_to_its_connection_is_collected(url):
    conn = dqlite.connect(url)
    conn.create_function("name", 0, lambda own=conn: own.name)
    conn.close()
    reference = weakref.ref(conn)
    del conn
    gc.collect()
    assert reference() is None


async def test_asyncio_runs_functions_in_the_loop_and_cancels_them(url):
    called = asyncio.Event()
    async with dqlite.aio.connect(url) as conn:
        conn.create_function("thread", 0, threading.get_ident)
        conn.create_function("same", 1, lambda value: called.set() or value)
        conn.create_aggregate("tenths", 1, Sum)
        assert await conn.fetchval("SELECT thread()") == threading.get_ident()
        endless = asyncio.ensure_future(conn.fetchval(ENDLESS))
        await called.wait()
        endless.cancel()
        with pytest.raises(asyncio.CancelledError):
            await endless
        await conn.execute("CREATE TABLE t (a)")
        await conn.executemany("INSERT INTO t SELECT same(?)", [(1,), (2,), (5,)])
        assert await conn.fetchval("SELECT tenths(a) FROM t") == 17
        with pytest.raises(dqlite.OperationalError, match="'step' method raised") as caught:
            await conn.fetchval("SELECT tenths(0)")
        assert isinstance(caught.value.__cause__, ZeroDivisionError)


@pytest.mark.parametrize(
    "schema",
    [
        "CREATE TABLE own (x); CREATE UNIQUE INDEX i ON own (md5(x))",
        "CREATE TABLE own (x, y AS (MD5(x)) UNIQUE)",
    ],
)
def test_built_in_function_never_maintains_the_index_of_its_replacement(url, schema):
    with dqlite.connect(url) as own, dqlite.connect(url) as plain:
        plain.execute("CREATE TABLE other (x)")
        own.create_function("md5", 1, str.upper, deterministic=True)
        own.executescript(f"{schema}; INSERT INTO own VALUES ('a')")
        for sql in "INSERT INTO own VALUES ('a')", "DELETE FROM own WHERE x = 'a'", "REINDEX":
            with pytest.raises(dqlite.OperationalError, match=r"a client's own md5\(\)"):
                plain.execute(sql)
        plain.execute("INSERT INTO other VALUES (sha1('a'))")
        assert own.fetchval("PRAGMA integrity_check") == "ok"
        own.execute("DROP TABLE own")
        plain.execute("INSERT INTO other VALUES (md5('a'))")
