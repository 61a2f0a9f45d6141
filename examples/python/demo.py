"""Write through a rolling restart and a killed leader, without an error: `make demo`.

The program starts three nodes on this machine. Four tasks insert rows, with no code for retries.
Meanwhile each node restarts, as in a deployment, and then the leader is killed. In the end, each
row must be stored exactly once. The last line is the result. The exit status is 0 if it is good.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import dqlite.aio
from dqlite.testing import free_addresses

DATABASE = "demo"
TASKS = 4
TIMEOUT_S = 20
START = time.monotonic()


def main() -> int:
    """Run all steps; return 0 if the result is good. An error of a write ends the program."""
    with tempfile.TemporaryDirectory(prefix="dqlite-demo-") as directory:
        cluster, writer = Cluster(Path(directory)), Writer()
        try:
            cluster.start()
            failover_ms = asyncio.run(write_during_failovers(cluster, writer))
            found = cluster.rows()
            cluster.say(f"{len(writer.rows)} writes, no error, {len(found)} rows stored")
            caught_up = found == restart_killed_node(cluster)
        finally:
            left_over = cluster.stop()

    checks = [found == sorted(writer.rows), caught_up, not left_over]
    print(
        f"demo {'ok' if all(checks) else 'FAILED'}: {sum(checks)} of {len(checks)} checks passed "
        f"in {time.monotonic() - START:.1f} s; failover {failover_ms:.0f} ms, "
        f"{len(writer.rows)} rows acknowledged, {len(found)} rows found"
    )
    return 0 if all(checks) else 1


class Writer:
    """The application. It knows nothing of leaders, and catches no error."""

    def __init__(self) -> None:
        """Start without rows."""
        self.rows: dict[int, tuple[float, float]] = {}  # number: time sent, time acknowledged
        self.is_done = False
        self._numbers = itertools.count()

    async def write(self, pool: dqlite.aio.Pool) -> None:
        """Insert one row after the other. The table would take the same number twice."""
        while not self.is_done:
            n, sent = next(self._numbers), time.monotonic()
            await pool.execute("INSERT INTO events (n) VALUES (?)", n)
            self.rows[n] = sent, time.monotonic()


async def write_during_failovers(cluster: Cluster, writer: Writer) -> float:
    """Run the writer beside `disturb`; return the pause after the kill, in ms."""
    async with dqlite.create_pool(cluster.addresses, database=DATABASE, max_size=TASKS) as pool:
        await pool.execute("CREATE TABLE events (n INTEGER)")
        writing = [writer.write(pool) for _ in range(TASKS)]
        killed_at, *_ = await asyncio.gather(asyncio.to_thread(disturb, cluster, writer), *writing)

    answered = min(done for sent, done in writer.rows.values() if sent > killed_at)
    failover_ms = (answered - killed_at) * 1000
    cluster.say(f"the writes went on {failover_ms:.0f} ms after the kill")
    return failover_ms


def disturb(cluster: Cluster, writer: Writer) -> float:
    """Restart each node, kill the leader, and stop the writer; return the time of the kill."""

    def wait_for_rows() -> None:
        wanted = len(writer.rows) + 100
        cluster.wait_until("further rows", lambda: len(writer.rows) >= wanted)

    try:
        wait_for_rows()
        cluster.say(f"{TASKS} tasks write through a pool, without code for retries")

        for node in cluster.nodes:
            node.stop()
            cluster.start_node(node)
            node.wait_ready(TIMEOUT_S, survives=1)
            wait_for_rows()
            cluster.say(f"{cluster.name(node)} has restarted; {len(writer.rows)} writes, no error")

        killed_at = cluster.kill_leader()
        wait_for_rows()
    finally:
        writer.is_done = True
    return killed_at


def restart_killed_node(cluster: Cluster) -> list[int]:
    """Start the node again on its old directory, let it lead, and return the rows it has."""
    node = cluster.killed
    node.stop()
    cluster.start_node(node)
    cluster.wait_until("return to the lead", lambda: cluster.transfer_to(node))
    cluster.say(f"{cluster.name(node)} has caught up and leads again")
    return cluster.rows()


class Cluster:
    """Three nodes of this process, each a supervised `dqlite node` process with a directory."""

    def __init__(self, directory: Path) -> None:
        """Create the nodes without starting them."""
        self.addresses = free_addresses(3)
        options = {
            "cluster": self.addresses,
            "restart": "never",  # the killed node must stay down until the demo restarts it
            "ready_grace": 0,  # no node can be ready before the next one is there
            "network_latency_ms": 10,  # half the default: messages stay on this machine
        }
        self.nodes = [dqlite.Node(a, directory / a, **options) for a in self.addresses]
        self.pids: set[int] = set()
        self.client = dqlite.Client(self.addresses)

    def start(self) -> None:
        """Start the nodes. They have the same list of addresses and form a cluster."""
        for node in self.nodes:
            self.start_node(node)
        self.wait_until("three voters", lambda: self.voters() == len(self.nodes))
        self.say("the three nodes are a cluster, each has a vote")

    def start_node(self, node: dqlite.Node) -> None:
        """Start one node."""
        node.start()
        self.pids.add(node.pid)
        print_event(f"{self.name(node)} started: process {node.pid}, {node.address}")

    def kill_leader(self) -> float:
        """Kill the leader's process; return the time."""
        self.killed = self.leader()
        killed_at = time.monotonic()
        os.kill(self.killed.pid, signal.SIGKILL)
        print_event(f"{self.name(self.killed)}, the leader, was killed with SIGKILL")
        return killed_at

    def stop(self) -> list[int]:
        """Stop all nodes; return the ids of processes that still exist."""
        for node in self.nodes:
            node.close()
        left_over = [pid for pid in self.pids if Path(f"/proc/{pid}").exists()]
        print_event(f"all nodes stopped, {len(left_over)} processes left")
        return left_over

    def leader(self) -> dqlite.Node:
        """Return the node that leads."""
        address = self.client.leader()
        return next(node for node in self.nodes if node.address == address)

    def voters(self) -> int:
        """Return how many members have a vote."""
        return sum(member.role is dqlite.Role.VOTER for member in self.client.cluster())

    def rows(self) -> list[int]:
        """Return the numbers of all rows, in order."""
        with dqlite.connect(self.addresses, database=DATABASE) as conn:
            return [row["n"] for row in conn.fetch("SELECT n FROM events ORDER BY n")]

    def transfer_to(self, node: dqlite.Node) -> bool:
        """Transfer leadership to a node. The cluster refuses until that node has caught up."""
        self.client.transfer(node.id)
        return self.leader() is node

    def wait_until(self, what: str, holds: Callable[[], bool]) -> None:
        """Wait until the condition is true; errors count as not yet."""
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            with suppress(dqlite.Error):
                if holds():
                    return
            time.sleep(0.01)
        sys.exit(f"demo FAILED: no {what} within {TIMEOUT_S} s")

    def name(self, node: dqlite.Node) -> str:
        """Return the name of a node in the output."""
        return f"node {self.nodes.index(node) + 1}"

    def say(self, text: str) -> None:
        """Print an event and the current leader."""
        print_event(text, f"{self.name(self.leader())} leads")


def print_event(text: str, leads: str = "") -> None:
    """Print a line with the time since the start."""
    print(f"{(time.monotonic() - START) * 1000:6.0f} ms  {leads:13} {text}", flush=True)


if __name__ == "__main__":
    sys.exit(main())
