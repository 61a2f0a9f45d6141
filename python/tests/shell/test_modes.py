"""Output formats of ``dqlite shell``, compared with SQLite's own shell and reader."""

from __future__ import annotations

import base64
import csv
import io
import json
import math
import sqlite3
import subprocess

import pytest

SCHEMA = "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, size REAL, data BLOB, flag BOOLEAN);"
ROWS = """
    INSERT INTO t VALUES (1, 'one', 0.5, x'0a1b', 1);
    INSERT INTO t VALUES (2, 'it''s "two", 2', 1e100, NULL, 0);
    INSERT INTO t VALUES (-9223372036854775808, '', -1.25e-7, x'', NULL);
    INSERT INTO t VALUES (4, 'Grüße', 12345.0, NULL, 1);
"""
PLAIN = "SELECT id, name, size, flag FROM t ORDER BY id"


@pytest.fixture
def stored(shell):
    done = shell("-i", "-", stdin=SCHEMA + ROWS)
    assert done.returncode == 0, done.stderr
    return shell


@pytest.mark.needs("sqlite3")
@pytest.mark.parametrize(
    "mode", ["table", "box", "column", "markdown", "line", "list", "csv", "insert", "quote"]
)
def test_text_modes_equal_those_of_sqlite3(stored, mode):
    headers = "off" if mode in {"insert", "quote", "list"} else "on"
    # In SQL, sqlite3 writes more digits than are needed to read a number back.
    query = PLAIN.replace("size", "round(id / 8.0, 3)") if mode in {"insert", "quote"} else PLAIN
    query = query.replace("FROM t", "FROM t WHERE id > 0") if mode in {"insert", "quote"} else query
    script = f"{SCHEMA}{ROWS}\n.mode {mode}\n.headers {headers}\n{query};\n"
    theirs = subprocess.run(["sqlite3"], input=script.encode(), capture_output=True, check=True)
    ours = stored("--mode", mode, "--headers", headers, "-e", query)
    assert ours.returncode == 0, ours.stderr
    # Blanks at the end of a line have no meaning.
    pairs = zip(ours.stdout.split("\n"), theirs.stdout.decode().split("\n"), strict=True)
    for own, other in pairs:
        assert own.rstrip(" ") == other.rstrip(" ")


@pytest.mark.parametrize(
    ("mode", "text"),
    [
        (
            "html",
            (
                "<TR><TH>&lt;b&gt;</TH>\n<TH>n</TH>\n</TR>\n"
                "<TR><TD>&lt;&amp;&quot;&#39;\\ä\t</TD>\n<TD>&lt;</TD>\n</TR>\n"
            ),
        ),
        ("tcl", '"<b>" "n"\n"<&\\"\'\\\\\\303\\244\\t" "<"\n'),
        ("ascii", "<b>\x1fn\x1e<&\"'\\ä\t\x1f<\x1e"),
    ],
)
def test_names_values_and_null_are_escaped_as_in_sqlite3(shell, mode, text):
    query = """SELECT '<&"''\\ä' || char(9) AS "<b>", NULL AS n"""
    assert shell(stdin=f".mode {mode}\n.headers on\n.null <\n{query};").stdout == text


def test_columns_of_wide_characters_are_aligned(stored):
    text = stored(
        "--mode", "column", "-e", "SELECT '日本' AS a, 1 AS b UNION SELECT 'abcd', 2"
    ).stdout
    assert text == "a     b\n----  -\nabcd  2\n日本  1\n"


def test_csv_is_read_back(stored):
    text = stored("--mode", "csv", "-e", PLAIN).stdout
    rows = list(csv.reader(io.StringIO(text, newline="")))
    assert rows[0] == ["id", "name", "size", "flag"]
    assert rows[3][1] == 'it\'s "two", 2'
    assert len(rows) == 5


def test_json_keeps_values(stored):
    text = stored("--mode", "json", "-e", "SELECT *, 1e999 AS inf, id FROM t ORDER BY id").stdout
    rows = json.loads(text)
    assert rows[0]["id"] == -(2**63)
    assert (rows[1]["name"], rows[1]["size"], rows[1]["flag"]) == ("one", 0.5, True)
    assert base64.b64decode(rows[1]["data"]) == b"\x0a\x1b"
    assert (rows[2]["data"], rows[0]["flag"], rows[0]["id:2"]) == (None, None, -(2**63))
    assert math.isinf(rows[0]["inf"])
    lines = stored("--mode", "jsonl", "-e", "SELECT id FROM t ORDER BY id").stdout.splitlines()
    assert [json.loads(line)["id"] for line in lines] == [-(2**63), 1, 2, 4]
    assert stored("--mode", "json", "-e", "SELECT 1 WHERE 0").stdout == "[]\n"


def test_dump_loads_into_sqlite_and_back(stored, run, url):
    extra = """
        CREATE TABLE g (a INTEGER PRIMARY KEY AUTOINCREMENT, b AS (a * 2) STORED, "order" TEXT);
        INSERT INTO g (a, "order") VALUES (7, 'x');
        CREATE TABLE w (k TEXT PRIMARY KEY, v) WITHOUT ROWID;
        INSERT INTO w VALUES ('k', 1.5), ('damaged', CAST(x'27ff27' AS TEXT));
        CREATE VIEW v AS SELECT name FROM t;
        CREATE INDEX i ON t (name);
        CREATE TRIGGER r AFTER INSERT ON t BEGIN SELECT 1; END;
        CREATE VIRTUAL TABLE words USING fts5 (body);
        INSERT INTO words VALUES ('some words'), ('other words');
    """
    assert stored("-i", "-", stdin=extra).returncode == 0
    dump = stored("-e", ".dump")
    assert dump.returncode == 0, dump.stderr
    copy = sqlite3.connect(":memory:")
    copy.executescript(dump.stdout)
    theirs = [str(row[0]) for row in copy.execute("SELECT quote(size) FROM t ORDER BY id")]
    assert theirs == stored("-e", "SELECT quote(size) FROM t ORDER BY id").stdout.splitlines()
    assert copy.execute('SELECT b, "order" FROM g').fetchall() == [(14, "x")]
    assert copy.execute("SELECT seq FROM sqlite_sequence").fetchall() == [(7,)]
    assert copy.execute("SELECT count(*) FROM words WHERE words MATCH 'words'").fetchone() == (2,)
    names = "SELECT type, name FROM sqlite_master WHERE name IN ('v', 'i', 'r') ORDER BY name"
    assert copy.execute(names).fetchall() == [("index", "i"), ("trigger", "r"), ("view", "v")]
    damaged = copy.execute("SELECT hex(v), typeof(v) FROM w WHERE k = 'damaged'")
    assert damaged.fetchone() == ("27FF27", "text")
    copy.close()
    other = url + "_copy"
    assert run("shell", other, stdin=dump.stdout).returncode == 0
    assert run("shell", other, "-e", ".dump").stdout == dump.stdout


def test_backup_is_restored_into_another_database(stored, run, url):
    done = stored("-e", ".backup copy.db", "-e", "SELECT 'still here'")
    assert (done.returncode, done.stdout) == (0, "still here\n"), done.stderr
    other = url + "_restored"
    done = run("shell", other, "-e", ".restore copy.db", "-e", "SELECT count(*) FROM t")
    assert (done.returncode, done.stdout) == (0, "4\n"), done.stderr
    done = run("shell", other, "-e", ".restore copy.db")
    assert done.returncode == 5, done.stderr


def test_csv_file_becomes_a_table(shell, tmp_path):
    (tmp_path / "people.csv").write_text("id,name\n1,Ada\n2,Grace\n")
    done = shell("-e", ".import people.csv people", "-e", "SELECT * FROM people")
    assert (done.returncode, done.stdout) == (0, "1\tAda\n2\tGrace\n"), done.stderr


def test_widths_of_columns_can_be_set(shell):
    select = "SELECT 'abcdef' AS name, 1 AS number"
    done = shell("--mode", "column", "-e", ".width 4", "-e", select)
    assert done.stdout == "name  number\n----  ------\nabc…  1\n"


def test_status_is_that_of_the_cluster(shell, server):
    done = shell("-e", ".status")
    assert done.returncode == 0, done.stderr
    assert server.address in done.stdout
