"""Imports into tables with conflict clauses and triggers."""

from __future__ import annotations

import json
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


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("conflicts"), 1) as cluster:
        yield cluster


def load(node, directory, schema):
    """Return the result of an import that skips, and the good values that the table has then."""
    target = node.url(directory.name)
    (directory / "t.csv").write_text("v\nx\ny\nbad\nz\n")
    with dqlite.connect(target) as conn:
        conn.executescript(schema)
        words = [executable(), "import", "t.csv", target, "--on-bad-row=skip", "--json"]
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
