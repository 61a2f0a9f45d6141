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
from socket import create_server
from statistics import quantiles

import dqlite
from dqlite import transfer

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
MEMORY_PER_NODE = 200 << 20


@dataclass
class Measured:
    """The results for one size; times are in seconds."""

    mebibytes: int
    load: float
    memory: float
    disk: float
    write_p99: float
    start: float
    replacement: float | None
    backup: float | None
    restore: float | None

    def row(self) -> str:
        """The row of the table."""
        times = [self.start, self.replacement, self.backup, self.restore]
        start, replacement, backup, restore = (
            "-" if time is None else f"{time:.1f} s" for time in times
        )
        return (
            f"| {self.mebibytes} MiB | {self.load:.0f} MiB/s | {self.memory:.1f} x "
            f"| {self.disk:.1f} x | {self.write_p99 * 1000:.0f} ms "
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
        print("| data | load | memory | disk | p99 | start | replacement | backup | restore |")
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
    memory = available_memory()
    data = mebibytes << 20
    needed_disk = int(nodes * data * DISK_PER_DATA)
    needed_memory = int(nodes * (data * MEMORY_PER_DATA + MEMORY_PER_NODE))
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
        addresses = [free_address() for _ in paths]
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


def available_memory() -> int:
    lines = Path("/proc/meminfo").read_text().splitlines()
    kibibytes = dict(line.split(":") for line in lines)["MemAvailable"].split()[0]
    return int(kibibytes) << 10


def connect(nodes: list[dqlite.Node], database: str) -> dqlite.Connection:
    return dqlite.connect(url(nodes, database), timeout=60, connect_timeout=CONNECT_TIMEOUT_S)


def measure(mebibytes: int, nodes: list[dqlite.Node], *, restores: bool) -> Measured:
    with connect(nodes, "scale") as conn:
        load = timed(lambda: fill(conn, mebibytes))
        p99, most_disk = small_writes(conn, next(node for node in nodes if node.is_leader))
    follower = one_to_stop(nodes)
    path = Path(follower.data_dir)
    # Free memory is returned every 30 s, so the node that nothing happens to is looked at later.
    at_rest = next((node for node in nodes if node is not follower and not node.is_leader), None)
    memory = resident_bytes(follower)
    disk = most_disk / (mebibytes << 20)
    follower.stop()
    start = timed(lambda: start_voter(follower))
    replacement = None
    if len(nodes) > 1:
        follower.stop()
        shutil.rmtree(path)
        replacement = timed(lambda: start_voter(follower))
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
        mebibytes, mebibytes / load, used, disk, p99, start, replacement, backup, restore
    )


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


def free_address() -> str:
    with create_server(("127.0.0.1", 0)) as probe:
        return f"127.0.0.1:{probe.getsockname()[1]}"


def fill(conn: dqlite.Connection, mebibytes: int) -> None:
    conn.execute("CREATE TABLE data (id INTEGER PRIMARY KEY, content BLOB, rest BLOB)")
    insert = (
        "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?) "
        "INSERT INTO data (content, rest) SELECT randomblob(?), zeroblob(?) FROM n"
    )
    for begin in range(0, mebibytes, BATCH_MEBIBYTES):
        rows = min(BATCH_MEBIBYTES, mebibytes - begin) * ROWS_PER_MEBIBYTE
        conn.execute(insert, (rows, ROW_BYTES, ROW_BYTES))


def small_writes(conn: dqlite.Connection, leader: dqlite.Node) -> tuple[float, int]:
    """Writes until the leader has taken whole snapshots.

    Returns the time that 99 % of the writes during them do not exceed, and the highest disk use.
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
    return quantiles(times, n=100)[-1], disk


def takes_snapshot(path: Path) -> bool:
    with os.scandir(path) as entries:
        return any(entry.name.startswith("tmp-") for entry in entries)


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
