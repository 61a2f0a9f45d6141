"""An SQLite file reaches an empty or replaced database as pages: exactly, and in one step."""

from __future__ import annotations

import json
import sqlite3
import subprocess
from contextlib import closing

import pytest

import dqlite
from dqlite import transfer
from dqlite._node.diagnostics import executable

CONTENT = """
    CREATE TABLE hidden (word);
    INSERT INTO hidden (rowid, word) VALUES (7, 'über'), (90, 'a' || char(0) || 'b'), (500, x'00');
    CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT, v, twice AS (v * 2) STORED);
    CREATE INDEX by_v ON counted (v);
    INSERT INTO counted (v) VALUES (1), (1), (2.5);
    DELETE FROM counted WHERE id = 3;
    CREATE TABLE keyed (k PRIMARY KEY) WITHOUT ROWID;
    INSERT INTO keyed VALUES ('z'), ('Ā');
    CREATE VIRTUAL TABLE bare USING fts4(body, content='');
    INSERT INTO bare (docid, body) VALUES (4, 'red fox');
    CREATE VIRTUAL TABLE found USING fts5(word, content=hidden);
    INSERT INTO found (rowid, word) VALUES (7, 'über');
    CREATE VIRTUAL TABLE box USING rtree(id, x0, x1);
    INSERT INTO box VALUES (1, 2, 3);
    CREATE VIEW words AS SELECT word FROM hidden;
    CREATE TRIGGER never AFTER INSERT ON counted BEGIN DELETE FROM keyed; END;
    ANALYZE;
    DROP TABLE IF EXISTS sqlite_stat4;  -- only some builds of SQLite have it
    PRAGMA user_version = 7;
"""
QUERIES = [
    "SELECT rowid, * FROM hidden",
    "SELECT * FROM counted",
    "SELECT * FROM keyed ORDER BY unicode(k)",
    "SELECT docid FROM bare WHERE bare MATCH 'fox'",
    "SELECT rowid, word FROM found WHERE found MATCH 'über'",
    "SELECT * FROM box WHERE x0 > 1",
    "SELECT * FROM sqlite_sequence",
    "SELECT * FROM sqlite_stat1 ORDER BY 1, 2",
    "SELECT type, name, sql FROM sqlite_master ORDER BY name",
    "PRAGMA user_version",
    "PRAGMA integrity_check",
]


def create(path, script="CREATE TABLE t AS SELECT 'file' AS v"):
    with closing(sqlite3.connect(path)) as file:
        file.executescript(script)
    return path


def restore(file, target, *options):
    command = [executable(), "restore", file, target, "--json", *options]
    return subprocess.run(command, capture_output=True, text=True, check=False, cwd=file.parent)


def rows(target):
    with dqlite.connect(target) as conn:
        return [value for (value,) in conn.fetch("SELECT v FROM t")]


@pytest.mark.parametrize(
    "settings",
    [
        "",
        "PRAGMA page_size = 512; PRAGMA auto_vacuum = FULL",
        "PRAGMA page_size = 65536; PRAGMA journal_mode = WAL",
        "PRAGMA encoding = 'UTF-16le'",
        "PRAGMA journal_mode = WAL",
    ],
)
def test_everything_arrives_exactly(url, tmp_path, settings):
    # While the file is open, its changes stay in the write-ahead log.
    with closing(sqlite3.connect(tmp_path / "old.db")) as old:
        old.executescript(f"{settings}; {CONTENT}")
        expected = [old.execute(sql).fetchall() for sql in QUERIES]
        done = restore(tmp_path / "old.db", url)
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    assert [report[key] for key in ("method", "tables", "rows", "compared")] == ["pages", 6, 10, 1]
    transfer.backup(url, tmp_path / "new.db")
    with closing(sqlite3.connect(tmp_path / "new.db")) as new:
        assert [new.execute(sql).fetchall() for sql in QUERIES] == expected
    assert all(expected)


@pytest.mark.parametrize(
    "settings", ["", "PRAGMA page_size = 512", "PRAGMA encoding = 'UTF-16le'", "rows"]
)
def test_auto_vacuum_is_kept(url, conn, tmp_path, settings):
    script = "PRAGMA auto_vacuum = FULL; CREATE TABLE t AS SELECT 'one' v; CREATE INDEX i ON t (v)"
    file = create(tmp_path / "old.db", f"{settings.removeprefix('rows')}; {script}")
    if settings == "rows":
        # A damaged index forces a copy of rows.
        file.write_bytes(file.read_bytes().replace(b"one", b"two", 1))
    transfer.restore(file, url)

    pages = conn.fetchval("PRAGMA page_count")
    conn.execute("INSERT INTO t VALUES (zeroblob(100000))")
    conn.execute("DELETE FROM t")
    assert (conn.fetchval("PRAGMA auto_vacuum"), conn.fetchval("PRAGMA page_count")) == (1, pages)


def test_free_pages_are_left_out(url, conn, tmp_path):
    script = "CREATE TABLE t AS SELECT zeroblob(400000) AS v; UPDATE t SET v = 1"
    transfer.restore(create(tmp_path / "old.db", script), url)
    assert conn.fetchval("PRAGMA page_count") == 2


def test_changed_value_is_found_by_the_checksum(url, conn, tmp_path):
    conn.execute("CREATE TABLE t AS SELECT 'saved' AS v")
    file = tmp_path / "backup.db"
    transfer.backup(url, file)
    conn.execute("UPDATE t SET v = 'newer'")
    file.write_bytes(file.read_bytes().replace(b"saved", b"Saved"))
    done = restore(file, url, "--force")
    assert (done.returncode, rows(url)) == (2, ["newer"])
    assert "its checksum is not in" in done.stderr


def test_index_that_does_not_match_its_table_is_built_again(url, conn, tmp_path):
    file = create(tmp_path / "old.db", "CREATE TABLE t AS SELECT 'one' v; CREATE INDEX i ON t (v)")
    file.write_bytes(file.read_bytes().replace(b"one", b"two", 1))
    assert restore(file, url, "--force").returncode == 2
    done = restore(file, url)
    assert "copying rows to rebuild the indexes" in done.stderr
    assert (rows(url), conn.fetchval("PRAGMA integrity_check")) == (["two"], "ok")


def test_rows_are_copied_if_the_node_declines_pages(url, conn, tmp_path):
    # To the node, this table of the client is content.
    conn.execute("CREATE TABLE _dqlite_fence (id, n)")
    done = restore(create(tmp_path / "old.db"), url)
    assert "copying rows instead of pages" in done.stderr
    assert (json.loads(done.stdout)["method"], rows(url)) == ("rows", ["file"])


@pytest.mark.parametrize("method", ["pages", "rows"])
def test_report_counts_no_table_of_dqlite(url, conn, tmp_path, method):
    script = "CREATE TABLE t AS SELECT 'file' v; CREATE TABLE _dqlite_tokens AS SELECT 'order' v"
    file = create(tmp_path / "old.db", script)
    if method == "rows":
        conn.execute("CREATE TABLE earlier (v)")

    command = [executable(), "import", file, url, "--json"]
    report = json.loads(subprocess.check_output(command))
    assert [report[key] for key in ("method", "tables", "rows")] == [method, 1, 1]
    assert conn.fetchval("SELECT v FROM _dqlite_tokens") == "order"
