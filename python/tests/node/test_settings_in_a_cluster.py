"""A shared node restarts for new settings only while its cluster can spare the node."""

from __future__ import annotations

import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import dqlite

pytestmark = [pytest.mark.long, pytest.mark.cluster]


@pytest.fixture
def members(addresses):
    return addresses(3)


@pytest.fixture
def program(tmp_path, members):
    """Start programs on the machines with these numbers."""
    with ExitStack() as stack:

        def start(number, **options):
            options |= {"cluster": members, "shared": True, "shared_linger": 0}
            node = dqlite.Node(members[number], tmp_path / str(number), **options)
            stack.callback(node.close)
            node.start()
            return node

        yield start


@pytest.fixture
def servers(program):
    nodes = [program(number) for number in range(3)]
    for node in nodes:
        node.wait_ready(60, survives=1)
    return nodes


def status(members):
    command = [dqlite.node.EXECUTABLE, "cluster", "status", ",".join(members)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def test_restart_waits_for_a_missing_voter(servers, program, members, until):
    servers[2].stop()
    program(0, weight=3)
    until(lambda: "restart for new settings (weight) waits" in status(members))
    assert servers[0].restarts == 0

    servers[2].start()
    until(lambda: servers[0].restarts == 1 and servers[0].state == "ready")
    until(lambda: "warning" not in status(members))


def test_stand_by_does_not_hold_up_the_restart(servers, program, addresses, tmp_path, until):
    with dqlite.Node(*addresses(1), tmp_path / "fourth", cluster=[servers[0].address]):
        until(lambda: "stand-by" in [it["role"] for it in servers[0].status()["members"]])

        program(0, weight=3)
        until(lambda: servers[0].restarts == 1 and servers[0].state == "ready")


def test_machines_with_new_settings_at_once_restart_in_turn(servers, program, members, until):
    is_over, written = threading.Event(), []

    def write():
        with dqlite.connect(members, database="app") as conn:
            conn.execute("CREATE TABLE t (n)")
            while not is_over.is_set():
                with conn.transaction():
                    conn.execute("INSERT INTO t VALUES (1)")
                written.append(sum(node.state in {"draining", "restarting"} for node in servers))
            return conn.fetchval("SELECT count(*) FROM t")

    with ThreadPoolExecutor(4) as threads:
        writer = threads.submit(write)
        try:
            until(lambda: written or writer.done())
            list(threads.map(lambda number: program(number, weight=3), range(3)))
            until(lambda: all(it.restarts == 1 and it.state == "ready" for it in servers))
        finally:
            is_over.set()

    assert writer.result() == len(written)
    assert max(written) <= 1
