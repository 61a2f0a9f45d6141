"""Imports of what the command's own SQLite or plain JSON cannot read."""

from __future__ import annotations

import json
import math
import sqlite3
import subprocess
from contextlib import closing

import pytest
import sqlite_vec

import dqlite
from dqlite._node.diagnostics import executable
from dqlite.testing import Cluster

pytestmark = pytest.mark.cluster

DUMP = """\
PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TABLE tags (note REFERENCES later);
INSERT INTO tags VALUES(7);
CREATE VIRTUAL TABLE notes USING vec0(vector float[2], small int8[1]);
INSERT INTO notes(rowid, vector, small) VALUES(3, '[3, 3]', vec_int8('[1]'));
INSERT INTO notes(rowid, vector, small) VALUES(7, '[7, 7]', vec_int8('[2]'));
PRAGMA user_version=4;
COMMIT;
"""
NEAREST = "SELECT rowid FROM notes WHERE vector MATCH '[6, 6]' AND k = 1"


@pytest.fixture(scope="module")
def vector_cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("vectors")
    with Cluster(folder, 1, extensions=[sqlite_vec.loadable_path()]) as cluster:
        yield cluster


@pytest.fixture
def target(vector_cluster, tmp_path):
    return vector_cluster.url(tmp_path.name)


def load(file, text, target, *options, command="import"):
    file.write_text(text)
    words = [executable(), command, file, target, "--json", *options]
    return subprocess.run(words, capture_output=True, text=True, check=False, cwd=file.parent)


def values(target, sql):
    with dqlite.connect(target) as conn:
        return [row[0] for row in conn.fetch(sql)]


def test_dump_with_a_table_of_an_extension_is_imported(target, tmp_path):
    done = load(tmp_path / "app.sql", DUMP, target)
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    assert [report[key] for key in ("tables", "rows", "compared")] == [2, 3, False]
    assert values(target, NEAREST) == [7]
    assert values(target, "PRAGMA user_version") == [4]


@pytest.mark.parametrize(
    ("end", "message"),
    [
        ("", "incomplete"),
        ("COMMIT; SAVEPOINT a; SAVEPOINT b; RELEASE b;", "incomplete"),
        ("COMMIT; PRAGMA foreign_keys = ON; DELETE FROM tags;", "PRAGMA foreign_keys = ON"),
        ("ROLLBACK;", "rolls its rows back"),
        ("COMMIT;\nCREATE VIRTUAL TABLE other USING missing;", "app.sql:10: "),
    ],
)
def test_bad_dump_with_an_extension_leaves_nothing(target, tmp_path, end, message):
    done = load(tmp_path / "app.sql", DUMP.replace("COMMIT;", end), target)
    assert (done.returncode, message in done.stderr) == (2, True), done.stderr
    assert values(target, "SELECT name FROM sqlite_schema") == []


def test_dump_may_end_with_savepoints_and_foreign_keys(target, tmp_path):
    end = 'SAVEPOINT a; SAVEPOINT b; DELETE FROM tags; RELEASE "A"; PRAGMA foreign_keys = ON;'
    assert load(tmp_path / "app.sql", DUMP + end, target).returncode == 0
    assert values(target, "SELECT * FROM tags") == []


def test_dump_that_no_node_can_run_is_refused_with_a_way_out(target, tmp_path):
    dump = """CREATE TABLE c (e CHECK (vec_length(e) = 1));
        INSERT INTO c VALUES (x'0000803f');
        PRAGMA writable_schema = ON;
        INSERT INTO sqlite_schema VALUES ('view', 'w', 'w', 0, 'CREATE VIEW w AS SELECT 7 FROM c');
    """
    refused = load(tmp_path / "app.sql", dump, target)
    assert (refused.returncode, "import that file" in refused.stderr) == (2, True)

    with closing(sqlite3.connect(tmp_path / "app.db")) as file:
        file.create_function("vec_length", 1, lambda _: 1, deterministic=True)
        file.executescript(dump)
    subprocess.run([executable(), "import", tmp_path / "app.db", target], check=True)
    assert values(target, "SELECT * FROM w") == [7]


def test_dump_with_an_extension_replaces_tables_only_with_force(target, tmp_path):
    values(target, "CREATE TABLE tags AS SELECT 'mine'")
    dump = f"DROP TABLE IF EXISTS tags;\n{DUMP}"
    assert load(tmp_path / "app.sql", dump, target).returncode == 5
    assert values(target, "SELECT * FROM tags") == ["mine"]

    assert load(tmp_path / "app.sql", dump, target, "--force", command="restore").returncode == 0
    assert values(target, "SELECT * FROM tags") == [7]
    assert len(list(tmp_path.glob("*-before-restore-*.db"))) == 1


def test_dump_with_shadow_tables_of_an_extension_is_imported(target, tmp_path):
    assert load(tmp_path / "app.sql", DUMP, f"{target}_old").returncode == 0
    with dqlite.connect(f"{target}_old") as conn:
        conn.backup(tmp_path / "old.db")

    # sqlite3's shell writes a virtual table in this way.
    with closing(sqlite3.connect(tmp_path / "old.db")) as old:
        virtual = "FROM sqlite_schema WHERE name = 'notes'"
        (sql,) = old.execute(f"SELECT sql {virtual}").fetchone()
        old.executescript(f"PRAGMA writable_schema = ON; DELETE {virtual}")
    with closing(sqlite3.connect(tmp_path / "old.db")) as old:
        entry = f"INSERT INTO sqlite_schema VALUES('table', 'notes', 'notes', 0, '{sql}');"
        lines = ["PRAGMA writable_schema=ON;", *old.iterdump(), entry]

    done = load(tmp_path / "shell.sql", "\n".join(lines), target)
    assert done.returncode == 0, done.stderr
    assert values(target, NEAREST) == [7]


def test_numbers_that_only_python_writes_are_imported(target, tmp_path):
    numbers = [math.inf, -math.inf, math.nan, 0.5]
    text = 'a \\" NaN, Infinity\\'
    lines = [json.dumps({"text": text, "v": it, "list": [it]}) for it in numbers]
    done = load(tmp_path / "t.jsonl", "\n".join(lines), target)
    assert "NaN is imported as NULL" in done.stderr
    for column in ["v", "list ->> 0"]:
        assert values(target, f"SELECT {column} FROM t") == [math.inf, -math.inf, None, 0.5]
    assert values(target, "SELECT DISTINCT text FROM t") == [text]
    assert load(tmp_path / "u.jsonl", '{"v": 1Infinity}', target).returncode == 2


def test_infinity_in_a_text_column_is_reported(target, tmp_path):
    values(target, "CREATE TABLE t (v TEXT)")
    done = load(tmp_path / "t.jsonl", '{"v": Infinity}', target)
    assert "Infinity is imported as the text 1e999" in done.stderr
    assert values(target, "SELECT v FROM t") == ["1e999"]
