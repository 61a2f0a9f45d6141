"""Imports into tables with conflict clauses, triggers and foreign keys."""

from __future__ import annotations

import json
import re
import subprocess

import pytest

import dqlite
from dqlite._node.diagnostics import executable
from dqlite.testing import Cluster

pytestmark = pytest.mark.cluster

TRIGGER = """CREATE TABLE t (v);
    CREATE TRIGGER g BEFORE INSERT ON t WHEN new.v = 'bad' BEGIN SELECT RAISE({}); END"""
CLAUSE = "CREATE TABLE t (v UNIQUE ON CONFLICT {}); INSERT INTO t VALUES ('bad')"
VIEW = """CREATE TABLE u (v CHECK (v <> 'bad')); CREATE VIEW t AS SELECT v FROM u;
    CREATE TRIGGER g INSTEAD OF INSERT ON t BEGIN INSERT INTO u VALUES (new.v); END"""
FILTER = """CREATE TABLE u (v UNIQUE); INSERT INTO u VALUES ('bad');
    CREATE VIEW t AS SELECT v FROM u; CREATE TRIGGER g INSTEAD OF INSERT ON t {} END"""
STORE = "INTO u VALUES (new.v);"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("conflicts"), 1) as cluster:
        yield cluster


def load(node, directory, schema, rows="v\nx\ny\nbad\nz\n", on_bad_row="skip"):
    """Return the result of an import, and the good values that the table has then."""
    target = node.url(directory.name)
    (directory / "t.csv").write_text(rows)
    with dqlite.connect(target) as conn:
        conn.executescript(schema)
        words = [executable(), "import", "t.csv", target, f"--on-bad-row={on_bad_row}", "--json"]
        done = subprocess.run(words, capture_output=True, text=True, check=False, cwd=directory)
        assert conn.fetch("SELECT name FROM sqlite_schema WHERE name GLOB '_dqlite*'") == []
        return done, [v for (v,) in conn.fetch("SELECT v FROM t WHERE v <> 'bad'")]


@pytest.mark.parametrize(
    ("schema", "skipped", "message"),
    [
        (TRIGGER.format("FAIL, 'no'"), 1, "t.csv:4: no"),
        (CLAUSE.format("FAIL"), 1, "t.csv:4: UNIQUE"),
        (TRIGGER.format("IGNORE"), 0, "has ignored 1 row"),
        (CLAUSE.format("IGNORE"), 0, "has ignored 1 row"),
        (VIEW, 1, "t.csv:4: CHECK"),
        (FILTER.format(f"WHEN new.v <> 'bad' BEGIN INSERT {STORE}"), 0, "has ignored 1 row"),
        (FILTER.format(f"BEGIN INSERT OR IGNORE {STORE}"), 0, "has ignored 1 row"),
    ],
    ids=["raise fail", "fail", "raise ignore", "ignore", "view", "view when", "view ignore"],
)
def test_each_row_is_stored_and_counted_once(node, tmp_path, schema, skipped, message):
    done, stored = load(node, tmp_path, schema)
    assert (stored, message in done.stderr) == (["x", "y", "z"], True), done.stderr
    report = json.loads(done.stdout)
    assert (report["rows"], report["skipped"]) == (3, skipped)


@pytest.mark.parametrize(
    "schema", [TRIGGER.format("ROLLBACK, 'no'"), CLAUSE.format("ROLLBACK")], ids=["raise", "clause"]
)
def test_row_that_rolls_back_ends_the_import(node, tmp_path, schema):
    done, stored = load(node, tmp_path, schema)
    assert (done.returncode, stored) == (1, [])
    assert "cannot be skipped" in done.stderr


TREE = "CREATE TABLE t (v PRIMARY KEY CHECK (v <> 'bad'), parent REFERENCES t {})"


@pytest.mark.parametrize(
    ("rows", "kept", "lines"),
    [
        ("x,y bad, y,z z,", "xyz", [3]),
        ("x,y bad, y,x", "xy", [3]),
        ("x,z w,bad bad, y,x z, u,w", "xyz", [3, 4, 7]),
    ],
    ids=["later parent", "cycle", "skipped parent"],
)
def test_row_is_kept_if_a_later_line_has_its_parent(node, tmp_path, rows, kept, lines):
    done, stored = load(node, tmp_path, TREE.format(""), "\n".join(["v,parent", *rows.split()]))
    assert sorted(stored) == list(kept), done.stderr
    assert re.findall(r"left out: t.csv:(\d+)", done.stderr) == [str(line) for line in lines]
    report = json.loads(done.stdout)
    assert (report["rows"], report["skipped"]) == (len(kept), len(lines))


@pytest.mark.parametrize(
    ("key", "rows", "message"),
    [
        ("", "x,y bad, y,", "line 3: CHECK"),
        ("", "x,y w,none y,", "line 3: FOREIGN KEY"),
        ("DEFERRABLE INITIALLY DEFERRED", "x, y,none", "cannot be skipped"),
    ],
    ids=["check", "key", "deferred"],
)
def test_refused_import_names_the_true_cause(node, tmp_path, key, rows, message):
    text = "\n".join(["v,parent", *rows.split()])
    done, stored = load(node, tmp_path, TREE.format(key), text, "skip" if key else "stop")
    assert (done.returncode, stored, message in done.stderr) == (1, [], True), done.stderr
