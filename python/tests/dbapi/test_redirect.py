"""``redirect_sqlite3``: code that calls ``sqlite3.connect`` with a path reaches a cluster."""

from __future__ import annotations

import datetime as dt
import fractions
import os
import re
import sqlite3
from contextlib import closing

import pytest

import dqlite
import dqlite.dbapi
from dqlite.redirect import redirect_sqlite3


@pytest.fixture
def redirected(url, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with redirect_sqlite3({"app.db": url}), closing(sqlite3.connect("app.db")) as connection:
        yield connection


@pytest.fixture
def relayed(relay, tmp_path):
    """A redirected connection whose session `relay` can end."""
    with (
        redirect_sqlite3({tmp_path / "app.db": relay}),
        closing(sqlite3.connect(tmp_path / "app.db")) as connection,
    ):
        connection.executescript("DROP TABLE IF EXISTS t; CREATE TABLE t (a)")
        yield connection


def test_only_the_chosen_path_is_redirected_until_undo(url, conn, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    before = sqlite3.connect
    with redirect_sqlite3({"app.db": url}):
        for table, path in enumerate(["app.db", tmp_path / "app.db", b"./app.db", "other.db"]):
            with closing(sqlite3.dbapi2.connect(path)) as connection:
                connection.execute(f"CREATE TABLE t{table} (a)")
        with (
            closing(sqlite3.connect("file:app.db?mode=ro", uri=True)) as reader,
            pytest.raises(sqlite3.OperationalError, match="readonly"),
        ):
            reader.execute("DROP TABLE t0")
        assert (tmp_path / "app.db").read_text().startswith("dqlite placeholder")
    assert sqlite3.connect is sqlite3.dbapi2.connect is before
    assert [row[0] for row in conn.fetch("SELECT name FROM sqlite_master")] == ["t0", "t1", "t2"]
    assert sorted(path.name for path in tmp_path.iterdir()) == ["other.db"]


def test_what_cannot_be_redirected_is_refused(url):
    with pytest.raises(dqlite.ProgrammingError, match="paths of files"):
        redirect_sqlite3({":memory:": url})


def test_defaults_adapters_and_converters_are_those_of_sqlite3(redirected, monkeypatch):
    monkeypatch.setitem(sqlite3.adapters, (fractions.Fraction, sqlite3.PrepareProtocol), str)
    monkeypatch.setitem(sqlite3.converters, "RATIO", lambda b: fractions.Fraction(b.decode()))
    monkeypatch.setitem(sqlite3.converters, "DATE", lambda b: dt.date.fromisoformat(b.decode()))
    third, query = fractions.Fraction(1, 3), "/* all */ SELECT *, 1 FROM t"
    with redirected:
        redirected.execute("CREATE TABLE t (a ratio(2), b DATE)")
        redirected.execute("INSERT INTO t VALUES (:a, '2020-01-02')", {"a": third})
    assert redirected.execute("PRAGMA foreign_keys").fetchone() == (0,)
    assert redirected.execute(query).fetchall() == [("1/3", "2020-01-02", 1)]
    with closing(sqlite3.connect("app.db", detect_types=sqlite3.PARSE_DECLTYPES)) as typed:
        assert typed.execute(query).fetchall() == [(third, dt.date(2020, 1, 2), 1)]
        redirected.executescript("ALTER TABLE t DROP a; ALTER TABLE t ADD c ratio DEFAULT '1/3'")
        assert typed.execute(query).fetchall() == [(dt.date(2020, 1, 2), third, 1)]


def test_declared_types_prepares_only_one_query(conn):
    for sql in ("PRAGMA foreign_keys = 0", "SELECT 1; PRAGMA foreign_keys = 0", "SELECT ("):
        assert not conn.fetchval("SELECT declared_types(?)", sql)
    assert conn.fetchval("PRAGMA foreign_keys") == 1


def test_like_can_be_case_sensitive_unless_the_schema_depends_on_it(redirected):
    for value, expected in [("true", (0, 1)), ("false", (1, 1))]:
        redirected.execute(f"PRAGMA case_sensitive_like = {value};")
        query = "SELECT 'a' LIKE 'A', '%' LIKE '!%' ESCAPE '!'"
        assert redirected.execute(query).fetchone() == expected
    redirected.execute("CREATE TABLE t (a CHECK (a NOT LIKE 'A%'))")
    with closing(sqlite3.connect("app.db")) as other, pytest.raises(sqlite3.Error, match="break"):
        other.execute("PRAGMA case_sensitive_like = true")


def test_pragmas_outlast_the_session(relay, tmp_path):
    with (
        redirect_sqlite3({tmp_path / "app.db": relay}),
        closing(sqlite3.connect(tmp_path / "app.db")) as connection,
    ):
        connection.execute("PRAGMA foreign_keys = ON")
        session = connection.session_number
        relay.cut()
        assert connection.execute("SELECT * FROM pragma_foreign_keys").fetchone() == (1,)
        assert connection.session_number != session


@pytest.mark.parametrize(
    ("script", "lost"),
    [
        ("CREATE TEMP TABLE s (a INTEGER PRIMARY KEY AUTOINCREMENT); DROP TABLE s", None),
        ("BEGIN; CREATE TEMP VIEW s AS SELECT 1; ROLLBACK", None),
        ("ATTACH '' AS s; DETACH s", None),
        ("CREATE TEMP TABLE s (a); BEGIN; DROP TABLE s; ROLLBACK", "CREATE TEMP TABLE s (a)"),
        (
            "CREATE TABLE temp.r (a); ALTER TABLE r RENAME TO s; ATTACH '' AS u",
            "CREATE TABLE temp.r (a); ATTACH '' AS u",
        ),
    ],
)
def test_loss_of_existing_temporary_objects_is_reported_once(relayed, relay, script, lost):
    relayed.executescript(script)
    relay.cut()
    if lost:
        with pytest.raises(sqlite3.OperationalError, match=re.escape(f"databases ({lost})")):
            relayed.execute("SELECT * FROM t")
    assert relayed.execute("SELECT count(*) FROM t").fetchone() == (0,)


@pytest.mark.parametrize(("call", "params"), [("execute", [1]), ("executemany", [[1], [1]])])
def test_loss_under_the_first_write_needs_no_rollback(relayed, relay, call, params):
    relay.poison = b"fatal"  # also the second attempt
    with pytest.raises(sqlite3.OperationalError):
        getattr(relayed, call)(f"INSERT INTO t VALUES (?) -- fatal {call}", params)
    relayed.execute("INSERT INTO t VALUES (2)")
    relayed.commit()
    assert relayed.execute("SELECT a FROM t").fetchall() == [(2,)]


@pytest.mark.parametrize("value", ["Grüße".encode() + b"\0\xff", "Grüße"])
def test_blob_changes_a_part_and_keeps_the_type(url, value):
    with closing(dqlite.dbapi.connect(url, isolation_level=None)) as connection:
        connection.execute('CREATE TABLE "a {}" ("b?")')
        connection.execute('INSERT INTO "a {}" VALUES (?), (1)', [value])
        with connection.blobopen("a {}", "b?", 1) as blob:
            blob.write(b"gR")
            assert (blob.read(2), blob[1::-1]) == ("ü".encode(), b"Rg")
        stored = connection.execute('SELECT * FROM "a {}"').fetchone()[0]
        assert stored == (b"gR" if isinstance(value, bytes) else "gR") + value[2:]
        with pytest.raises(sqlite3.OperationalError, match="of type integer"):
            connection.blobopen("a {}", "b?", 2)


@pytest.mark.parametrize("step", [1, -1])
def test_blob_in_parts_takes_a_fixed_number_of_queries_and_sees_own_writes(url, step):
    value, queries = os.urandom(200_000), []
    with closing(dqlite.dbapi.connect(url)) as connection:
        connection.execute("CREATE TABLE t AS SELECT ? AS b", [value])
        with connection.blobopen("t", "b", 1) as blob:
            connection.set_trace_callback(queries.append)
            for start in range(0, len(value), 999)[::step]:
                assert blob[start : start + 999] == value[start : start + 999]
                connection.execute("SELECT 1")
            assert sum("substr" in sql for sql in queries) <= 33
            connection.execute("UPDATE t SET b = zeroblob(length(b))")
            assert [blob[start], blob[start]] == [0, 0]
            blob[start] = 7
            assert [blob[start], blob[start]] == [7, 7]
            connection.rollback()
            assert blob[start:][:99] == blob[start : start + 99] == value[start : start + 99]


def test_getlimit_reports_what_the_node_enforces(redirected):
    length, columns = redirected.getlimit(0), redirected.getlimit(2)
    assert redirected.execute("SELECT length(zeroblob(?))", [length]).fetchone() == (length,)
    with pytest.raises(sqlite3.Error, match="too big"):
        redirected.execute("SELECT length(zeroblob(?))", [length + 1])
    with pytest.raises(sqlite3.Error, match="too many columns"):
        redirected.execute("SELECT 1" + ",1" * columns)
    assert all(redirected.getlimit(category) >= 0 for category in range(12))


def test_setlimit_forbids_attach_as_on_a_file(redirected):
    before = redirected.getlimit(sqlite3.SQLITE_LIMIT_ATTACHED)
    assert redirected.setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, 0) == before > 0
    assert redirected.getlimit(sqlite3.SQLITE_LIMIT_ATTACHED) == 0

    for run in redirected.execute, redirected.executescript:
        with pytest.raises(sqlite3.OperationalError, match="too many attached databases"):
            run("/* a comment */ attach ':memory:' AS other;")
    assert [row[1] for row in redirected.execute("PRAGMA database_list")] == ["main"]

    with pytest.raises(sqlite3.NotSupportedError, match="setlimit"):
        redirected.setlimit(sqlite3.SQLITE_LIMIT_COLUMN, 10)


def test_connection_cursor_and_row_pass_type_checks(redirected):
    redirected.row_factory = sqlite3.Row
    cursor = redirected.execute('SELECT 1 AS "a""b", 2 AS c, 3 AS c')
    row = cursor.fetchone()
    assert isinstance(redirected, sqlite3.Connection)
    assert isinstance(redirected, dqlite.dbapi.Connection)
    assert isinstance(cursor, sqlite3.Cursor)
    assert (type(row), row.keys(), row["C"]) == (sqlite3.Row, ['a"b', "c", "c"], 2)


def test_other_journal_modes_are_answered_with_wal(redirected):
    assert redirected.execute("PRAGMA main.journal_mode = DELETE").fetchall() == [("wal",)]
    redirected.executescript("PRAGMA journal_mode = OFF; CREATE TABLE t (a)")


@pytest.mark.parametrize(
    ("setting", "answer"),
    [
        ("page_size = 8192", []),
        ("main.locking_mode = EXCLUSIVE", [("normal",)]),
        ("soft_heap_limit = 1000000", [(0,)]),
        ("temp_store_directory = '.'", []),
        ("data_store_directory = '.'", []),
    ],
)
def test_tuning_of_a_local_file_is_ignored(redirected, conn, setting, answer):
    redirected.executescript(f"PRAGMA {setting}; CREATE TABLE t (a)")
    with redirected:
        redirected.execute("INSERT INTO t VALUES (1)")
        assert redirected.execute(f"PRAGMA {setting}").fetchall() == answer
    assert conn.fetchval("SELECT count(*) FROM t") == 1
    assert redirected.execute("PRAGMA page_size").fetchall() == [(4096,)]


@pytest.mark.parametrize("setting", ["hard_heap_limit", "ignore_check_constraints"])
def test_setting_that_changes_results_is_still_refused(redirected, setting):
    with pytest.raises(sqlite3.DatabaseError, match="not authorized"):
        redirected.execute(f"PRAGMA {setting} = 1")


def test_setconfig_sets_or_ignores_or_refuses(redirected):
    foreign_keys, triggers, quoted_strings = 1002, 1003, 1013  # Python 3.12 has the constants
    redirected.setconfig(foreign_keys)
    assert redirected.execute("PRAGMA foreign_keys").fetchone() == (1,)
    redirected.setconfig(quoted_strings, False)
    assert redirected.getconfig(quoted_strings)
    assert redirected.execute('SELECT "text"').fetchone() == ("text",)
    redirected.setconfig(triggers, True)
    with pytest.raises(sqlite3.NotSupportedError, match="keeps its value"):
        redirected.setconfig(triggers, False)


@pytest.mark.parametrize("result", ["count(*)", "n"])
@pytest.mark.parametrize("level", ["", None])
def test_progress_handler_interrupts_an_endless_query(redirected, result, level):
    redirected.isolation_level = level
    answers = [1, 0]
    endless = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c)"
    redirected.set_progress_handler(answers.pop, 1000)
    with pytest.raises(sqlite3.OperationalError) as caught:
        sum(1 for _ in redirected.execute(f"{endless} SELECT {result} FROM c"))
    assert (caught.value.args, answers) == (("interrupted",), [])
    redirected.set_progress_handler(None, 1000)
    assert redirected.execute("SELECT 1").fetchone() == (1,)


def test_lastrowid_is_that_of_sqlite3(redirected):
    def row_ids(connection):
        yield connection.cursor().lastrowid
        for sql in (
            "CREATE TABLE t (a INTEGER PRIMARY KEY)",
            "INSERT INTO t VALUES (5)",
            "INSERT OR IGNORE INTO t VALUES (5)",
            "UPDATE t SET a = 6",
            "INSERT INTO t VALUES (7) RETURNING a",
        ):
            yield connection.execute(sql).lastrowid
        yield connection.executemany("INSERT INTO t VALUES (?)", [[8], [9]]).lastrowid
        yield connection.execute("SELECT 1").lastrowid
        connection.executescript("INSERT INTO t VALUES (10)")
        yield connection.execute("DELETE FROM t").lastrowid

    with closing(sqlite3.connect(":memory:")) as local:
        assert list(row_ids(redirected)) == list(row_ids(local))
