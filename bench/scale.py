"""Three nodes with large databases, and with many small ones: memory, start, backup and more.

Prints the rows of the tables in docs/limits.md, each as soon as it is complete. All nodes run on
this machine, so each size needs several times as much free disk space and memory. Sizes that do
not fit are left out.

    python bench/scale.py [--mebibytes 100 700 2000] [--many 250 1000] [--nodes 3]
                          [--without-restore] [--directory DIR] [--executable FILE]
"""

from __future__ import annotations

import argparse
import os
import resource
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from statistics import quantiles

import dqlite
from dqlite import transfer
from dqlite.testing import free_addresses

ROW_BYTES = 500
"""Each row has so many random bytes and as many zeros, so that it can be compressed by half."""
ROWS_PER_MEBIBYTE = 1000
BATCH_MEBIBYTES = 4
SMALL_WRITES = 200
"""At least so many are measured while the leader takes snapshots."""
TIMEOUT_S = 900.0
CONNECT_TIMEOUT_S = 60.0
DISK_PER_DATA = 2.5
"""A node needs less. The rest is for the backup."""
MEMORY_PER_DATA = 1.7
MEMORY_AT_REST_PER_DATA = 1.3
MEMORY_PER_NODE = 200 << 20


@dataclass
class Measured:
    """The results for one size; times are in seconds."""

    mebibytes: int
    load: float
    memory: float
    peak_memory: float
    """Of the leader."""
    disk: float
    writes: list[float]
    """The times of small writes during snapshots."""
    start: float
    replacement: float
    backup: float | None
    restore: float | None

    def row(self) -> str:
        """The row of the table."""
        times = [self.start, self.replacement, self.backup, self.restore]
        start, replacement, backup, restore = (
            "-" if time is None else f"{time:.1f} s" for time in times
        )
        p99 = quantiles(self.writes, n=100)[-1]
        return (
            f"| {self.mebibytes} MiB | {self.load:.0f} MiB/s "
            f"| {self.memory:.1f}, {self.peak_memory:.1f} x | {self.disk:.1f} x "
            f"| {p99 * 1000:.0f}, {max(self.writes) * 1000:.0f} ms "
            f"| {start} | {replacement} | {backup} | {restore} |"
        )


@dataclass
class ManySmall:
    """The results for so many databases of 1 MiB, and as many connections."""

    count: int
    memory: float
    """Of a follower, in relation to the data."""
    start: float
    first_open: float
    """The time to connect to a database and to read all of it, on average."""
    connection_bytes: float
    """More memory of the leader for each connection."""

    def row(self) -> str:
        """The row of the table."""
        return (
            f"| {self.count} | {self.memory:.1f} x | {self.start:.1f} s "
            f"| {self.first_open * 1000:.1f} ms | {self.connection_bytes / 1024:.0f} KiB |"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--mebibytes", type=int, nargs="*", default=[100, 700, 2000])
    parser.add_argument("--many", type=int, nargs="*", default=[250, 1000])
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--without-restore", action="store_true", help="restores take longest")
    parser.add_argument("--directory", type=Path, help="where the data is stored meanwhile")
    parser.add_argument("--executable", type=Path)
    given = parser.parse_args()
    if given.executable:
        # Backups are made by an executable, too.
        os.environ["DQLITE_EXECUTABLE"] = str(given.executable.absolute())
    # Each connection needs an open file.
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    if given.mebibytes:
        print("| data | load | memory at rest, peak | disk | write p99, max ", end="")
        print("| start | replacement | backup | restore |")
        print("|---|---|---|---|---|---|---|---|---|", flush=True)
    for mebibytes in given.mebibytes:
        if fits(mebibytes, given.nodes, given.directory):
            with cluster(given.nodes, given.directory) as nodes:
                row = measure(mebibytes, nodes, restores=not given.without_restore).row()
                print(row, flush=True)
    if given.many:
        print("| databases, connections | memory | start | open | memory for each connection |")
        print("|---|---|---|---|---|", flush=True)
    for count in given.many:
        if fits(count, given.nodes, given.directory):
            with cluster(given.nodes, given.directory) as nodes:
                print(measure_many(count, nodes).row(), flush=True)


def fits(mebibytes: int, nodes: int, directory: Path | None) -> bool:
    """Whether the machine has the disk space and memory for so much data; says if not."""
    disk = shutil.disk_usage(directory or tempfile.gettempdir()).free
    memory = kernel_bytes(Path("/proc/meminfo"), "MemAvailable")
    data = mebibytes << 20
    # A second node joins a single one, when that is at rest.
    needed_disk = int(max(nodes, 2) * data * DISK_PER_DATA)
    copies = max(nodes * MEMORY_PER_DATA, 2 * MEMORY_AT_REST_PER_DATA)
    needed_memory = int(copies * data + nodes * MEMORY_PER_NODE)
    if disk >= needed_disk and memory >= needed_memory:
        return True
    print(
        f"<!-- {mebibytes} MiB left out: needs {needed_disk >> 20} MiB of disk and "
        f"{needed_memory >> 20} MiB of memory, free are {disk >> 20} and {memory >> 20} -->",
        flush=True,
    )
    return False


@contextmanager
def cluster(count: int, directory: Path | None) -> Iterator[list[dqlite.Node]]:
    """Voters with data in a temporary directory."""
    with ExitStack() as stack:
        temporary = tempfile.TemporaryDirectory(prefix="dqlite-scale-", dir=directory)
        paths = [Path(stack.enter_context(temporary)) / f"n{index}" for index in range(count)]
        addresses = free_addresses(len(paths))
        nodes = [
            dqlite.Node(address, path, cluster=addresses)
            for address, path in zip(addresses, paths, strict=True)
        ]
        for node in nodes:
            stack.callback(node.stop)
            node.start()
        for node in nodes:
            wait_for(lambda node=node: node.role == "voter", f"{node.address} is a voter")
        yield nodes


def url(nodes: list[dqlite.Node], database: str) -> str:
    return "dqlite://" + ",".join(node.address for node in nodes) + "/" + database


def one_to_stop(nodes: list[dqlite.Node]) -> dqlite.Node:
    """A follower if there is one, because the leader has more to do."""
    return next((node for node in nodes if not node.is_leader), nodes[0])


def kernel_bytes(file: Path, name: str) -> int:
    """A size in a file of the kernel whose lines are like `MemAvailable: 1024 kB`."""
    fields = dict(line.split(":", 1) for line in file.read_text().splitlines())
    return int(fields[name].split()[0]) << 10


def connect(nodes: list[dqlite.Node], database: str) -> dqlite.Connection:
    return dqlite.connect(url(nodes, database), timeout=60, connect_timeout=CONNECT_TIMEOUT_S)


def measure(mebibytes: int, nodes: list[dqlite.Node], *, restores: bool) -> Measured:
    with connect(nodes, "scale") as conn:
        load = timed(lambda: fill(conn, mebibytes))
        leader = next(node for node in nodes if node.is_leader)
        writes, most_disk = small_writes(conn, leader)
    # On separate machines, the snapshots of other nodes would not slow down a start.
    wait_for(lambda: not any(takes_snapshot(Path(n.data_dir)) for n in nodes), "all snapshots")
    peak = peak_bytes(leader) / (mebibytes << 20)
    follower = one_to_stop(nodes)
    path = Path(follower.data_dir)
    # Free memory is returned every 30 s, so the node that nothing happens to is looked at later.
    at_rest = next((node for node in nodes if node is not follower and not node.is_leader), None)
    memory = resident_bytes(follower)
    disk = most_disk / (mebibytes << 20)
    follower.stop()
    start = timed(lambda: start_voter(follower))
    replacement = replace(follower) if len(nodes) > 1 else join(follower)
    file = path.parent / "backup.db"
    backup = time_or_none("backup", lambda: transfer.backup(url(nodes, "scale"), file))
    if at_rest is not None:
        memory = resident_bytes(at_rest)
    with connect(nodes, "scale") as conn:
        expected = (mebibytes * ROWS_PER_MEBIBYTE,)
        assert conn.execute("SELECT count(*) FROM data").fetchone() == expected
    restore = None
    if restores and backup is not None:
        for node in nodes:
            node.stop()
            shutil.rmtree(node.data_dir)
        with cluster(len(nodes), path.parent) as new:
            restore = time_or_none("restore", lambda: transfer.restore(file, url(new, "scale")))
    used = memory / (mebibytes << 20)
    return Measured(
        mebibytes, mebibytes / load, used, peak, disk, writes, start, replacement, backup, restore
    )


def replace(node: dqlite.Node) -> float:
    """The time until a member that has lost its disk is a voter again."""
    node.stop()
    shutil.rmtree(node.data_dir)
    return timed(lambda: start_voter(node))


def join(first: dqlite.Node) -> float:
    """The time until a second node has the data of a single one. Then it leaves again."""
    address, path = free_addresses(1)[0], Path(first.data_dir).with_name("second")
    second = dqlite.Node(address, path, cluster=[first.address, address])
    begin = time.perf_counter()
    try:
        second.start(TIMEOUT_S)
        wait_for(lambda: second.state == "ready" and second.role == "stand-by", "a stand-by")
        took = time.perf_counter() - begin
        second.leave()
    finally:
        second.stop()
    shutil.rmtree(path)
    return took


def measure_many(count: int, nodes: list[dqlite.Node]) -> ManySmall:
    for index in range(count):
        with connect(nodes, f"small{index}") as conn:
            fill(conn, 1)
    follower = one_to_stop(nodes)
    memory = resident_bytes(follower) / (count << 20)
    follower.stop()
    start = timed(lambda: start_voter(follower))
    leader = next(node for node in nodes if node.is_leader)
    before = resident_bytes(leader)
    with ExitStack() as stack:

        def open_all() -> None:
            for index in range(count):
                conn = stack.enter_context(connect(nodes, f"small{index}"))
                row = conn.execute("SELECT count(*) FROM data").fetchone()
                assert row == (ROWS_PER_MEBIBYTE,)

        first_open = timed(open_all) / count
        more = resident_bytes(leader) - before
    return ManySmall(count, memory, start, first_open, more / count)


def resident_bytes(node: dqlite.Node) -> int:
    return node.status()["process"]["rss"]


def peak_bytes(node: dqlite.Node) -> int:
    return kernel_bytes(Path(f"/proc/{node.pid}/status"), "VmHWM")


def fill(conn: dqlite.Connection, mebibytes: int) -> None:
    conn.execute("CREATE TABLE data (id INTEGER PRIMARY KEY, content BLOB, rest BLOB)")
    insert = (
        "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?) "
        "INSERT INTO data (content, rest) SELECT randomblob(?), zeroblob(?) FROM n"
    )
    for begin in range(0, mebibytes, BATCH_MEBIBYTES):
        rows = min(BATCH_MEBIBYTES, mebibytes - begin) * ROWS_PER_MEBIBYTE
        conn.execute(insert, (rows, ROW_BYTES, ROW_BYTES))


def small_writes(conn: dqlite.Connection, leader: dqlite.Node) -> tuple[list[float], int]:
    """Writes until the leader has taken whole snapshots.

    Returns the times of the writes during them, and the highest disk use.
    """
    path = Path(leader.data_dir)
    conn.execute("CREATE TABLE small (id INTEGER PRIMARY KEY, content TEXT)")
    wait_for(lambda: not takes_snapshot(path), "the end of a snapshot")
    times: list[float] = []
    disk, deadline = 0, time.monotonic() + TIMEOUT_S
    while (had_begun := takes_snapshot(path)) or len(times) < SMALL_WRITES:
        if time.monotonic() > deadline:
            text = "the leader has taken no snapshot"
            raise TimeoutError(text)
        took = timed(lambda: conn.execute("INSERT INTO small (content) VALUES ('small')"))
        if had_begun or takes_snapshot(path):
            times.append(took)
            disk = max(disk, directory_bytes(path))
    return times, disk


def takes_snapshot(path: Path) -> bool:
    with os.scandir(path) as entries:
        return any(entry.name.startswith("tmp-snapshot-") for entry in entries)


def start_voter(node: dqlite.Node) -> None:
    node.start(TIMEOUT_S)
    wait_for(lambda: node.state == "ready" and node.role == "voter", "a voter again")


def time_or_none(what: str, work: Callable[[], object]) -> float | None:
    """Returns the time, or None if the database is too large."""
    try:
        return timed(work)
    except dqlite.Error as error:
        print(f"<!-- {what}: {error} -->")
        return None


def directory_bytes(path: Path) -> int:
    total = 0
    for entry in os.scandir(path):
        with suppress(FileNotFoundError):
            total += entry.stat().st_blocks * 512
    return total


def timed(work: Callable[[], object]) -> float:
    begin = time.perf_counter()
    work()
    return time.perf_counter() - begin


def wait_for(condition: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.02)


if __name__ == "__main__":
    main()
