"""Large text files are uploaded as pages and stay out of memory; long checks show progress."""

from __future__ import annotations

import hashlib
import json
import sqlite3
import subprocess
from contextlib import closing

import pytest

import dqlite
from dqlite import transfer
from dqlite._node.diagnostics import executable

ROWS = [(number, f"Grüße, {number:01000}", number / 8) for number in range(5000)]
"""They exceed one transaction of an import."""


@pytest.fixture
def csv(tmp_path):
    lines = (f'{number},"{text}",{value}\n' for number, text, value in ROWS)
    (tmp_path / "t.csv").write_text("id,text,value\n" + "".join(lines), encoding="utf-8")
    return tmp_path / "t.csv"


def load(file, url, *options):
    command = [executable(), "import", file, url, "--json", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=file.parent)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.long
def test_table_reaches_an_empty_database_as_pages(url, conn, csv):
    report = load(csv, url)
    assert [report[key] for key in ("method", "tables", "compared")] == ["pages", 1, True]
    assert (report["rows"], conn.fetch("SELECT * FROM t")) == (len(ROWS), ROWS)
    assert conn.fetch("SELECT name FROM sqlite_schema") == [("t",)]

    assert load(csv, url)["method"] == "rows"
    assert conn.fetchval("SELECT count(*) FROM t") == 2 * len(ROWS)


@pytest.mark.parametrize("pragma", ["user_version", "application_id", "auto_vacuum"])
def test_settings_of_an_empty_database_survive_an_import(url, conn, csv, pragma):
    conn.execute(f"PRAGMA {pragma} = 1")
    assert load(csv, url)["rows"] == len(ROWS)
    assert conn.fetchval(f"PRAGMA {pragma}") == 1


@pytest.mark.long
def test_rows_that_are_left_out_are_counted_and_not_uploaded(url, conn, csv):
    with csv.open("a") as file:
        file.write("short\n")
    assert load(csv, url, "--on-bad-row", "skip")["skipped"] == 1
    conn.execute("DROP TABLE t")

    assert load(csv, url, "--on-bad-row", "skip", "--rejects", "bad.csv")["skipped"] == 1
    assert "short" in csv.with_name("bad.csv").read_text()
    assert conn.fetch("SELECT name FROM sqlite_schema") == [("t",)]


@pytest.mark.long
def test_file_whose_lines_end_with_cr_is_not_kept_in_memory(url, tmp_path, peak_kib_of):
    (tmp_path / "t.tsv").write_bytes(b"id\ttext\r" + (b"1\t" + b"x" * 100_000 + b"\r") * 500)
    command = [executable(), "import", tmp_path / "t.tsv", url, "--progress", "json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stderr is not None
        while json.loads(process.stderr.readline())["phase"] != "copying":
            pass
        peak_kib = peak_kib_of(process.pid)
        process.communicate(timeout=60)

    assert process.returncode == 0
    assert peak_kib < 19 << 10


@pytest.mark.parametrize("compress", [False, True])
def test_checks_report_the_bytes_that_they_have_read(url, tmp_path, compress):
    with closing(sqlite3.connect(tmp_path / "old.db")) as old, old:
        old.execute("CREATE TABLE t (id, text, value)")
        old.executemany("INSERT INTO t VALUES (?, ?, ?)", ROWS)
    size = (tmp_path / "old.db").stat().st_size

    restoring: list[transfer.Progress] = []
    saving: list[transfer.Progress] = []
    transfer.restore(tmp_path / "old.db", url, progress=restoring.append)
    saved = transfer.backup(url, tmp_path / "new", compress=compress, progress=saving.append)

    for seen in restoring, saving:
        assert max(it.done for it in seen if it.phase == "checking") > size * 0.9
    assert saving[-1].done == saving[-1].total == size
    assert saved.sha256 == hashlib.sha256((tmp_path / "new").read_bytes()).hexdigest()


@pytest.mark.long
def test_pages_that_lack_the_memory_for_one_entry_go_through_a_draft(tmp_path, addresses, csv):
    (address,) = addresses(1)

    # Under a smaller limit, the node's own memory leaves hardly any room for the draft either.
    head, *lines = csv.read_bytes().splitlines(keepends=True)
    csv.write_bytes(b"".join([head, *lines * 6]))
    with dqlite.Node(address, tmp_path / "node", memory_limit_bytes=64 << 20) as node:
        assert load(csv, f"dqlite://{address}/app")["method"] == "pages"
        with node.connect("app") as conn:
            assert conn.fetchval("SELECT count(*) FROM t") == 6 * len(ROWS)
