"""A statement that takes too much stack, memory, disk or time fails, and harms no other client."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack, suppress
from itertools import pairwise
from pathlib import Path

import pytest

import dqlite
from dqlite.testing import Cluster

ENDLESS = "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c)"
MEGABYTES = f"{ENDLESS} SELECT zeroblob(1 << 20) FROM c LIMIT 300"
CRASHING_EXTENSION = """
typedef int create_function(void *, char *, int, int, void *, void (*)(void), void *, void *);
enum { UTF8 = 1, CREATE_FUNCTION = 45 /* its place in sqlite3_api_routines */ };
static void crash(void) { *(volatile int *)8 = 1; }
int sqlite3_extension_init(void *db, char **error, create_function **routines) {
    return routines[CREATE_FUNCTION](db, "crash", 0, UTF8, 0, crash, 0, 0);
}
"""


def single_node(tmp_path_factory, **options):
    with Cluster(tmp_path_factory.mktemp("node"), size=1, restart="never", **options) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def small(tmp_path_factory):
    yield from single_node(tmp_path_factory, memory_limit_bytes=150 << 20)


@pytest.fixture(scope="module")
def impatient(tmp_path_factory):
    yield from single_node(tmp_path_factory, statement_timeout=0.3)


def common_tables(levels):
    links = "".join(f", a{i}(x) AS (SELECT x FROM a{i - 1})" for i in range(1, levels))
    return f"WITH a0(x) AS (SELECT 1){links} SELECT x FROM a{levels - 1}"


@pytest.mark.long
def test_deep_nesting_is_refused(conn):
    assert conn.fetchval(common_tables(1000)) == 1
    with pytest.raises(dqlite.OperationalError, match="nested too deeply"):
        conn.fetch(common_tables(10_000))
    assert conn.fetchval("SELECT 1" + " + 1" * 990) == 991


@pytest.mark.parametrize(
    "sql",
    [
        f"{ENDLESS} SELECT length(group_concat(zeroblob(1 << 20))) FROM c",
        "SELECT zeroblob(300 << 20)",
        "SELECT md5(zeroblob(300 << 20))",
        "SELECT length(repeat('a', 300 << 20))",
        "SELECT length(regexp_replace(repeat('a', 300), 'a', repeat('b', 1 << 20), 'g'))",
        f"CREATE TEMP TABLE z AS {MEGABYTES}",
        f"CREATE TABLE scratch.z AS {MEGABYTES}",
    ],
)
def test_statement_beyond_its_share_of_memory_fails_alone(small, database, sql):
    with dqlite.connect(small.url(database)) as greedy, dqlite.connect(small.url("b")) as other:
        greedy.execute("PRAGMA temp_store = MEMORY")
        if "scratch" in sql:
            greedy.execute("ATTACH ':memory:' AS scratch")
        with pytest.raises(dqlite.OperationalError, match="share of the node's memory") as raised:
            greedy.fetch(sql)
        assert (raised.value.outcome, raised.value.retry) == ("refused", "no")
        other.execute(f'CREATE TABLE "{database}" AS SELECT zeroblob(100000)')
        for conn in other, greedy:
            assert conn.fetchval("SELECT length(hex(zeroblob(8 << 20)))") == 16 << 20


def fill(conn, table):
    """Uses up the memory of a connection."""
    for size in (4 << 20, 256 << 10, 20 << 10, 2000):
        with pytest.raises(dqlite.OperationalError, match="share of the node's memory"):
            for _ in range(10_000):
                conn.execute(f"INSERT INTO {table} VALUES (zeroblob(?))", [size])


@pytest.mark.parametrize(
    "script",
    ["DROP TABLE scratch.z", "BEGIN; DELETE FROM scratch.z; COMMIT", "DETACH scratch"],
)
def test_connection_without_memory_can_free_some(small, database, script):
    with dqlite.connect(small.url(database)) as conn:
        conn.executescript("ATTACH ':memory:' AS scratch; CREATE TABLE scratch.z (x)")
        fill(conn, "scratch.z")
        conn.executescript(script)
        assert conn.fetchval("SELECT 1") == 1


def test_connection_without_memory_breaks_no_concurrent_transaction_of_another(tmp_path):
    with Cluster(tmp_path, size=1, restart="never", memory_limit_bytes=100 << 20) as cluster:
        with dqlite.connect(cluster.url("a")) as conn:
            conn.executescript("CREATE TABLE t (x); ATTACH ':memory:' AS s; CREATE TABLE s.z (x)")
            conn.executescript("BEGIN CONCURRENT; DELETE FROM t; COMMIT")
            fill(conn, "s.z")
            conn.execute("BEGIN CONCURRENT")
            with suppress(dqlite.OperationalError):
                conn.fetch("SELECT count(*) FROM t")

        with dqlite.connect(cluster.url("a")) as other, other.transaction("concurrent"):
            assert other.fetchval("SELECT count(*) FROM t") == 0


@pytest.mark.parametrize("setting", ["cache_size = -512", "cache_size = -8000", "cache_spill = 0"])
def test_private_pages_of_all_sessions_have_one_budget(tmp_path, setting):
    options = {"memory_limit_bytes": 128 << 20, "busy_timeout_ms": 0}
    with Cluster(tmp_path, size=1, restart="never", **options) as cluster, ExitStack() as stack:
        holder, *uploads = (
            stack.enter_context(dqlite.connect(cluster.url("a"), busy_timeout=0)) for _ in range(9)
        )
        holder.executescript("CREATE TABLE t (x); BEGIN IMMEDIATE")
        for upload in uploads:
            upload.execute(f"PRAGMA {setting}")

        def count_private_uploads():
            count = 0
            for upload in uploads:
                upload.begin("concurrent")
                try:
                    upload.execute("INSERT INTO t VALUES (zeroblob(4 << 20))")
                    count += 1
                except dqlite.BusyError:
                    upload.rollback()
            for upload in uploads:
                upload.rollback()
            return count

        # The budget is 16 MiB, and the end of a transaction returns its part.
        assert [count_private_uploads(), count_private_uploads()] == [4, 4]

        # Beyond the limit of one transaction, the write runs under the lock.
        holder.rollback()
        with uploads[0].transaction("concurrent"):
            uploads[0].execute("INSERT INTO t VALUES (1)")
            uploads[0].execute("INSERT INTO t VALUES (zeroblob(17 << 20))")
            with pytest.raises(dqlite.BusyError):
                holder.execute("BEGIN IMMEDIATE")
        assert holder.fetchval("SELECT sum(length(x)) FROM t") == 1 + (17 << 20)


@pytest.mark.long
@pytest.mark.parametrize("end", ["COMMIT", "PRAGMA no_such_name"])
def test_large_inserts_of_idle_sessions_leave_their_memory_to_others(tmp_path, end):
    """A PRAGMA takes the lock while it is prepared, and so has its conflict before it runs."""
    insert = "INSERT INTO t VALUES " + ", ".join(["(1, 1, 1)"] * 8000)
    with Cluster(tmp_path, size=1, memory_limit_bytes=96 << 20) as cluster, ExitStack() as stack:
        writer, *pool = (stack.enter_context(dqlite.connect(cluster.url("a"))) for _ in range(25))
        writer.execute("CREATE TABLE t (a, b, c)")
        for conn in pool:
            conn.begin("concurrent")
            conn.fetchval("SELECT count(*) FROM t")
            conn.execute(insert)
            writer.execute("INSERT INTO t (a) VALUES (1)")
            with pytest.raises(dqlite.OperationalError, match="another transaction"):
                conn.execute(end)
            conn.rollback()

        assert writer.execute("INSERT INTO t (a) VALUES (zeroblob(2000000))").rowcount == 1


def test_later_commits_return_the_rest_of_a_large_drop_with_auto_vacuum(conn):
    conn.executescript("PRAGMA auto_vacuum = FULL; CREATE TABLE old (x); CREATE TABLE new (x)")
    for table in ("old", "new"):
        conn.execute(f"INSERT INTO {table} VALUES (zeroblob(10 << 20))")
    pages = [conn.fetchval("PRAGMA page_count")]
    for sql in ("DROP TABLE old", "PRAGMA user_version = 1", "INSERT INTO new VALUES (1)"):
        conn.execute(sql)
        pages.append(conn.fetchval("PRAGMA page_count"))

    assert all(0 < before - after < 1030 for before, after in pairwise(pages)), pages
    assert conn.fetchval("PRAGMA freelist_count") == 0
    assert conn.fetchval("PRAGMA integrity_check") == "ok"


@pytest.mark.long
def test_finished_statements_leave_their_memory_to_others(small, database):
    with ExitStack() as stack:
        for _ in range(16):
            conn = stack.enter_context(dqlite.connect(small.url(database)))
            for size in 30_000_000, 25_000_000:
                assert conn.fetchval("SELECT instr(zeroblob(?), x'00')", size) == 1
        conn.execute("CREATE TABLE t AS SELECT zeroblob(2 << 20)")


def last_page(conn, node, rows):
    """Sort rows of 500 bytes. Return the MiB that the node has written to files meanwhile."""

    def written():
        return int(Path(f"/proc/{node.pid}/io").read_text().partition("wchar:")[2].split()[0])

    values = f"{ENDLESS} SELECT i * 7919 % {rows} AS x, printf('%500d', i) FROM c LIMIT {rows}"
    before = written()
    page = conn.fetch(f"SELECT * FROM ({values}) ORDER BY x LIMIT 2 OFFSET {rows - 2}")
    assert [row["x"] for row in page] == [rows - 2, rows - 1]
    return (written() - before) >> 20


def test_sorted_page_borrows_spare_memory_and_then_uses_a_file(tmp_path, peak_kib_of):
    with Cluster(tmp_path, size=1, memory_limit_bytes=256 << 20) as cluster:
        (node,) = cluster.nodes
        with dqlite.connect(cluster.url("a")) as conn, dqlite.connect(cluster.url("a")) as other:
            # The node lends 16 MiB, so the second sort needs the memory of the first.
            assert [last_page(it, node, 16_000) for it in (conn, other)] == [0, 0]

            peak_kib = peak_kib_of(node.pid)
            assert last_page(conn, node, 80_000) > 20
            assert peak_kib_of(node.pid) - peak_kib < 24 << 10
            assert last_page(other, node, 16_000) == 0


def test_paused_loop_keeps_its_loan_until_it_ends(tmp_path, until):
    values = f"{ENDLESS} SELECT i * 7919 % 16000, printf('%500d', i) FROM c LIMIT 16000"
    endless = f"WITH kept AS MATERIALIZED ({values}) SELECT * FROM kept, kept AS again"
    with Cluster(tmp_path, size=1, memory_limit_bytes=256 << 20) as cluster:
        (node,) = cluster.nodes
        with dqlite.connect(cluster.url("a")) as conn, dqlite.connect(cluster.url("a")) as paused:
            paused.execute(endless).fetchone()
            assert last_page(conn, node, 16_000) > 0

            paused.close()
            until(lambda: last_page(conn, node, 16_000) == 0)


@pytest.mark.parametrize("sql", ["DROP TABLE t", "DELETE FROM t"])
def test_emptying_a_table_writes_few_pages(conn, sql):
    conn.execute(f"CREATE TABLE t AS {ENDLESS} SELECT printf('%.900c', 'x') FROM c LIMIT 4000")
    pages = "SELECT pgno, md5(data) FROM sqlite_dbpage"
    before = set(map(tuple, conn.fetch(pages)))
    conn.execute(sql)
    assert len(before - set(map(tuple, conn.fetch(pages)))) < 10 < len(before) / 50


@pytest.mark.namespaces
def test_temporary_files_leave_room_for_the_log(tmp_path, addresses, until):
    # The last insert must fit also once the reserve file and a checkpoint have taken their space.
    mount = 'mount -t tmpfs -o size=224m none "$0"; SQLITE_TMPDIR="$0" exec "$@"'
    inside = ["unshare", "--map-root-user", "--mount", "sh", "-ec", mount, tmp_path]
    (address,) = addresses(1)
    serve = ["-m", "dqlite", "serve", "--address", address, "--data-dir", tmp_path / "node"]
    with subprocess.Popen([*inside, sys.executable, *serve]) as node:
        try:
            with until(lambda: dqlite.connect(address)) as conn:
                conn.execute("CREATE TEMP TABLE kept AS SELECT 1")
                with pytest.raises(dqlite.OperationalError, match="MiB of temporary files"):
                    conn.execute(f"CREATE TEMP TABLE z AS {MEGABYTES}")
                conn.execute("CREATE TABLE t AS SELECT randomblob(10 << 20)")
                values = f"{ENDLESS} SELECT randomblob(2000) AS x FROM c LIMIT 3000"
                groups = f"SELECT count(*) FROM (SELECT 1 FROM ({values}) GROUP BY x)"
                assert conn.fetchval(groups) == 3000
                assert conn.fetchval("SELECT * FROM kept") == 1
                conn.executescript("INSERT INTO kept VALUES (zeroblob(25e6)); DROP TABLE kept")
        finally:
            node.kill()


@pytest.mark.parametrize(
    "expression",
    [
        r"hex(randomblob(50000)) REGEXP '[0-7].{400}[G-Z]\w'",
        "length(sha512(zeroblob(400 << 20)))",
        " + ".join(["length(randomblob(20 << 20))"] * 200),
    ],
    ids=["regexp", "hash", "many calls"],
)
def test_timeout_ends_a_statement_within_its_only_row(impatient, expression):
    with (
        dqlite.connect(impatient.url("a")) as conn,
        pytest.raises(dqlite.OperationalError, match="statement_timeout"),
    ):
        conn.fetch(f"SELECT {expression}")


def test_statement_that_has_timed_out_is_not_run_again(impatient):
    with dqlite.connect(impatient.url("a"), timeout=10) as conn:
        runs = []
        conn.create_function("first", 0, lambda: runs.append(1) or 1)
        with pytest.raises(dqlite.OperationalError, match="statement_timeout"):
            conn.fetch(ENDLESS.replace("SELECT 1", "SELECT first()") + " SELECT count(*) FROM c")
        assert runs == [1]


def test_long_texts_have_the_same_matches_as_short_ones(conn):
    text, pattern = "ü" * 30_000 + "<ab>" * 500, "<(a)b{1,100}>"
    sql = r"SELECT ?1 REGEXP ?2, regexp_substr(?1, ?2), regexp_replace(?1, ?2, '\1', 'g')"
    assert tuple(conn.fetchrow(sql, text, pattern)) == (1, "<ab>", "ü" * 30_000 + "a" * 500)


def test_upgrade_gives_up_a_query_that_has_become_endless(conn, url):
    conn.executescript("CREATE TABLE t (n); INSERT INTO t VALUES (1)")
    conn.execute("BEGIN DEFERRED")
    conn.fetch(f"SELECT count(*) FROM ({ENDLESS} SELECT i FROM c LIMIT (SELECT n FROM t))")
    with dqlite.connect(url) as other:
        other.execute("UPDATE t SET n = -1")
        with pytest.raises(dqlite.BusyError) as raised:
            conn.execute("DELETE FROM t", timeout=20)
        assert raised.value.sqlite_errorname == "SQLITE_BUSY_SNAPSHOT"
        other.execute("UPDATE t SET n = 2")
    assert conn.fetchval("SELECT n FROM t") == 1


@pytest.mark.long
def test_query_that_crashes_a_node_is_not_sent_to_the_next(tmp_path):
    source, extension = tmp_path / "crash.c", tmp_path / "crash.so"
    source.write_text(CRASHING_EXTENSION)
    subprocess.run(["cc", "-shared", "-fPIC", "-o", extension, source], check=True)
    with (
        Cluster(tmp_path / "nodes", restart="never", extensions=[str(extension)]) as cluster,
        dqlite.connect(cluster.url("a")) as conn,
    ):
        with pytest.raises(dqlite.OperationalError, match="has crashed the node") as raised:
            conn.fetch("SELECT crash()")
        assert raised.value.retry == "no"
        conn.run_transaction(lambda it: it.execute("CREATE TABLE t (x)"), token="once")
