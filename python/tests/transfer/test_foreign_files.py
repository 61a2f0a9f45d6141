"""Files of other programs: an import changes only the apostrophe in front of a formula."""

from __future__ import annotations

import itertools
import subprocess
from pathlib import Path

import pytest

import dqlite
from dqlite._node.diagnostics import executable

_numbers = itertools.count()


@pytest.fixture
def url(server):
    return f"{server.address}/foreign{next(_numbers)}"


def run_import(url: str, file: Path, content: bytes, *options: str) -> str:
    """Import the content into the table t, and return the result line."""
    file.write_bytes(content)
    command = [executable(), "import", str(file), url, "--table", "t", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def values(url: str) -> list[tuple[type, object]]:
    with dqlite.connect(url) as conn:
        return [(type(row[0]), row[0]) for row in conn.fetch("SELECT v FROM t")]


FILES = {
    "thousands": (b'day,v\r\n2026-01-01,"1,234.50"\r\n2026-01-02,999.00\r\n', [1234.5, 999.0]),
    "decimal comma": (b'day,v\r\n2026-01-01,"12,5"\r\n2026-01-02,4', [12.5, 4.0]),
    "quoted rows": (b'id,name,v\r\n"1","Ann Lee","2.5"\r\n"2","Bo Ek","3.5"\r\n', [2.5, 3.5]),
    "lines with semicolons": (b"id,v\r\n" + b'1,"a;b\nc;d\ne;f"\r\n' * 3, ["a;b\nc;d\ne;f"] * 3),
    "stray quotes": (
        b'a, b;v\n1;Stand,"Pro\n2;x\n3;Screen 24"\n',
        ['Stand,"Pro', "x", 'Screen 24"'],
    ),
    "PowerShell": (
        b'\xef\xbb\xbf"id","v"\r\n"1","args:\r\n\'-v\' verbose;\'=\' sign"\r\n',
        ["args:\r\n'-v' verbose;'=' sign"],
    ),
    "apostrophes": (b"id,v\n1,'\"-x\n2,' - '\n3,'a'\n", ["'\"-x", "' - '", "'a'"]),
    "marked numbers": (b"v\n'+4930\n'-5\n7\n", ["+4930", "-5", "7"]),
}


@pytest.mark.parametrize(("content", "expected"), FILES.values(), ids=FILES)
def test_file_keeps_its_values(url, tmp_path, content, expected):
    run_import(url, tmp_path / "t.csv", content)
    assert values(url) == [(type(value), value) for value in expected]


def test_untyped_column_gets_the_numbers_of_a_spreadsheet(url, tmp_path):
    with dqlite.connect(url) as conn:
        conn.execute("CREATE TABLE t (day, v)")
    run_import(url, tmp_path / "t.csv", FILES["thousands"][0])
    assert values(url) == [(float, 1234.5), (float, 999.0)]


def test_result_line_counts_the_removed_apostrophes(url, tmp_path):
    file, content = tmp_path / "t.csv", b"'@n,v\n1,'=1\n2,''-b\n3,'c\n"
    result = run_import(url, file, content)
    assert "Removed 3 apostrophes" in result
    assert "--keep-formulas" in result
    assert "apostrophe" not in run_import(f"{url}kept", file, content, "--keep-formulas")


def test_rejected_rows_keep_their_apostrophes(url, tmp_path):
    with dqlite.connect(url) as conn:
        conn.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v TEXT)")
    rejects = tmp_path / "rejects.csv"
    options = ["--on-bad-row", "skip", "--rejects", str(rejects)]
    run_import(url, tmp_path / "t.csv", b"id,v\n1,a\n1,'=1\n2,b\n3,'=2,c\n", *options)

    text = rejects.read_text()
    assert ",1,'=1\n" in text
    assert ",3,'=2,c\n" in text
