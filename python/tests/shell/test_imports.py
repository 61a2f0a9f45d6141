"""An import changes no value and loses no row without a message."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

import dqlite
from dqlite import transfer


@pytest.fixture
def sql(url):
    """Runs a statement, and returns its rows."""
    with dqlite.connect(url) as conn:
        yield lambda text: [tuple(row) for row in conn.fetch(text)]


@pytest.fixture
def load(run, url, tmp_path):
    """Imports a file into the table t."""

    def load(name, content, *options):
        (tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
        return run("import", name, url, "--table", "t", *options)

    return load


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "content", "rows", "message"),
    [
        ("a.csv", "ip;n\n192.168.100.200;0,5\n", [("192.168.100.200", 0.5)], ""),
        ("a.csv", "v\n0.30000000000000004\n1e-07\n9\n", [(0.1 + 0.2,), (1e-7,), (9.0,)], ""),
        ("a.csv", "v\n9007199254740993\n0.5\n", [(2**53 + 1,), (0.5,)], ""),
        ("a.csv", 'v,w\n"1,234.5",1\n', [(1234.5, 1)], "thousands separators: line 2"),
        ("a.csv", 'v,w\n"Weird Al" Y,1\n', [('"Weird Al" Y', 1)], ""),
        ("a.csv", "v,w\n1,2\n,\n", [(1, 2)], "1 row without values left out"),
        ("a.csv", "\ufeffv,w\r\n1,2\r\n,\r\n", [(1, 2)], "1 row without values left out"),
        ("a.csv", "v\nyes\n\nno\n", [("yes",), (None,), ("no",)], "imported as NULL"),
        ("a.csv", ",name\n0,Ada\n1,Bob\n", [(0, "Ada"), (1, "Bob")], "line 1 is read as the"),
        ("a.csv", '"","name"\n"x","Ada"\n', [("x", "Ada")], "line 1 is read as the header"),
        ("a.csv", ",,name\nx,0,Ada\n", [("x", 0, "Ada")], "line 1 is read as the header"),
        ("a.csv", ",Staff\n,\nid,name\n1,Ada\n", [(1, "Ada")], "above the header: Staff"),
        ("a.csv", ",,Page\nid,v,w\n1,2,3\n", [(1, 2, 3)], "above the header: Page"),
        ("a.csv", '"Staff",""\n"id","name"\n1,"Ada"\n', [(1, "Ada")], "above the header: Staff"),
        ("a.tsv", "v\tw\n1\tC:\\temp\\new\n", [(1, "C:\\temp\\new")], "backslashes are kept"),
        ("a.jsonl", '{"v": 18446744073709551617}', [("18446744073709551617",)], "line 1"),
        ("a.jsonl", '{"v": [1, 1e400, "a b"]}', [('[1,1e400,"a b"]',)], ""),
        ("a.json", '[{"v": "}"},\n {\n"v": "ü"}]'.encode("utf-16"), [("}",), ("ü",)], ""),
        ("a.sql", "CREATE TABLE t AS SELECT 'ü';".encode("utf-16"), [("ü",)], ""),
    ],
    ids=lambda value: value if isinstance(value, str) and value.startswith("a.") else "",
)
def test_values_arrive_as_they_are_meant(load, sql, name, content, rows, message):  # noqa: PLR0917
    done = load(name, content)
    assert done.returncode == 0, done.stderr
    assert repr(sql("SELECT * FROM t")) == repr(rows)
    assert message in done.stderr


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("a.jsonl", '{"v": 1}\n{"v": 1, "v": 2}', 'line 2: the key "v" appears twice'),
        ("a.json", '[{"v": 1},\n{"v": 2}', "line 2: the array has no end"),
        ("a.csv", 'v,w\n1,"open\n2,"b"\n', "line 2: the quote"),
        ("a.csv", b"v\r\na\r\n\xa35\r\n", "line 3: the text is not UTF-8"),
        ("a.jsonl", b'{"v": 1}\n{"v": "\xa35"}', "line 2: the text is not UTF-8"),
        ("a.sql", b"CREATE TABLE t (v);\n-- \xa35", "such as --encoding windows-1252"),
        ("a.csv", "имя\n".encode("utf-16-le"), "--encoding utf-16le"),
        ("a.csv", "v\n1\n".encode("utf-16-be"), "utf-16be"),
        ("a.csv", "v\n1\n".encode("utf-32"), "UTF-32"),
        ("a.csv", "v\n日本\n".encode("iso-2022-jp"), "--encoding iso-2022-jp"),
    ],
)
def test_files_that_would_lose_values_are_refused(load, sql, name, content, message):
    done = load(name, content)
    assert (done.returncode, sql("SELECT * FROM sqlite_master")) == (2, [])
    assert message in done.stderr


@pytest.mark.parametrize(
    ("written", "named"),
    [("cp1252", "windows-1252"), ("utf-16-be", "utf-16be"), ("utf-8-sig", "windows-1252")],
)
def test_encoding_is_that_of_the_mark_or_else_the_named_one(load, sql, written, named):
    done = load("a.csv", "v,w\nTea,£5\n".encode(written), "--encoding", named)
    assert done.returncode == 0, done.stderr
    assert sql("SELECT v, w FROM t") == [("Tea", "£5")]


def test_quote_that_joins_rows_needs_a_decision(load, sql):
    content = 'id\ttitle\n1\t"Open\n2\tSingle 12"\n'
    assert "line 2: a quote joins lines" in load("a.tsv", content).stderr
    assert load("a.tsv", content, "--quotes", "off").returncode == 0
    assert sql("SELECT * FROM t") == [(1, '"Open'), (2, 'Single 12"')]


def test_change_by_a_declared_type_is_reported(load, sql):
    sql("CREATE TABLE t (zip INTEGER)")
    done = load("a.csv", "zip\n10115\n01067\n")
    assert 'changes 1 value: "01067" in line 3 becomes 1067' in done.stderr


@pytest.mark.parametrize("format", ["csv", "jsonl"])
def test_export_gives_a_new_table_the_same_types(run, url, sql, format):
    sql("CREATE TABLE old AS SELECT 1 AS a, '12' AS b, 2.0 AS c, '' AS d, NULL AS e")
    text = run("export", url, "--table", "old", "--format", format).stdout
    done = run("import", "/dev/stdin", url, "--format", format, "--table", "t", stdin=text)
    assert done.returncode == 0, done.stderr
    assert repr(sql("SELECT * FROM t")) == repr([(1, "12", 2.0, "", None)])


def test_file_stays_locked_while_it_is_copied(url, sql, tmp_path):
    with closing(sqlite3.connect(tmp_path / "old.db", timeout=0, isolation_level=None)) as old:
        old.execute("CREATE TABLE t AS SELECT 1 AS v")
        refusals = []

        def write(now):
            if now.phase == "copying" and not refusals:
                with pytest.raises(sqlite3.OperationalError, match="locked") as caught:
                    old.execute("UPDATE t SET v = 2")
                refusals.append(caught.value)
                sql("COMMIT")

        # The import waits for this transaction.
        sql("BEGIN IMMEDIATE")
        transfer.import_file(tmp_path / "old.db", url, progress=write)
    assert (len(refusals), sql("SELECT * FROM t")) == (1, [(1,)])


def test_import_checks_the_schema_before_it_changes_anything(run, url, sql, tmp_path):
    sql("CREATE TABLE orders (id)")
    with closing(sqlite3.connect(tmp_path / "other.db")) as other:
        other.create_function("own", 1, abs, deterministic=True)
        other.executescript("CREATE TABLE t (v); CREATE INDEX by_own ON t (own(v))")
    # Rows cannot be copied without the function; the pages of a whole database can.
    done = run("import", "other.db", url)
    assert "cannot create by_own: no such function: own" in done.stderr
    assert sql("SELECT name FROM sqlite_master") == [("orders",)]


@pytest.mark.parametrize(
    "command",
    [
        *(".import a.csv", ".rest a.db --force", ".backup a.db --fresh", ".transfer"),
        *(".drop a --force", ".copy a b"),
        *(".weight {0} 1", ".add 9 {0}", ".role {0} voter", ".remove {0}", ".reconfigure a b"),
    ],
)
def test_read_only_stops_commands_that_write(shell, server, command):
    done = shell("--read-only", "-e", command.format(server.address))
    assert done.returncode == 5
    assert "because of --read-only" in done.stderr


@pytest.mark.parametrize("name", ["a.csv", "a.tsv"])
@pytest.mark.parametrize("columns", ["v", "v, w"])
def test_export_comes_back_with_its_empty_rows(sql, url, tmp_path, name, columns):
    sql("CREATE TABLE answers (v, w)")
    sql(
        "INSERT INTO answers VALUES (NULL, NULL), ('yes', 'no'), (NULL, NULL), ('', ''),"
        " (' ', NULL), (NULL, ' '), (NULL, NULL)"
    )
    transfer.export(url, tmp_path / name, query=f"SELECT {columns} FROM answers")
    transfer.import_file(tmp_path / name, url, table="again")
    assert sql("SELECT * FROM again") == sql(f"SELECT {columns} FROM answers")
