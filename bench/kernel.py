"""What the benchmarks ask of Linux: counters of CPU time and of bytes, and a node's threads."""

from __future__ import annotations

import math
import os
import re
import subprocess
import tempfile
import threading
import time
from collections.abc import Collection, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

SECTOR_BYTES = 512
WRITTEN_SECTORS_FIELD = 6
ENDED_CHILDREN_FIELDS = slice(13, 15)
"""`cutime` and `cstime` in /proc/PID/stat, counted from the end of the name."""
CHECKPOINT_THREAD = "dqlite-snapshot"
WATCH_EVERY_S = 0.01
TOOL_TIMEOUT_S = 30

Span = tuple[float, float]
"""A start and an end, in seconds since 1970."""


def cpu_seconds(pid: int) -> float:
    """The CPU time of a process and of all its descendants, also of those that have ended."""
    try:
        # This is the clock that `clock_getcpuclockid` returns. /proc counts only ticks of 10 ms.
        own = time.clock_gettime(~pid << 3 | 2)
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:  # The process has ended, and its parent has its time.
        return 0.0

    ended = sum(map(int, fields[ENDED_CHILDREN_FIELDS])) / os.sysconf("SC_CLK_TCK")
    return own + ended + sum(map(cpu_seconds, children(pid)))


def children(pid: int) -> list[int]:
    found: list[int] = []
    for path in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):  # The thread has ended.
            found += map(int, path.read_text().split())
    return found


def disk_bytes() -> float:
    """What all programs have written to the disk of the temporary folder; NaN without a disk.

    The counters of a process would overstate buffered writes, and omit the file system's journal.
    """
    os.sync()
    device = Path(tempfile.gettempdir()).stat().st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    if not counters.exists():
        return math.nan
    return int(counters.read_text().split()[WRITTEN_SECTORS_FIELD]) * SECTOR_BYTES


def received_bytes(pid: int) -> int:
    """What the open TCP connections of a process and its children have received."""
    family = set(map(str, [pid, *children(pid)]))
    total = 0
    for line in tool("ss", "--tcp", "--info", "--numeric", "--processes", "--oneline").splitlines():
        received = re.search(r"bytes_received:(\d+)", line)
        if received and family.intersection(re.findall(r"pid=(\d+)", line)):
            total += int(received[1])
    return total


class CheckpointThreads:
    """Finds the threads in which a node writes checkpoints. Each checkpoint has a new one."""

    def __init__(self, pid: int) -> None:
        self.tasks = Path(f"/proc/{pid}/task")
        self.seen: set[Path] = set()
        self.others: set[Path] = set()

    def running(self) -> set[Path]:
        """Skips threads that are known, so that frequent calls take little CPU from the nodes."""
        found = set()
        for thread in set(self.tasks.iterdir()) - self.others:
            with suppress(OSError):  # The thread has ended.
                if (thread / "comm").read_text().startswith(CHECKPOINT_THREAD):
                    found.add(thread)
                elif thread in self.seen:
                    # Only the second look counts, because a new thread has its parent's name.
                    self.others.add(thread)
                self.seen.add(thread)
        return found


@contextmanager
def watched_checkpoints(pids: list[int]) -> Iterator[dict[Path, Span]]:
    """Notes when these nodes write checkpoints, by thread. Read the result after the block."""
    nodes = [CheckpointThreads(pid) for pid in pids]
    spans: dict[Path, Span] = {}
    is_over = threading.Event()

    def watch() -> None:
        while not is_over.wait(WATCH_EVERY_S):
            now = time.time()
            for node in nodes:
                for thread in node.running():
                    start, _ = spans.get(thread, (now, now))
                    spans[thread] = (start, now)

    with ThreadPoolExecutor(1) as pool:
        watcher = pool.submit(watch)
        try:
            yield spans
        finally:
            is_over.set()
        watcher.result()


def split_latencies(log: Iterable[str], spans: Collection[Span]) -> tuple[list[float], list[float]]:
    """The milliseconds of the commits in a log of `workload`: during these spans, and outside."""
    during: list[float] = []
    outside: list[float] = []
    for line in log:
        asked, took = map(float, line.split())
        overlaps = any(asked <= end and start <= asked + took for start, end in spans)
        (during if overlaps else outside).append(took * 1000)
    return during, outside


def tool(*command: str) -> str:
    return subprocess.check_output(command, text=True, timeout=TOOL_TIMEOUT_S)
