"""``dqlite shell`` runs scripts that were written for SQLite's own shell."""

from __future__ import annotations

import subprocess

import pytest

SCRIPT = r"""
# a comment; not SQL
.bail on
.timeout 2000
.stats off
.explain auto
PRAGMA busy_timeout = 3000;
CREATE TABLE people (id INTEGER PRIMARY KEY, name TEXT);
.import --csv --skip 1 ../titled.txt people
.separator ;
.import ../bare.txt people
.print "one; two" three "\tfour"
.h on
.nullv ?
SELECT *, NULL AS gap FROM people;
.mode tabs
.parameter init
.parameter set :id 2
.output /dev/null
SELECT 'unseen';
.output
.eqp on
SELECT name FROM people WHERE id = :id;
.eqp off
.parameter clear
.mode csv
.separator "|" "\n"
SELECT 'a|b' AS text, -1 AS number;
.schema --nosys people
.dump --data-only people
.exit 0
SELECT 'not run';
"""


@pytest.mark.needs("sqlite3")
def test_script_prints_what_sqlite3_prints(shell, tmp_path):
    (tmp_path / "titled.txt").write_text("Number,Person\n1,Ada\n")
    (tmp_path / "bare.txt").write_text("2;Grace\n3;Edsger\n")
    (tmp_path / "inner").mkdir()
    script = f".cd inner\n{SCRIPT}"
    theirs = subprocess.run(
        ["sqlite3"], input=script, capture_output=True, check=True, text=True, cwd=tmp_path
    )
    ours = shell("--mode", "list", "--headers", "off", stdin=script)
    assert (ours.returncode, ours.stdout) == (0, theirs.stdout), ours.stderr


def test_backslash_is_resolved_outside_quotes(shell):
    """As in sqlite3 3.40. Version 3.46 keeps the backslash, so the script above quotes it."""
    done = shell(stdin=".print three\\tfour\n")
    assert (done.returncode, done.stdout) == (0, "three\tfour\n"), done.stderr


def test_nodes_accept_everyday_pragmas(shell):
    done = shell(stdin="PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL; PRAGMA wal_checkpoint;")
    assert (done.returncode, done.stdout) == (0, "wal\n0\t-1\t-1\n"), done.stderr


def test_dump_takes_several_tables_and_ends_once(shell, tmp_path):
    tables = "CREATE TABLE a (x); CREATE TABLE b (x); CREATE TABLE c (x);"
    done = shell(stdin=f"{tables}\n.once dump.sql\n.dump a b\nSELECT 1;")
    assert (done.returncode, done.stdout) == (0, "1\n"), done.stderr
    dump = (tmp_path / "dump.sql").read_text()
    assert [f"TABLE {name}" in dump for name in "abc"] == [True, True, False]


def test_csv_keeps_formulas_as_text_unless_asked(shell):
    query = """SELECT '=1+1' AS "@a", -1 AS b;"""
    done = shell(stdin=f".mode csv\n{query}\n.mode csv --keep-formulas\n{query}")
    assert done.stdout.splitlines() == ['"\'@a",b', '"\'=1+1",-1', "@a,b", "=1+1,-1"]


def test_header_with_a_wrong_name_is_not_imported_as_a_row(shell, tmp_path):
    (tmp_path / "t.csv").write_text("a,wrong\nx,y\n")
    done = shell("--keep-going", stdin="CREATE TABLE t (a, b);\n.import t.csv t\nSELECT * FROM t;")
    assert (done.returncode != 0, done.stdout) == (True, "")


@pytest.mark.parametrize(
    ("command", "status", "text"),
    [
        ("\\du", 64, "unknown command \\du"),
        (".shell ls", 64, "runs no programs"),
        (".once |cat", 64, "runs no programs"),
        (".exit 3", 1, ""),
    ],
)
def test_exit_status_and_reason(shell, command, status, text):
    done = shell("-e", command)
    assert (done.returncode, done.stdout) == (status, "")
    assert text in done.stderr
