"""What continuous backup costs writers, and how late a commit reaches a folder.

One cluster of three nodes is measured in turns, with and without `dqlite archive`.

    cargo build --locked --release -p dqlite-cli
    python bench/archive.py [--executable FILE] [--turns 7] [--seconds 3] [--writers 8]
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import dqlite
from dqlite.testing import Cluster

ROOT = Path(__file__).parents[1]
DELAY_SAMPLES = 20
DELAY_TIMEOUT_S = 30


def writes_per_second(url: str, writers: int, seconds: float) -> float:
    """Insert single rows from several connections."""
    end = time.monotonic() + seconds

    def write(_: int) -> int:
        count = 0
        with dqlite.connect(url) as conn:
            while time.monotonic() < end:
                conn.execute("INSERT INTO t (v) VALUES (randomblob(100))")
                count += 1
        return count

    with ThreadPoolExecutor(writers) as threads:
        return sum(threads.map(write, range(writers))) / seconds


@contextmanager
def archiver(executable: Path, url: str, place: Path | str) -> Iterator[None]:
    """Run an archiver from its first upload on."""
    command = [executable, "archive", url, "-o", place]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            if not any("up to date" in line for line in process.stderr or ()):
                sys.exit("the archiver has failed")
            yield
        finally:
            process.terminate()
            process.communicate()


def delay(conn: dqlite.Connection, place: Path) -> float:
    """Return the seconds from a commit until a file of the archive has its value."""
    marker = os.urandom(32)  # compression leaves its middle as it is
    seen = set(place.glob("recent/[0-9]*"))
    conn.execute("INSERT INTO t (v) VALUES (?)", marker)
    begun = time.monotonic()
    while time.monotonic() < begun + DELAY_TIMEOUT_S:
        new = set(place.glob("recent/[0-9]*")) - seen
        if any(marker[8:-8] in file.read_bytes() for file in new):
            return time.monotonic() - begun
        time.sleep(0.005)
    sys.exit("a commit has not reached the archive")


def main() -> None:
    """Print both results."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--executable", type=Path, default=ROOT / "target/release/dqlite")
    parser.add_argument("--turns", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--writers", type=int, default=8)
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as folder,
        Cluster(folder, executable=options.executable) as cluster,
        dqlite.connect(cluster.url("app")) as conn,
    ):
        url, place, ratios = cluster.url("app"), Path(folder, "archive"), []
        conn.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
        for _ in range(options.turns):
            alone = writes_per_second(url, options.writers, options.seconds)
            with archiver(options.executable, url, place):
                archived = writes_per_second(url, options.writers, options.seconds)
            ratios.append(archived / alone)
            print(f"{alone:8.0f} writes/s alone, {archived:8.0f} with an archiver")
        print(f"writers lose {100 * (1 - statistics.median(ratios)):.1f} % (median)")
        # A commit right after an upload waits longest.
        with archiver(options.executable, url, place):
            delays = [delay(conn, place) for _ in range(DELAY_SAMPLES)]
        print(f"delay: median {statistics.median(delays):.2f} s, max {max(delays):.2f} s")


if __name__ == "__main__":
    main()
