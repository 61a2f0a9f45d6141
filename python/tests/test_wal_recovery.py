"""Readers wait while another one rebuilds the WAL index."""

from __future__ import annotations

import contextlib
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import dqlite

READERS = 4
ROUNDS = 100


def wal_indexes(pid):
    """Return the files in memory in which the engine keeps the WAL index of each database."""
    found = []
    for file in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            if os.readlink(file).startswith("/memfd:dqlite-shm") and file.stat().st_size:
                found.append(file)
    return found


def invalidate(index):
    """Make the two copies of the header differ, as a reader finds them while they are written."""
    with index.open("r+b", buffering=0) as file:
        file.write(b"\x01")


def test_concurrent_readers_are_never_told_that_the_database_is_locked(tmp_path, addresses):
    with dqlite.Node(addresses(1)[0], tmp_path, local_reads=False) as node:
        with node.connect("app") as conn:
            conn.execute("create table t as select zeroblob(3500000) as x")  # no checkpoint yet
        indexes = wal_indexes(node.pid)
        assert indexes
        start = threading.Barrier(READERS, lambda: [*map(invalidate, indexes)], timeout=60)

        def read(_):
            answers = []
            with node.connect("app", busy_timeout=0) as conn:
                conn.fetch("select * from sqlite_schema")
                for _ in range(ROUNDS):
                    start.wait()
                    try:
                        answers.append(conn.fetchval("select count(rowid) from t"))
                    except dqlite.BusyError as error:
                        answers.append(error.sqlite_errorname)
            return set(answers)

        with ThreadPoolExecutor(READERS) as threads:
            assert list(threads.map(read, range(READERS))) == [{1}] * READERS
