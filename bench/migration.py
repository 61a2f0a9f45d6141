"""Changes of a whole table on three nodes with 512 MiB each, beside plain SQLite. Needs root."""

from __future__ import annotations

import argparse
import os
import random
import sqlite3
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from clusters import directory
from measure import ROOT, markdown
from parts.scale import BATCH_MEBIBYTES, INSERT, ROWS_PER_MEBIBYTE, TABLE, LimitedNodes, fill, timed

import dqlite

CHANGES = {
    "index": ["CREATE INDEX by_name ON point (name)"],
    "rebuild": [
        "DROP INDEX IF EXISTS by_name",
        "CREATE TABLE new (id INTEGER PRIMARY KEY, name TEXT, count INTEGER, added INTEGER)",
        "INSERT INTO new SELECT id, name, count, 0 FROM point",
        "DROP TABLE point",
        "ALTER TABLE new RENAME TO point",
    ],
    "update": ["UPDATE point SET count = count + 1"],
    "delete": ["DELETE FROM point WHERE id % 2"],
    "full-text": [
        "CREATE VIRTUAL TABLE words USING fts5 (name, content = point, content_rowid = id)",
        "INSERT INTO words (words) VALUES ('rebuild')",
    ],
    "vacuum": ["VACUUM"],
}
SUMMARY = "SELECT count(*), sum(id), sum(count), sum(length(name)) FROM point"
NODES = 3


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("changes", nargs="*", help=f"by default {', '.join(CHANGES)}")
    parser.add_argument("--mebibytes", type=int, default=1024)
    parser.add_argument("--executable", type=Path, default=ROOT / "python/dqlite/_bin/dqlite")
    parser.add_argument("--feed", action="store_true", help="track the changes of the table")
    parser.add_argument("--auto-vacuum", action="store_true")
    parser.add_argument("--member-down", action="store_true")
    parser.add_argument("--alone", action="store_true", help="leave out SQLite and the disks")
    given = parser.parse_args()

    with ExitStack() as stack:
        cluster = LimitedNodes(stack, given.executable)
        ours = stack.enter_context(cluster.connect())
        plain = None if given.alone else plain_table(stack, given.mebibytes)
        if given.auto_vacuum:
            ours.execute("PRAGMA auto_vacuum = FULL")
        if given.member_down:
            cluster.follower().stop()
        fill(ours, given.mebibytes)

        rows = []
        for name in given.changes or CHANGES:
            if given.feed:
                ours.track_changes("point")
            row = [name, *change(cluster, ours, CHANGES[name])]
            if plain is not None:
                row += compare(plain, ours, CHANGES[name], given.mebibytes)
            rows.append(row)
            print(*row, sep="\t", flush=True)

        head = [f"{given.mebibytes:,} MiB", "dqlite", "of that, `COMMIT`", "longest small write"]
        head += [] if plain is None else ["SQLite", "the table to three files"]
        print(markdown(head, rows))
        print(f"peak memory of a node: {max(map(peak_mebibytes, cluster.nodes))} MiB")


def plain_table(stack: ExitStack, mebibytes: int) -> sqlite3.Connection:
    path = directory(stack) / "plain.db"
    plain = stack.enter_context(closing(sqlite3.connect(path, isolation_level=None)))
    plain.execute(TABLE)
    plain.execute(INSERT, (mebibytes * ROWS_PER_MEBIBYTE,))
    return plain


def change(cluster: LimitedNodes, ours: dqlite.Connection, statements: list[str]) -> list[str]:
    """Runs one transaction. VACUUM commits by itself."""
    begun = time.perf_counter()
    with small_writes(cluster) as waits:
        if statements == CHANGES["vacuum"]:
            ours.execute("VACUUM")
            commit = "-"
        else:
            for sql in ["BEGIN", *statements]:
                ours.execute(sql)
            commit = f"{timed(ours.execute, 'COMMIT'):.1f} s"
    return [f"{time.perf_counter() - begun:.1f} s", commit, f"{max(waits) * 1000:.0f} ms"]


def compare(
    plain: sqlite3.Connection, ours: dqlite.Connection, statements: list[str], mebibytes: int
) -> list[str]:
    """Makes the same change in SQLite, and checks that both tables agree."""
    script = ";".join(statements)
    if statements != CHANGES["vacuum"]:
        script = f"BEGIN; {script}; COMMIT"
    took = timed(plain.executescript, script)

    if tuple(ours.execute(SUMMARY).fetchone() or ()) != plain.execute(SUMMARY).fetchone():
        message = f"the tables differ after {script}"
        raise SystemExit(message)
    return [f"{took:.1f} s", f"{write_copies(mebibytes):.1f} s"]


@contextmanager
def small_writes(cluster: LimitedNodes) -> Iterator[list[float]]:
    """Collects the times of single inserts into another database."""
    waits: list[float] = []
    has_ended = threading.Event()

    def write() -> None:
        with dqlite.connect(cluster.url(), database="other") as other:
            other.execute("CREATE TABLE IF NOT EXISTS ping (n)")
            while not waits or not has_ended.wait(0.01):
                waits.append(timed(other.execute, "INSERT INTO ping VALUES (1)"))

    with ThreadPoolExecutor(1) as threads:
        writer = threads.submit(write)
        try:
            yield waits
        finally:
            has_ended.set()
        writer.result()


def write_copies(mebibytes: int) -> float:
    """The seconds that it takes to write and sync this much data once for each node."""
    batch = random.randbytes(BATCH_MEBIBYTES << 20)

    def write(path: Path) -> None:
        with path.open("wb") as file:
            for _ in range(mebibytes // BATCH_MEBIBYTES):
                file.write(batch)
            file.flush()
            os.fdatasync(file.fileno())

    with ExitStack() as stack, ThreadPoolExecutor(NODES) as threads:
        paths = [directory(stack) / "copy" for _ in range(NODES)]
        return timed(lambda: list(threads.map(write, paths)))


def peak_mebibytes(node: dqlite.Node) -> int:
    if node.pid is None:
        return 0
    status = Path(f"/proc/{node.pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) >> 10


if __name__ == "__main__":
    main()
