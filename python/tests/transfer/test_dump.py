"""SQL dumps: between SQLite and dqlite, in both directions."""

from __future__ import annotations

import sqlite3
import subprocess
from contextlib import closing

import pytest

import dqlite
import dqlite.aio
import dqlite.dbapi

SCRIPT = """
CREATE TABLE house(id INTEGER PRIMARY KEY, owner REFERENCES person(id), next REFERENCES house(id));
CREATE TABLE person(id INTEGER PRIMARY KEY AUTOINCREMENT, name, size AS (length(name)));
CREATE VIRTUAL TABLE notes USING fts5(title, body);
CREATE VIRTUAL TABLE found USING fts5(name, content='person', content_rowid='id');
CREATE VIRTUAL TABLE places USING rtree(id, x0, x1);
CREATE VIRTUAL TABLE archive USING fts4(body);
INSERT INTO person VALUES (3, 'it''s'), (5, NULL);
INSERT INTO house VALUES (1, 3, 2), (2, 5, NULL);
INSERT INTO notes(rowid, title, body) VALUES (7, 'one', 'a red fox'), (9, 'two', 'x');
INSERT INTO found(found) VALUES ('rebuild');
INSERT INTO places VALUES (4, 1, 2);
INSERT INTO archive VALUES ('grey');
CREATE INDEX by_owner ON house(owner);
CREATE VIEW owners AS SELECT name FROM person;
CREATE TRIGGER added AFTER INSERT ON house BEGIN UPDATE person SET name = 'owner'; END;
"""
QUERIES = {
    "SELECT * FROM house ORDER BY id": [(1, 3, 2), (2, 5, None)],
    "SELECT * FROM owners": [("it's",), (None,)],
    "SELECT rowid, title FROM notes WHERE notes MATCH 'fox'": [(7, "one")],
    "SELECT rowid FROM found WHERE found MATCH 's'": [(3,)],
    "SELECT * FROM places": [(4, 1.0, 2.0)],
    "SELECT body FROM archive WHERE body MATCH 'grey'": [("grey",)],
    "SELECT seq FROM sqlite_sequence": [(5,)],
}


@pytest.fixture
def original(tmp_path):
    """A SQLite database."""
    conn = sqlite3.connect(tmp_path / "original.db")
    conn.executescript(SCRIPT)
    yield conn
    conn.close()


def check(conn):
    for sql, rows in QUERIES.items():
        assert conn.execute(sql).fetchall() == rows, sql


def test_dump_of_sqlite3_loads(original, url):
    check(original)
    with closing(dqlite.dbapi.connect(url, foreign_keys=True)) as conn:
        conn.executescript("\n".join(original.iterdump()))
        check(conn)
        assert not conn.in_transaction
        assert conn.execute("PRAGMA foreign_keys").fetchone() == (1,)


@pytest.mark.needs("sqlite3")
def test_dump_of_sqlite_shell_loads(original, tmp_path, url):
    command = ["sqlite3", str(tmp_path / "original.db"), ".dump"]
    text = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    with closing(dqlite.dbapi.connect(url, foreign_keys=True)) as conn:
        conn.executescript(text)
        check(conn)
        assert conn.execute("PRAGMA foreign_keys").fetchone() == (1,)


async def test_own_dump_loads_everywhere(url, database):
    with closing(dqlite.dbapi.connect(url, foreign_keys=True)) as conn:
        conn.executescript(SCRIPT)
        text = "\n".join(conn.iterdump())
    assert "writable_schema" not in text
    copy = sqlite3.connect(":memory:")
    copy.executescript(text)
    check(copy)
    copy.executescript("PRAGMA foreign_keys = ON")
    assert not copy.execute("PRAGMA foreign_key_check").fetchall()
    copy.close()
    async with dqlite.aio.connect(url.replace(database, f"{database}copy")) as other:
        await other.executescript(text)
        rows = await other.fetch("SELECT rowid, title FROM notes WHERE notes MATCH 'fox'")
        assert [tuple(row) for row in rows] == [(7, "one")]


def test_orphans_are_kept(url, database):
    original = sqlite3.connect(":memory:")
    original.executescript("""
        CREATE TABLE person(id INTEGER PRIMARY KEY);
        CREATE TABLE house(id INTEGER PRIMARY KEY, owner REFERENCES person(id));
        INSERT INTO house VALUES (1, 99);""")
    # The shell of SQLite always begins a dump with this PRAGMA; Python does so from version 3.13.
    pragma = "PRAGMA foreign_keys=OFF;\n"
    dump = pragma + "\n".join(original.iterdump()).removeprefix(pragma)
    original.close()
    with closing(dqlite.dbapi.connect(url, foreign_keys=True)) as conn:
        conn.executescript(dump)
        text = "\n".join(conn.iterdump())
        assert conn.execute("PRAGMA foreign_keys").fetchone() == (1,)
    copy_url = url.replace(database, f"{database}copy")
    with closing(dqlite.dbapi.connect(copy_url, foreign_keys=True)) as copy:
        copy.executescript(text)
        assert copy.execute("SELECT * FROM house").fetchall() == [(1, 99)]


@pytest.mark.parametrize(
    "options",
    [
        "",
        ", tokenize=porter",
        ", tokenize=trigram",
        ", detail=none",
        ", columnsize=0",
        ", prefix=2",
    ],
)
def test_index_without_content_finds_the_same_after_a_dump(url, options):
    search = "SELECT rowid, rank FROM words WHERE words MATCH ? ORDER BY rowid"
    rows = [(3, "Databases agreed", "universal\nreplication"), (7, None, "DATABASES")]
    if "columnsize" not in options:
        rows.append((9, "", ""))  # it changes the ranks, and only its size is stored
    with dqlite.connect(url) as conn:
        conn.execute(f"CREATE VIRTUAL TABLE words USING fts5(title, body, content=''{options})")
        conn.executemany("INSERT INTO words (rowid, title, body) VALUES (?, ?, ?)", rows)
        with closing(sqlite3.connect(":memory:")) as copy:
            copy.executescript("\n".join(conn.iterdump()))
            for word in "databases", "agreed", "universal AND replication":
                found = [tuple(row) for row in conn.fetch(search, word)]
                assert found
                assert copy.execute(search, (word,)).fetchall() == found


def test_index_that_cannot_be_recovered_is_refused(url):
    with dqlite.connect(url) as conn:
        conn.execute("CREATE VIRTUAL TABLE words USING fts4(body, content='')")
        with pytest.raises(dqlite.NotSupportedError, match="words does not store its content"):
            list(conn.iterdump())


def test_script_error_names_line_and_statement(url):
    script = "CREATE TABLE t(a);\n\nINSERT INTO t\n  VALUES (1, 2);"
    with dqlite.connect(url) as conn:
        with pytest.raises(dqlite.OperationalError) as caught:
            conn.executescript(script)
        assert "line 3 of the script, statement 1: INSERT INTO t VALUES (1, 2)" in str(caught.value)
        assert (caught.value.line, caught.value.index) == (3, 1)


def test_text_of_many_lines_with_semicolons_is_dumped_in_one_pass(url):
    # A test for the end of the statement after each line would read 350 GB.
    text = "it's;\n" * 320_000
    with dqlite.connect(url) as conn:
        conn.execute("CREATE TABLE t (a, b, parent REFERENCES t, id INTEGER PRIMARY KEY)")
        conn.execute("INSERT INTO t VALUES (?, 'x;' || char(10), NULL, 1)", text)
        statements = list(conn.iterdump())
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as copy:
        for sql in statements:
            copy.execute(sql)
        assert copy.execute("SELECT a, b FROM t").fetchall() == [(text, "x;\n")]
