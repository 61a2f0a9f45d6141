"""The clusters of this project, and other processes of a run. An `ExitStack` ends each."""

from __future__ import annotations

import signal
import sqlite3
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from measure import Bench

import dqlite
from dqlite.testing import free_addresses

DATABASE = "bench"
START_TIMEOUT_S = 60.0
LOAD_TIMEOUT_S = 1800.0
POLL_EVERY_S = 0.02


class Cluster:
    """The members of a cluster, and how its clients reach them."""

    def __init__(self, secret_file: Path | None) -> None:
        self.addresses = free_addresses(3)
        self.nodes: list[dqlite.Node] = []
        self.security = {"secret_file": str(secret_file)} if secret_file else {}
        """The option of nodes and URLs that turns TLS on."""

    def url(self, database: str = DATABASE) -> str:
        """A URL with which clients find the leader, and send it all their statements."""
        url = f"dqlite://{','.join(self.addresses)}/{database}"
        return f"{url}?{urlencode(self.security, safe='/')}" if self.security else url

    def url_beside(self, node: dqlite.Node, database: str = DATABASE) -> str:
        """The URL of an application that embeds this node: fresh reads, through its socket."""
        options = {"address": node.address, "database": database, "consistency": "fresh"}
        return f"dqlite+unix://{node.socket_path}?{urlencode(options | self.security, safe='/:')}"

    def follower_url(self, database: str = DATABASE) -> str:
        """As on two machines of three, reads stay on the node, and writes go to the leader."""
        return self.url_beside(self.follower(), database)

    def leader(self) -> dqlite.Node:
        wait_for(lambda: any(node.is_leader for node in self.nodes), "there is no leader")
        return next(node for node in self.nodes if node.is_leader)

    def follower(self) -> dqlite.Node:
        leader = self.leader()
        return next(node for node in self.nodes if node is not leader)

    def pids(self) -> list[int]:
        return [node.pid for node in self.nodes]

    def execute(self, statements: Iterable[str], database: str = DATABASE) -> None:
        with dqlite.connect(self.url(database), timeout=LOAD_TIMEOUT_S) as connection:
            for sql in statements:
                connection.execute(sql)


class Nodes(Cluster):
    """Three nodes with the secret. With `round_trip_us`, the address of each is a relay."""

    def __init__(
        self,
        stack: ExitStack,
        bench: Bench,
        executable: Path,
        *,
        round_trip_us: int = 0,
        has_secret: bool = True,
        serves_http: bool = False,
        options: Mapping[str, Any] | None = None,
    ) -> None:
        super().__init__(bench.secret_file if has_secret else None)
        self.http_addresses: dict[str, str] = {}
        for address in self.addresses:
            own: dict[str, Any] = {"cluster": self.addresses, "executable": str(executable)}
            if serves_http:
                own["http_address"] = self.http_addresses[address] = free_addresses(1)[0]
            if round_trip_us:
                own["bind_address"] = free_addresses(1)[0]
                relay(stack, bench, address, own["bind_address"], round_trip_us)

            node = dqlite.Node(address, directory(stack), **own, **self.security, **(options or {}))
            stack.callback(node.stop)
            node.start()
            self.nodes.append(node)

        wait_for(lambda: all(node.role == "voter" for node in self.nodes), "a node is not a voter")


def our_nodes(
    stack: ExitStack, bench: Bench, tables: Sequence[str], **options: Any
) -> dict[str, Nodes]:
    """A cluster of each version, with these tables. The options are those of `Nodes`."""
    started = {}
    for name, executable in bench.versions.items():
        with bench.attempt(name):
            cluster = Nodes(stack, bench, executable, **options)
            cluster.execute(tables)
            started[name] = cluster
    return started


def local_file(stack: ExitStack, statements: Iterable[str] = ()) -> str:
    """The path of a new SQLite file in WAL mode."""
    path = directory(stack) / f"{DATABASE}.db"
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        for sql in ["PRAGMA journal_mode = WAL", *statements]:
            connection.execute(sql)
    return str(path)


def relay(stack: ExitStack, bench: Bench, address: str, to: str, round_trip_us: int) -> None:
    """Forwards the connections of an address, with half of the delay in each direction."""
    command = [bench.workload, "relay", address, to, "--microseconds", round_trip_us // 2]
    read(child(stack, command), START_TIMEOUT_S)


def directory(stack: ExitStack) -> Path:
    return Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))


def child(
    stack: ExitStack, command: Sequence[object], end: int = signal.SIGKILL, **options: Any
) -> subprocess.Popen[str]:
    """Starts a program that gets the signal `end` when the stack closes."""
    process = subprocess.Popen(
        list(map(str, command)), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **options
    )
    stack.callback(process.wait, START_TIMEOUT_S)
    stack.callback(process.send_signal, end)
    return process


def read(process: subprocess.Popen[str], timeout: float) -> str:
    """The next line of a program, which is killed if that takes too long."""
    assert process.stdout
    timer = threading.Timer(timeout, process.kill)
    timer.start()
    try:
        line = process.stdout.readline()
    finally:
        timer.cancel()
    if not line:
        text = f"{process.args!r} ended with status {process.wait()}"
        raise RuntimeError(text)
    return line


def wait_for(holds: Callable[[], bool], otherwise: str, timeout: float = START_TIMEOUT_S) -> None:
    deadline = time.monotonic() + timeout
    while not holds():
        if time.monotonic() > deadline:
            text = f"{otherwise} after {timeout:.0f} s"
            raise TimeoutError(text)
        time.sleep(POLL_EVERY_S)
