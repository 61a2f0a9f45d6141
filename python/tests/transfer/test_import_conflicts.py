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
FRONT = "CREATE TABLE u (v {}); CREATE VIEW t AS SELECT v FROM u; CREATE TRIGGER g INSTEAD OF {}"
STORE = "INSERT ON t BEGIN INSERT INTO u VALUES (new.v); {} END"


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
    ],
    ids=["raise fail", "fail", "raise ignore", "ignore", "view"],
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


def test_view_counts_the_rows_that_were_passed_to_its_triggers(node, tmp_path):
    done, stored = load(node, tmp_path, FRONT.format("", STORE.format("SELECT RAISE(IGNORE);")))
    assert (stored, json.loads(done.stdout)["rows"]) == (["x", "y", "z"], 4)
    assert "passed to the triggers of the view t" in done.stderr


def test_view_without_an_insert_trigger_is_refused(node, tmp_path):
    (tmp_path / "t.csv").write_text("v\nx\n")
    target = node.url(tmp_path.name)
    with dqlite.connect(target) as conn:
        conn.executescript(FRONT.format("", "UPDATE ON t BEGIN SELECT 1; END"))
    words = [executable(), "import", tmp_path / "t.csv", target]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert (done.returncode, "it is a view" in done.stderr) == (1, True), done.stderr


@pytest.mark.parametrize(("declared", "value"), [("INTEGER", 2024), ("BLOB", b"\x20\x24")])
def test_view_takes_the_type_of_the_column_behind_it(node, tmp_path, declared, value):
    done, stored = load(node, tmp_path, FRONT.format(declared, STORE.format("")), "v\n2024\n")
    assert stored == [value], done.stderr


TREE = "CREATE TABLE t (v PRIMARY KEY CHECK (v <> 'bad'), parent REFERENCES t {})"


def test_row_whose_parent_comes_later_never_replaces_a_later_line(node, tmp_path):
    schema = """CREATE TABLE t (
        id PRIMARY KEY ON CONFLICT REPLACE, parent REFERENCES t, v CHECK (v <> 'bad'))"""
    done, stored = load(node, tmp_path, schema, "id,parent,v\n1,3,old\n2,,bad\n1,,new\n3,,top\n")
    assert sorted(stored) == ["new", "top"], done.stderr
    assert re.findall(r"left out: t.csv:(\d+)", done.stderr) == ["2", "3"]
    assert "a parent row in a later line does not count" in done.stderr
    report = json.loads(done.stdout)
    assert (report["rows"], report["skipped"]) == (2, 2)


def test_row_may_refer_to_a_later_line_in_a_file_without_bad_rows(node, tmp_path):
    done, stored = load(node, tmp_path, TREE.format(""), "v,parent\nx,y\ny,x\n")
    assert sorted(stored) == ["x", "y"], done.stderr


@pytest.mark.parametrize(
    ("key", "rows", "message"),
    [
        ("", "y, bad, x,y", "line 3: CHECK"),
        ("", "y, w,none x,y", "line 3: FOREIGN KEY"),
        ("DEFERRABLE INITIALLY DEFERRED", "x, y,none", "cannot be skipped"),
    ],
    ids=["check", "key", "deferred"],
)
def test_refused_import_names_the_true_cause(node, tmp_path, key, rows, message):
    text = "\n".join(["v,parent", *rows.split()])
    done, stored = load(node, tmp_path, TREE.format(key), text, "skip" if key else "stop")
    assert (done.returncode, stored, message in done.stderr) == (1, [], True), done.stderr
