"""The clusters that the benchmarks compare. Each stores its data in a temporary directory."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Self

import dqlite
from dqlite.testing import free_addresses

ROOT = Path(__file__).resolve().parents[1]
BUILT = ROOT / "target" / "bench"
WORKLOAD = ROOT / "target" / "release" / "workload"
HIQLITE = BUILT / "hiqlite" / "release" / "hiqlite-bench"
DATABASE = "bench"
IMMEDIATE = "hiqlite, `LogSync::Immediate`"
START_TIMEOUT_S = 60.0
POLL_EVERY_S = 0.02
SETTLE_S = 0.5
"""New clients and clusters get this time before they are measured."""


class DqliteCluster:
    """What all clusters that speak the protocol of dqlite have in common."""

    def __init__(self) -> None:
        self.stack = ExitStack()
        self.addresses: list[str] = []
        self.processes: list[int] = []

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.stack.close()
            raise
        return self

    def __exit__(self, *exception: object) -> None:
        self.stack.close()

    def start(self) -> None:
        raise NotImplementedError

    def url(self, database: str = DATABASE) -> str:
        """A URL with which clients find the leader."""
        return f"dqlite://{','.join(self.addresses)}/{database}"

    def execute(self, statements: Sequence[str]) -> None:
        with dqlite.connect(self.url()) as connection:
            for sql in statements:
                connection.execute(sql)


class Nodes(DqliteCluster):
    """Nodes of this project, of this checkout or of another executable."""

    def __init__(self, executable: Path, count: int = 3, **options: Any) -> None:
        super().__init__()
        self.executable, self.count, self.options = executable, count, options
        self.nodes: list[dqlite.Node] = []

    def start(self) -> None:
        directory = Path(self.stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        self.addresses = free_addresses(self.count)
        cluster = self.addresses if self.count > 1 else None
        for address in self.addresses:
            path = directory / address.rpartition(":")[2]
            options = self.options | {"executable": str(self.executable)}
            node = dqlite.Node(address, path, cluster=cluster, **options)
            self.stack.callback(node.stop)
            node.start()
            self.nodes.append(node)
        self.processes = [node.pid for node in self.nodes if node.pid]
        self.wait_for_voters()

    def wait_for_voters(self) -> None:
        for node in self.nodes:
            node.wait_ready(START_TIMEOUT_S)
            wait_for(lambda node=node: node.role == "voter", f"{node.address} is no voter")

    def leader(self) -> dqlite.Node:
        wait_for(lambda: any(node.is_leader for node in self.nodes), "there is no leader")
        return next(node for node in self.nodes if node.is_leader)

    def unix_url(self, node: dqlite.Node | None = None) -> str:
        """The URL of a node's Unix socket, by default the leader's."""
        node = node or self.leader()
        return f"dqlite+unix://{node.socket_path}?address={node.address}&database={DATABASE}"

    def local_urls(self) -> list[str]:
        """URLs with which each node answers from its own memory."""
        return [f"{self.unix_url(node)}&consistency=local" for node in self.nodes]


class UnmodifiedNodes(DqliteCluster):
    """Nodes of the engine as it is packaged."""

    def __init__(self, count: int = 3) -> None:
        super().__init__()
        self.count = count

    def start(self) -> None:
        told = host(self.stack, [WORKLOAD, "stock", "--nodes", str(self.count)])
        self.addresses, self.processes = told["addresses"], told["pids"]


class MixedNodes(Nodes):
    """Two nodes of this project and an unmodified one."""

    def __init__(self, executable: Path, **options: Any) -> None:
        super().__init__(executable, 2, **options)

    def wait_for_voters(self) -> None:
        """Of two nodes only one is a voter, so the third one joins first."""
        told = host(self.stack, [WORKLOAD, "stock", "--join", self.leader().address])
        self.addresses += told["addresses"]
        self.processes += told["pids"]
        super().wait_for_voters()


class Hiqlite:
    """Three nodes of hiqlite. Each has its clients in its own process."""

    def __init__(self, sync: str, count: int = 3) -> None:
        self.sync, self.count = sync, count
        self.stack = ExitStack()
        self.nodes: list[subprocess.Popen[str]] = []

    def __enter__(self) -> Self:
        directory = Path(self.stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        pairs = [",".join(free_addresses(2)) for _ in range(self.count)]
        try:
            for number in range(1, self.count + 1):
                path = directory / str(number)
                command = [HIQLITE, str(number), path, self.sync, *pairs]
                self.nodes.append(child(self.stack, command))
            for node in self.nodes:
                read(node, "ready")
        except BaseException:
            self.stack.close()
            raise
        return self

    def __exit__(self, *exception: object) -> None:
        self.stack.close()

    def execute(self, statements: Sequence[str]) -> None:
        for sql in statements:
            self.ask(self.leader(), {"sql": sql})

    def leader(self) -> subprocess.Popen[str]:
        def leads(node: subprocess.Popen[str]) -> bool:
            return self.ask(node, {"leader": True})

        wait_for(lambda: any(map(leads, self.nodes)), "hiqlite has no leader")
        return next(filter(leads, self.nodes))

    def run(self, work: str, clients: int, seconds: float, *, everywhere: bool) -> list[Any]:
        """What clients achieved in the process of the leader, or in those of all nodes."""
        nodes = self.nodes[:clients] if everywhere else [self.leader()]
        for index, node in enumerate(nodes):
            share = (clients + index) // len(nodes)
            send(node, {"work": work, "clients": share, "seconds": seconds})
        return [json.loads(read(node)) for node in nodes]

    def ask(self, node: subprocess.Popen[str], request: object) -> Any:
        send(node, request)
        return json.loads(read(node))


def hiqlite_nodes(
    stack: ExitStack, syncs: Sequence[str] = ("interval", "immediate")
) -> dict[str, Hiqlite]:
    """hiqlite syncs the disk every 200 ms, or, with `Immediate`, before it acknowledges a write."""
    if not HIQLITE.exists():
        print("hiqlite is skipped: `make bench-hiqlite` builds it", file=sys.stderr)
        return {}
    names = {"interval": "hiqlite", "immediate": IMMEDIATE}
    try:
        return {names[sync]: stack.enter_context(Hiqlite(sync)) for sync in syncs}
    except RuntimeError as error:
        print(f"hiqlite is skipped: {error}", file=sys.stderr)
        return {}


def send(process: subprocess.Popen[str], request: object) -> None:
    assert process.stdin
    process.stdin.write(json.dumps(request) + "\n")
    process.stdin.flush()


def read(process: subprocess.Popen[str], wanted: str | None = None) -> str:
    """The next line, or the line with this text."""
    assert process.stdout
    for line in process.stdout:
        if wanted in (None, line.strip()):
            return line
    text = f"{process.args!r} ended with status {process.wait()}"
    raise RuntimeError(text)


def host(stack: ExitStack, command: Sequence[str | Path]) -> Any:
    """Starts a program that runs until its input ends, and returns the line that it prints."""
    return json.loads(read(child(stack, command)))


def child(stack: ExitStack, command: Sequence[str | Path]) -> subprocess.Popen[str]:
    process = subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=os.environ
    )
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process


def wait_for(holds: Callable[[], bool], otherwise: str) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while not holds():
        if time.monotonic() > deadline:
            text = f"{otherwise} after {START_TIMEOUT_S:.0f} s"
            raise TimeoutError(text)
        time.sleep(POLL_EVERY_S)
