"""The clusters that the benchmarks compare, except PostgreSQL. An `ExitStack` ends each."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from measure import CLIENT_TIMEOUT_S, Bench, Results

import dqlite
from dqlite.testing import free_addresses

DATABASE = "bench"
HIQLITE = "hiqlite, default"
HIQLITE_IMMEDIATE = "hiqlite, `LogSync::Immediate`"
FLOOR = "floor"
START_TIMEOUT_S = 60.0
POLL_EVERY_S = 0.02
DELAY_US = 1000
"""What a relay adds in each direction."""


class Cluster:
    """A cluster that speaks the protocol of dqlite."""

    def __init__(self, addresses: Sequence[str]) -> None:
        self.addresses = addresses

    def url(self, database: str = DATABASE) -> str:
        """A URL with which clients find the leader."""
        return f"dqlite://{','.join(self.addresses)}/{database}"

    def execute(self, statements: Sequence[str], database: str = DATABASE) -> None:
        with dqlite.connect(self.url(database)) as connection:
            for sql in statements:
                connection.execute(sql)


class Nodes(Cluster):
    """Three nodes of this project with default options, each behind a relay if `delayed`."""

    def __init__(
        self,
        stack: ExitStack,
        bench: Bench,
        executable: Path,
        *,
        delayed: bool,
        delay_us: int = DELAY_US,
        serves_http: bool = False,
        options: Mapping[str, Any] | None = None,
    ) -> None:
        super().__init__(free_addresses(3))
        self.nodes: list[dqlite.Node] = []
        self.http_addresses: dict[str, str] = {}
        for address in self.addresses:
            own: dict[str, Any] = {"cluster": self.addresses, "executable": str(executable)}
            if serves_http:
                own["http_address"] = self.http_addresses[address] = free_addresses(1)[0]
            if delayed:
                own["bind_address"] = free_addresses(1)[0]
                relay(stack, bench, address, own["bind_address"], delay_us)
            node = dqlite.Node(address, directory(stack), **own, **(options or {}))
            stack.callback(node.stop)
            node.start()
            self.nodes.append(node)
        wait_for(lambda: all(node.role == "voter" for node in self.nodes), "a node is not a voter")

    def leader(self) -> dqlite.Node:
        wait_for(lambda: any(node.is_leader for node in self.nodes), "there is no leader")
        return next(node for node in self.nodes if node.is_leader)

    def unix_url(self) -> str:
        """The URL of the leader's Unix socket, which no relay delays."""
        node = self.leader()
        return f"dqlite+unix://{node.socket_path}?address={node.address}&database={DATABASE}"

    def distant_url(self, stack: ExitStack, bench: Bench, round_trip_us: int) -> str:
        """The URL of a relay in front of the leader."""
        path, address = directory(stack) / "socket", self.leader().address
        relay(stack, bench, path, address, round_trip_us // 2)
        return f"dqlite+unix://{path}?address={address}&database={DATABASE}"


class Hiqlite:
    """Three nodes of hiqlite. The clients run in the process of the leader."""

    def __init__(self, stack: ExitStack, bench: Bench, sync: str) -> None:
        self.seconds = bench.seconds
        pairs = [",".join(free_addresses(2)) for _ in range(3)]
        self.nodes = [
            child(stack, [bench.hiqlite, number, directory(stack), sync, *pairs])
            for number in (1, 2, 3)
        ]
        for node in self.nodes:
            while read(node, START_TIMEOUT_S) != "ready\n":
                pass

    def execute(self, statements: Sequence[str]) -> None:
        for sql in statements:
            self.ask(self.leader(), {"sql": sql})

    def run(self, work: str, clients: int) -> Results:
        told = self.ask(self.leader(), {"work": work, "clients": clients, "seconds": self.seconds})
        if told["errors"]:
            raise RuntimeError(told["error"])
        return {
            "per_second": told["count"] / told["seconds"],
            "median_ms": told["median_us"] / 1000,
            "p99_ms": told["p99_us"] / 1000,
        }

    def leader(self) -> subprocess.Popen[str]:
        def leads(node: subprocess.Popen[str]) -> bool:
            return self.ask(node, {"leader": True})

        wait_for(lambda: any(map(leads, self.nodes)), "hiqlite has no leader")
        return next(filter(leads, self.nodes))

    def ask(self, node: subprocess.Popen[str], request: object) -> Any:
        print(json.dumps(request), file=node.stdin, flush=True)
        return json.loads(read(node, self.seconds + CLIENT_TIMEOUT_S))


def our_nodes(
    stack: ExitStack, bench: Bench, tables: Sequence[str], *, delayed: bool = False
) -> dict[str, Nodes]:
    """A cluster of each version, with these tables."""
    started = {}
    for name, executable in bench.versions.items():
        with bench.attempt(name):
            cluster = Nodes(stack, bench, executable, delayed=delayed)
            cluster.execute(tables)
            started[name] = cluster
    return started


def upstream_nodes(stack: ExitStack, bench: Bench, tables: Sequence[str]) -> dict[str, Cluster]:
    with bench.attempt("upstream"):
        host = child(stack, [bench.workload, "stock"])
        cluster = Cluster(json.loads(read(host, START_TIMEOUT_S)))
        cluster.execute(tables)
        return {"upstream": cluster}
    return {}


def hiqlite_nodes(
    stack: ExitStack,
    bench: Bench,
    tables: Sequence[str],
    names: Sequence[str] = (HIQLITE, HIQLITE_IMMEDIATE),
) -> dict[str, Hiqlite]:
    """By default hiqlite syncs the disk every 200 ms, and otherwise before it acknowledges."""
    if not bench.hiqlite.exists():
        print("hiqlite is skipped: `make bench-hiqlite` builds it", file=sys.stderr)
        return {}
    started = {}
    for name in names:
        with bench.attempt(name):
            cluster = Hiqlite(stack, bench, "interval" if name == HIQLITE else "immediate")
            cluster.execute(tables)
            started[name] = cluster
    return started


def echo_server(stack: ExitStack, bench: Bench) -> str:
    """The address of a server that answers requests without SQL and replication."""
    return json.loads(read(child(stack, [bench.workload, "echo"]), START_TIMEOUT_S))


def relay(
    stack: ExitStack, bench: Bench, address: object, to: str, delay_us: int = DELAY_US
) -> None:
    """Forwards the connections of an address or a Unix socket, with a delay in each direction."""
    command = [bench.workload, "relay", address, to, "--microseconds", delay_us]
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
