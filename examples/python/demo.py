"""Kill the leader of three nodes and check that no acknowledged row is lost: `make demo`.

The program starts a cluster on this machine, writes through the synchronous and the asyncio API,
kills the leader, continues to write, checks that every acknowledged row is there, and restarts the
killed node. The last line is the result. The exit status is 0 if it is good.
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
INSERT = "INSERT INTO events (n, text) VALUES (?, ?)"
TIMEOUT_S = 20
START = time.monotonic()


def main() -> int:
    """Run all steps; return 0 if the result is good."""
    with tempfile.TemporaryDirectory(prefix="dqlite-demo-") as directory:
        cluster = Cluster(Path(directory))
        try:
            cluster.start()
            acknowledged = write_through_a_node(cluster)
            failover_ms, more = asyncio.run(write_during_failover(cluster))
            acknowledged |= more
            found = cluster.rows()
            missing = acknowledged - found
            cluster.say(f"{len(acknowledged)} rows acknowledged, {len(missing)} of them missing")
            caught_up = found == restart_killed_node(cluster)
        finally:
            left_over = cluster.stop()

    checks = [not missing, caught_up, not left_over]
    print(
        f"demo {'ok' if all(checks) else 'FAILED'}: {sum(checks)} of {len(checks)} checks passed "
        f"in {time.monotonic() - START:.1f} s; failover {failover_ms:.0f} ms, "
        f"{len(acknowledged)} rows acknowledged, {len(found)} rows found"
    )
    return 0 if all(checks) else 1


def write_through_a_node(cluster: Cluster) -> set[int]:
    """Use the synchronous API. Statements go to the leader, whichever node they start from."""
    node = cluster.nodes[0]
    node.open_db(DATABASE)
    node.exec("CREATE TABLE events (n INTEGER PRIMARY KEY, text TEXT)")
    for n in range(10):
        node.exec(INSERT, (n, f"it's number {n}"))
    rows = node.query("SELECT text FROM events WHERE n = ?", (7,))
    cluster.say(f"10 rows written through node 1; row 7 reads {rows[0]['text']!r}")
    return set(range(10))


async def write_during_failover(cluster: Cluster) -> tuple[float, set[int]]:
    """Write through the asyncio API and kill the leader; return the failover in ms and the rows."""
    async with dqlite.aio.connect(cluster.addresses, database=DATABASE) as conn:
        first = await conn.fetchval("SELECT max(n) + 1 FROM events")
        cluster.say(f"an asyncio connection finds row {first} the next to write")

    numbers = itertools.count(first)
    acknowledged: dict[int, tuple[float, float]] = {}  # row: time sent, time acknowledged
    in_doubt: set[int] = set()

    async def write_until(rows: int) -> None:
        while len(acknowledged) < rows:
            n, sent = next(numbers), time.monotonic()
            try:
                await pool.execute(INSERT, n, "written by asyncio")
                acknowledged[n] = sent, time.monotonic()
            except dqlite.OutcomeUnknownError:
                in_doubt.add(n)  # the leader was killed before it answered: it may exist or not

    async with dqlite.create_pool(cluster.addresses, database=DATABASE, max_size=4) as pool:
        await asyncio.gather(*(write_until(200) for _ in range(4)))
        cluster.say("4 tasks wrote 200 rows through a pool and continue")
        writing = asyncio.gather(*(write_until(600) for _ in range(4)))
        killed_at = await asyncio.to_thread(cluster.kill_leader)
        await asyncio.wait_for(writing, TIMEOUT_S)
    answered = min(done for sent, done in acknowledged.values() if sent > killed_at)
    failover_ms = (answered - killed_at) * 1000
    cluster.say(f"400 more rows; the first of them {failover_ms:.0f} ms after the kill")
    cluster.say(f"the outcome of {len(in_doubt)} writes is unknown; they are not acknowledged")
    return failover_ms, set(acknowledged)


def restart_killed_node(cluster: Cluster) -> set[int]:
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

    def rows(self) -> set[int]:
        """Return the numbers of all rows."""
        with dqlite.connect(self.addresses, database=DATABASE) as conn:
            return {row["n"] for row in conn.fetch("SELECT n FROM events")}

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
