"""Time and peak memory of imports, backups and exports, beside the shell ``sqlite3``.

Prints a table. Needs an optimized executable, and for each MiB of the data
about 7 MiB of free disk space and 8 MiB of memory, because all nodes run on this machine.

    cargo build --locked --release -p dqlite-cli
    python bench/transfer.py [MEBIBYTES] [--executable FILE] [--directory DIR] [--nodes 3]
                             [--minutes 7.5] [--only TEXT]
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from dqlite.testing import Cluster
from dqlite.testing._cluster import free_addresses

ROOT = Path(__file__).parents[1]
TEXT_BYTES = 320
ROWS_PER_MEBIBYTE = 2650
TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, value REAL, content TEXT)"
INDEX = "CREATE INDEX t_name ON t (name)"
PYTHON = "import dqlite, sys; dqlite.connect(sys.argv[1]).backup(sys.argv[2])"
SAMPLE_PAUSE_S = 0.01


def create(path: Path, mebibytes: int) -> None:
    """Create a database whose content can be compressed by half, as text can."""
    chance = random.Random(1)
    words = [chance.randbytes(chance.randint(2, 5)).hex() for _ in range(3000)]
    text = " ".join(chance.choices(words, k=400_000))
    starts = range(len(text) - TEXT_BYTES)
    with closing(sqlite3.connect(path)) as database:
        database.execute("PRAGMA synchronous = OFF")
        database.execute(TABLE)
        rows = (
            (number, f"name {number}", number / 7, text[start : start + TEXT_BYTES])
            for number in range(mebibytes * ROWS_PER_MEBIBYTE)
            for start in [chance.choice(starts)]
        )
        database.executemany("INSERT INTO t VALUES (?, ?, ?, ?)", rows)
        database.execute(INDEX)
        database.commit()


def peak(process: subprocess.Popen[bytes]) -> int:
    """Return the highest memory of a process so far, in KiB.

    ``ru_maxrss`` would include the memory of this process at the fork.
    """
    try:
        status = Path(f"/proc/{process.pid}/status").read_text()
    except OSError:
        return 0
    lines = [line.split() for line in status.splitlines() if line.startswith("VmHWM:")]
    return int(lines[0][1]) if lines else 0


class OutOfTimeError(Exception):
    """The time for all measurements is over."""


class Bench:
    """Runs commands one after the other, until the time is over."""

    def __init__(self, seconds: float, only: str) -> None:
        """Begin."""
        self.deadline = time.monotonic() + seconds
        self.only = only
        self.failed = False

    def measure(self, name: str, *command: object) -> None:
        """Run a command, and print its row of the table."""
        if self.only not in name:
            return
        begun, most = time.monotonic(), 0
        with tempfile.TemporaryFile() as errors:
            process = subprocess.Popen(
                [str(part) for part in command],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=errors,
            )
            while process.poll() is None:
                most = max(most, peak(process))
                if time.monotonic() > self.deadline:
                    process.terminate()
                    process.wait()
                    raise OutOfTimeError(name)
                time.sleep(SAMPLE_PAUSE_S)
            seconds = time.monotonic() - begun
            errors.seek(0)
            reason = " ".join(errors.read().decode(errors="replace").split())
        result = f"{seconds:.1f} | {most / 1024:.0f} MiB"
        if process.returncode:
            self.failed = True
            result = f"- | {reason}"
        print(f"| {name} | {result} |", flush=True)


@contextmanager
def cluster(folder: Path, nodes: int) -> Iterator[str]:
    """Start a new cluster, and return the URL of its database. Its files are removed."""
    data = folder / "nodes"
    try:
        with Cluster(data, nodes) as started:
            yield started.url("app")
    finally:
        shutil.rmtree(data, ignore_errors=True)


def run(bench: Bench, executable: Path, folder: Path, mebibytes: int, nodes: int) -> None:
    """Measure everything. Each import has a cluster of its own."""
    old, new, text, dump = (folder / name for name in ("old.db", "new.db", "t.csv", "t.sql"))
    create(old, mebibytes)
    megabytes, load = old.stat().st_size / 1e6, os.getloadavg()[0]
    print(f"{megabytes:.0f} MB, {nodes} nodes, load {load:.1f}\n", flush=True)
    print("| | seconds | peak memory |\n|---|---|---|", flush=True)
    bench.measure("`sqlite3`, `.backup`", "sqlite3", old, f".backup {new}")
    new.unlink(missing_ok=True)
    with cluster(folder, nodes) as app:
        bench.measure("`dqlite import` of an SQLite file", executable, "import", old, app)
        bench.measure("`dqlite backup`", executable, "backup", app, "-o", new)
        new.unlink(missing_ok=True)
        bench.measure("`Connection.backup` of Python", sys.executable, "-c", PYTHON, app, new)
        new.unlink(missing_ok=True)
        export = (executable, "export", app, "--table", "t", "-o", text)
        bench.measure("`dqlite export` to CSV", *export)
    place = ("--into", folder / "nodes" / "n1", "--address", free_addresses(1)[0])
    bench.measure("`dqlite restore --into`", executable, "restore", old, "app", *place)
    shutil.rmtree(folder / "nodes", ignore_errors=True)
    if not text.exists():
        command = ["sqlite3", "-csv", "-header", old, "SELECT * FROM t"]
        with text.open("wb") as file:
            subprocess.run(command, stdout=file, check=True)
    load_text = f".import --csv --skip 1 {text} t"
    bench.measure("`sqlite3`, `.import` of a CSV file", "sqlite3", new, TABLE, load_text)
    new.unlink(missing_ok=True)
    with cluster(folder, nodes) as app:
        bench.measure("`dqlite import` of a CSV file", executable, "import", text, app)
    text.unlink()
    with dump.open("wb") as file:
        subprocess.run(["sqlite3", old, ".dump"], stdout=file, check=True)
    with cluster(folder, nodes) as app:
        bench.measure("`dqlite import` of a dump", executable, "import", dump, app)
    dump.unlink()
    with cluster(folder, nodes) as app:
        bench.measure("`dqlite restore`", executable, "restore", old, app)


def main() -> int:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("mebibytes", type=int, nargs="?", default=1000)
    parser.add_argument("--executable", type=Path, default=ROOT / "target/release/dqlite")
    parser.add_argument("--directory", type=Path, help="for the files; on a disk, not in memory")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--minutes", type=float, default=7.5, help="the time limit")
    parser.add_argument("--only", default="", help="only measurements with this text in the name")
    options = parser.parse_args()
    if not options.executable.exists():
        parser.error(f"{options.executable}: no such file; see the top of this script")
    if shutil.which("sqlite3") is None:
        parser.error("the program sqlite3 is not installed")
    os.environ["DQLITE_EXECUTABLE"] = str(options.executable.resolve())
    bench = Bench(options.minutes * 60, options.only)
    with tempfile.TemporaryDirectory(prefix="dqlite-bench-", dir=options.directory) as folder:
        # Temporary databases of the commands belong to the same disk.
        os.environ["TMPDIR"] = folder
        try:
            run(bench, options.executable, Path(folder), options.mebibytes, options.nodes)
        except OutOfTimeError as error:
            print(f"\nNo time was left for {error} and what follows; see --minutes.")
            return 1
    return int(bench.failed)


if __name__ == "__main__":
    sys.exit(main())
