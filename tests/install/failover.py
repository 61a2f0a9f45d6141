"""Starts three nodes, kills the leader, and prints what the other two answer."""

import os
import signal
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import dqlite
from dqlite.testing import free_addresses

SQL = "INSERT INTO events (text) VALUES (?)"


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(condition)
        time.sleep(0.05)


def main():
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        addresses = free_addresses(3)
        nodes = [
            dqlite.Node(
                address, Path(directory, str(n)), cluster=addresses, restart="never", ready_grace=0
            )
            for n, address in enumerate(addresses)
        ]
        for node in nodes:
            stack.enter_context(node)
        client = dqlite.Client(addresses)
        wait_until(lambda: [member.role for member in client.cluster()] == [dqlite.Role.VOTER] * 3)
        with dqlite.connect(addresses, database="app") as conn:
            conn.execute("CREATE TABLE events (id INTEGER PRIMARY KEY, text TEXT)")
            conn.execute(SQL, ["before"])
        leader = next(node for node in nodes if node.address == client.leader().address)
        os.kill(leader.pid, signal.SIGKILL)
        with dqlite.connect(addresses, database="app") as conn:
            conn.execute(SQL, ["after"])
            print(*(text for (text,) in conn.execute("SELECT text FROM events ORDER BY id")))


if __name__ == "__main__":
    main()
