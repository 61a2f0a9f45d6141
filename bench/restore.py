"""The time of a restore into three nodes, beside that of writing the file to their three disks.

Needs an optimized executable, and for each MiB of the database about 8 MiB of free disk space and
5 MiB of memory, because all nodes run on this machine.

    cargo build --locked --release -p dqlite-cli
    python bench/restore.py [MEBIBYTES] [--executable FILE] [--directory DIR]
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from transfer import ROOT, cluster, create

NODES = 3
TARGET_RATIO = 3
CHUNK_BYTES = 1 << 20


def write_copies(file: Path) -> float:
    """Return the seconds in which a copy for each node is written and synced, all at once."""

    def write(copy: Path) -> None:
        with file.open("rb") as source, copy.open("wb") as sink:
            shutil.copyfileobj(source, sink, CHUNK_BYTES)
            sink.flush()
            os.fsync(sink.fileno())

    copies = [file.with_name(f"copy{number}") for number in range(NODES)]
    begun = time.monotonic()
    with ThreadPoolExecutor(NODES) as threads:
        list(threads.map(write, copies))
    seconds = time.monotonic() - begun
    for copy in copies:
        copy.unlink()
    return seconds


def restore(executable: Path, file: Path, target: str) -> dict[str, float]:
    """Return the seconds of each phase of a restore."""
    command = [executable, "restore", file, target, "--json", "--progress", "json"]
    starts = {"starting": time.monotonic()}
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True) as process:
        for line in process.stderr or ():
            event = json.loads(line)
            if event["type"] != "progress":
                raise SystemExit(line)
            starts.setdefault(event["phase"], time.monotonic())
    if process.returncode:
        raise SystemExit(process.returncode)
    ends = [*list(starts.values())[1:], time.monotonic()]
    return {phase: end - start for (phase, start), end in zip(starts.items(), ends, strict=True)}


def main() -> int:
    """Measure both, and print them."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("mebibytes", type=int, nargs="?", default=1000)
    parser.add_argument("--executable", type=Path, default=ROOT / "target/release/dqlite")
    parser.add_argument("--directory", type=Path, help="for the files; on a disk, not in memory")
    options = parser.parse_args()
    if not options.executable.exists():
        parser.error(f"{options.executable}: no such file; see the top of this script")
    os.environ["DQLITE_EXECUTABLE"] = str(options.executable.resolve())
    with tempfile.TemporaryDirectory(prefix="dqlite-bench-", dir=options.directory) as folder:
        file = Path(folder, "old.db")
        create(file, options.mebibytes)
        with file.open("rb") as created:
            os.fsync(created.fileno())
        print(f"{file.stat().st_size / 1e6:.0f} MB, load {os.getloadavg()[0]:.1f}")
        floor = write_copies(file)
        print(f"writing {NODES} copies: {floor:.1f} s", flush=True)
        with cluster(Path(folder), NODES) as target:
            phases = restore(options.executable, file, target)
    seconds = sum(phases.values())
    parts = ", ".join(f"{phase} {part:.1f} s" for phase, part in phases.items())
    print(f"dqlite restore: {seconds:.1f} s ({parts})")
    print(f"ratio: {seconds / floor:.1f}; the target is at most {TARGET_RATIO}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
