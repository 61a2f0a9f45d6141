"""Each input has a limit, and the work grows no faster than the input.

The tests of cost use sizes at which quadratic work would outlast the timeout of `run`.
"""

from __future__ import annotations

import json
import os

import pytest

import dqlite

MIB = 1 << 20
NO_SERVER = "127.0.0.1:1"


def write_huge(path):
    """Create a file of 600 MB that takes no space."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch(mode=0o600)
    os.truncate(path, 600_000_000)


@pytest.fixture
def load(run, url, tmp_path):
    def load(name, content):
        (tmp_path / name).write_text(content)
        done = run("import", name, url, *([] if name.endswith(".sql") else ["--table", "t"]))
        (tmp_path / name).unlink()
        return done

    return load


@pytest.mark.parametrize(
    ("file", "command", "limit"),
    [
        ("huge", "serve huge", 1),
        ("huge", f"shell dqlite://{NO_SERVER}/a?secret_file=huge", 1),
        ("huge", "tls show huge", 16),
        ("huge", "wire decode huge", 256),
        ("set/manifest.json", f"restore --all set {NO_SERVER}", 128),
    ],
)
def test_huge_file_is_refused_with_its_name_and_limit(run, tmp_path, file, command, limit):
    write_huge(tmp_path / file)
    done = run(*command.split())
    assert done.returncode != 0
    assert f"{file}: larger than the limit of {limit} MiB" in done.stderr


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("a.json", lambda: json.dumps(dict.fromkeys(range(2001))), "limit of 2000 keys"),
        (
            "a.jsonl",
            lambda: "\n".join(json.dumps({key: 1}) for key in range(3000)),
            "line 2001: the file has more than the limit of 2000 different keys",
        ),
        ("a.json", lambda: json.dumps({"k" * (4 * MIB + 1): 1}), "limit of 4 MiB"),
        ("a.csv", lambda: "a," * 50_000 + "a\n", "50001 columns, more than the limit of 2000"),
        ("a.csv", lambda: ("a," * 1999 + "a\n") * 2, "2001 columns with its row id"),
        ("a.csv", lambda: "a" * MIB, "first row does not end within the limit of 256 KiB"),
        ("a.csv", lambda: "a,b\n" + "," * MIB, "line 2: the row has more than the limit"),
        ("a.sql", lambda: "\nSELECT '" + ";\n" * MIB, "a.sql:2: the quote that begins here"),
        ("a.sql", lambda: "\n/*" + ";\n" * MIB, "a.sql:2: the comment that begins here"),
        (
            "a.sql",
            lambda: "CREATE TRIGGER g AFTER INSERT ON t BEGIN\n" + "SELECT 1;\n" * 100_000,
            "a.sql:1: ",
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_import_refuses_a_file_beyond_a_limit(load, name, content, message):
    done = load(name, content())
    assert done.returncode == 2, done.stderr[:500]
    assert message in done.stderr[:500]


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "start", "limit"),
    [("a.json", '{"a": "', 256), ("a.tsv", "a\tb\n1\t", 64)],
)
def test_import_refuses_a_huge_row(load, name, start, limit):
    done = load(name, start + "x" * ((limit + 1) * MIB))
    assert done.returncode == 2
    assert f"the limit of {limit} MiB" in done.stderr[:500]


def test_dump_names_the_line_of_the_statement_that_fails(load):
    done = load("a.sql", "CREATE TABLE t (a); -- one\n\n-- three\nINSERT INTO u VALUES (1);\n")
    assert "a.sql:4: no such table: u" in done.stderr


def test_wide_table_makes_the_round_trip_with_equal_names(load, run, url):
    done = load("a.csv", ",".join("a" * 1999) + "\n" + ",".join(map(str, range(1999))) + "\n")
    assert done.returncode == 0, done.stderr
    exported = run("export", url, "--table", "t", "--format", "jsonl").stdout
    assert json.loads(exported) == {"a": 0} | {f"a_{n + 1}": n for n in range(1, 1999)}


@pytest.mark.parametrize("width", [3, 100])
def test_json_output_numbers_equal_names(shell, width):
    done = shell(stdin=".mode json\nSELECT " + ",".join(f"{n} AS a" for n in range(width)))
    assert json.loads(done.stdout) == [{"a": 0} | {f"a:{n + 1}": n for n in range(1, width)}]


def test_single_column_keeps_only_the_empty_rows_before_a_value(load, url):
    done = load("a.csv", '"v"\nx\n\n \ny\n\n\n\n')
    assert "2 rows without values imported as NULL" in done.stderr
    assert "3 rows without values left out" in done.stderr
    with dqlite.connect(url) as conn:
        assert conn.fetchval("SELECT count(*) FROM t") == 4
