"""`Cluster`: several nodes for tests, which can be killed and paused."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import TracebackType
from typing import Any, Final, TypeVar

from dqlite import exceptions
from dqlite.client import Client, Role
from dqlite.node import Node

T = TypeVar("T")

PATIENCE_S: Final = 30.0
"""The default timeout of all methods."""
_PAIR: Final = 2
"""In a cluster of this size, only one node votes by default."""
_PAUSE_S: Final = 0.02
_REST_S: Final = 0.2
_MIN_SEARCH_S: Final = 1.0
_ENDED: Final = frozenset("ZX")
_STOPPED: Final = frozenset("TtD") | _ENDED
"""States of threads. One that waits for a disk stops before it runs again."""


class Cluster:
    """A cluster of nodes on this machine::

        with Cluster("/tmp/three") as cluster, dqlite.connect(cluster.url("app")) as conn:
            dead = cluster.kill()
            assert cluster.wait_for_leader() is not None

    Each node is a supervised process, so a killed node restarts automatically.
    """

    def __init__(self, directory: str | os.PathLike[str], size: int = 3, **options: Any) -> None:
        """Choose addresses; starts nothing. `options` apply to every `dqlite.Node`."""
        self.addresses = free_addresses(size)
        self.nodes = [
            Node(address, Path(directory) / f"n{number}", cluster=self.addresses, **options)
            for number, address in enumerate(self.addresses, 1)
        ]

    def start(self, timeout: float = PATIENCE_S) -> None:
        """Start the nodes, and wait until the cluster has its voters, or three of them."""
        # All at once: a node that starts alone waits a second for the others.
        with ThreadPoolExecutor() as threads:
            for starting in [threads.submit(node.start, timeout) for node in self.nodes]:
                starting.result()
        for node in self.nodes:
            node.wait_ready(timeout)
        self._until(lambda: self._has_its_voters() or None, timeout, "there are too few voters")

    def close(self) -> None:
        """Stop all nodes, including paused ones. Idempotent."""
        for node in self.nodes:
            self.resume(node)
        for node in self.nodes:
            node.close()

    def url(self, database: str = "default") -> str:
        """Return the URL of a database for `dqlite.connect`."""
        return f"dqlite://{','.join(self.addresses)}/{database}"

    def client(self) -> Client:
        """Return a client for the cluster itself."""
        return Client(self.addresses)

    def leader(self) -> Node:
        """Return the leader; `dqlite.NoLeaderError` if there is none."""
        with self.client() as client:
            return self._node(client.leader().address)

    def wait_for_leader(self, other_than: Node | None = None, timeout: float = PATIENCE_S) -> Node:
        """Wait for a leader that is not `other_than`, and return it."""

        def led() -> Node | None:
            with Client(self.addresses, connect_timeout=max(timeout, _MIN_SEARCH_S)) as client:
                node = self._node(client.leader().address)
            return None if node is other_than else node

        return self._until(led, timeout, "there is no leader")

    def flip_leader(self, timeout: float = PATIENCE_S) -> Node:
        """Make another voter the leader, and return it."""
        before = self.wait_for_leader(timeout=timeout)

        def flipped() -> Node | None:
            with self.client() as client:
                voters = [member for member in client.cluster() if member.role == Role.VOTER]
                others = [member for member in voters if member.address != before.address]
                if self.leader() is before and others:
                    client.transfer(others[0].id)
            after = self.leader()
            return None if after is before else after

        return self._until(flipped, timeout, "no other node takes the lead")

    def kill(self, node: Node | None = None) -> Node:
        """Kill the process of a node, by default of the leader; return the node.

        The process has ended when this returns. The node may lead again later, as its supervisor
        restarts it within half a second.
        """
        chosen = self.wait_for_leader() if node is None else node
        pid = self._signal(chosen, signal.SIGKILL, _ENDED)

        # Until the supervisor has noticed the end, `start` would be refused.
        otherwise = f"the supervisor of node {chosen.address} has not noticed its end"
        self._until(lambda: chosen.pid != pid or None, PATIENCE_S, otherwise)
        return chosen

    def kill_leader(self) -> Node:
        """Kill the process of the leader."""
        return self.kill()

    def idle(self, within: float = PATIENCE_S) -> bool:
        """Return whether all nodes stop using the CPU within this many seconds.

        This shows that a cancelled statement has ended on the server.
        """
        deadline = time.monotonic() + within
        while True:
            before = self._computed()
            time.sleep(_REST_S)
            # On a busy machine, a running statement gets little CPU time, but it waits for more.
            if self._computed() - before < _REST_S / 2 and not self._is_runnable():
                return True
            if time.monotonic() > deadline:
                return False

    def pause(self, node: Node | None = None) -> Node:
        """Pause the process of a node, by default of the leader, with SIGSTOP.

        All its threads have stopped when this returns.
        """
        chosen = self.wait_for_leader() if node is None else node
        self._signal(chosen, signal.SIGSTOP, _STOPPED)
        return chosen

    def resume(self, node: Node) -> None:
        """Continue a paused node; nothing happens if it is not paused."""
        # The process may end at any moment, so its id is read once.
        pid = node.pid
        if pid is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)

    def __enter__(self) -> Cluster:
        """Start it."""
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Close it."""
        self.close()

    def _node(self, address: str) -> Node:
        return next(node for node in self.nodes if node.address == address)

    def _has_its_voters(self) -> bool:
        wanted = min(len(self.nodes), 3)
        if wanted == _PAIR:
            # A subclass may give the nodes other options, so the leader is asked. It names the
            # option only after its first round of role decisions.
            decisions: dict[str, Any] = self.leader().explain()["now"] or {}
            if decisions.get("two_node", "voters") != "voters":
                wanted = 1
        return self._voters() >= wanted

    def _voters(self) -> int:
        with self.client() as client:
            return sum(member.role == Role.VOTER for member in client.cluster())

    def _computed(self) -> float:
        """Return the CPU time of all nodes together, in seconds."""
        total = 0.0
        for pid in [node.pid for node in self.nodes]:
            with contextlib.suppress(OSError):
                fields = _stat(Path(f"/proc/{pid}"))
                total += (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
        return total

    def _is_runnable(self) -> bool:
        """Return whether a thread of a node runs or waits for a CPU."""
        return any("R" in _thread_states(node.pid) for node in self.nodes)

    def _signal(self, node: Node, number: signal.Signals, states: frozenset[str]) -> int:
        """Send a signal, wait until each thread is in one of the `states`, and return the pid."""
        if (pid := node.pid) is None:
            text = f"node {node.address} has no process at the moment"
            raise exceptions.NodeNotRunningError(text, node_address=node.address)
        os.kill(pid, number)
        # On a busy machine, threads still run and sockets stay open for a moment after the signal.
        self._until(
            lambda: _thread_states(pid) <= states or None,
            PATIENCE_S,
            f"node {node.address} still runs",
        )
        return pid

    @staticmethod
    def _until(ask: Callable[[], T | None], timeout: float, otherwise: str) -> T:
        deadline = time.monotonic() + timeout
        while True:
            failed: exceptions.Error | None = None
            try:
                answer = ask()
            except exceptions.Error as error:
                answer, failed = None, error
            if answer is not None:
                return answer
            if time.monotonic() > deadline:
                text = f"{otherwise}, after {timeout:g} s"
                raise TimeoutError(text) from failed
            time.sleep(_PAUSE_S)


def free_addresses(count: int) -> list[str]:
    """Return `count` free addresses on 127.0.0.1.

    The system does not give their ports to other programs for a while: each port had a connection
    that the listening side closed, so it is in TIME_WAIT.
    """
    addresses: list[str] = []
    for _ in range(count):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            host, port = listener.getsockname()[:2]
            with socket.create_connection((host, port)) as dialled:
                listener.accept()[0].close()
                dialled.recv(1)
        addresses.append(f"{host}:{port}")
    return addresses


def _thread_states(pid: int | None) -> set[str]:
    """Return the letters that the kernel shows for the threads of a process."""
    states: set[str] = set()
    with contextlib.suppress(OSError):  # the process has ended
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(OSError):  # only this thread has ended
                states.add(_stat(thread)[0])
    return states


def _stat(task: Path) -> list[str]:
    """Return the status fields of a process or thread in /proc, from its state on."""
    return (task / "stat").read_text().rpartition(")")[2].split()
