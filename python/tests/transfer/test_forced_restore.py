"""`restore --force` loses no write: each one is in the saved file, or in the new database."""

from __future__ import annotations

import itertools
import resource
import sqlite3
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import dqlite
from dqlite._node.diagnostics import executable

TABLE = "CREATE TABLE t (v);"
BALLAST = "CREATE TABLE ballast AS SELECT zeroblob({}) AS v"


@pytest.fixture(params=["new.db", "new.sql"], ids=["pages", "rows"])
def source(request, tmp_path):
    """A file with the empty table t."""
    (tmp_path / "new.sql").write_text(TABLE)
    with closing(sqlite3.connect(tmp_path / "new.db")) as new:
        new.execute(TABLE)
    return tmp_path / request.param


def restore(source, url, **options):
    command = [executable(), "restore", source, url, "--force", "--no-compare"]
    return subprocess.run(
        command, capture_output=True, text=True, check=False, cwd=source.parent, **options
    )


def saved_values(directory):
    (file,) = directory.glob("*-before-restore-*.db")
    with closing(sqlite3.connect(file)) as saved:
        return [value for (value,) in saved.execute("SELECT v FROM t")]


def test_each_acknowledged_write_is_in_one_place(trio, database, source, until):
    url = f"{','.join(node.address for node in trio.nodes)}/{database}"
    acknowledged, numbers, stop = [], itertools.count(), threading.Event()

    def write():
        with dqlite.connect(url, busy_timeout=60, timeout=90) as conn:
            while not stop.is_set():
                number = next(numbers)
                try:
                    conn.execute("INSERT INTO t VALUES (?)", number)
                    acknowledged.append(number)
                except dqlite.Error as error:
                    # A copy of rows creates the table in a later transaction.
                    if "no such table" not in str(error):
                        raise

    with dqlite.connect(url) as conn, ThreadPoolExecutor() as pool:
        conn.execute(TABLE)
        conn.execute(BALLAST.format(2_000_000))
        writers = [pool.submit(write) for _ in range(4)]
        try:
            until(lambda: acknowledged)
            done = restore(source, url)
        finally:
            stop.set()
        for writer in writers:
            writer.result()
        present = [value for (value,) in conn.fetch("SELECT v FROM t")]

    assert done.returncode == 0, done.stderr
    assert sorted(saved_values(source.parent) + present) == sorted(acknowledged)


def test_database_stays_if_it_cannot_be_saved(url, conn, source):
    def limit_files():
        resource.setrlimit(resource.RLIMIT_FSIZE, (500_000, 500_000))

    conn.execute("CREATE TABLE t AS SELECT 'old' AS v")
    conn.execute(BALLAST.format(1_000_000))
    done = restore(source, url, preexec_fn=limit_files)
    assert (done.returncode, "so it is not replaced" in done.stderr) == (1, True), done.stderr
    assert not list(source.parent.glob("*-before-restore-*"))

    # The lock is free again.
    conn.execute("INSERT INTO t VALUES ('later')")
    assert restore(source, url).returncode == 0
    assert saved_values(source.parent) == ["old", "later"]


def test_empty_database_leaves_no_file(url, conn, source):
    assert restore(source, url).returncode == 0
    assert conn.fetchval("SELECT count(*) FROM t") == 0
    assert not list(source.parent.glob("*-before-restore-*"))
