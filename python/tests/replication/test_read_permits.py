"""A follower with a read permit answers without a question, and misses no commit."""

from __future__ import annotations

import socket
import subprocess
import sys
import threading
from contextlib import contextmanager

import pytest

import dqlite
from dqlite import wire

pytestmark = pytest.mark.cluster

COUNT = "select count(*) from t"
INSERT = "insert into t(a) values (1)"
FRESH_SESSION = 0x6471_0008_0000_0002
"""The flags of an OPEN at the level `fresh`."""


class Machine:
    """The machine of a follower, and a writer on the leader."""

    def __init__(self, cluster):
        leader = cluster.wait_for_leader()
        self.cluster = cluster
        self.node = next(node for node in cluster.nodes if node is not leader)
        self.writer = dqlite.connect(cluster.url("app"))
        self.writer.execute("create table t(id integer primary key, a)")

    def connect(self, node):
        """The first host is the near one."""
        others = [address for address in self.cluster.addresses if address != node.address]
        return dqlite.connect([node.address, *others], database="app", consistency="fresh")

    def insert(self):
        self.writer.execute(INSERT)

    def total(self, name):
        return self.node.status()["reads"][name]


@pytest.fixture
def machine(own_trio):
    machine = Machine(own_trio)
    yield machine
    machine.writer.close()


@pytest.fixture
def reader(machine):
    with machine.connect(machine.node) as conn:
        yield conn


@pytest.fixture
def ask(machine, reader, until):
    """Send a request that our drivers leave to the leader to a holder, and return the reply."""
    await_permit(machine, reader, until)
    host, _, port = machine.node.address.rpartition(":")

    with socket.create_connection((host, int(port)), 45) as near, near.makefile("rb") as replies:

        def exchange(request, **fields):
            near.sendall(wire.encode(request, **fields))
            header = replies.read(8)
            return header + replies.read(8 * int.from_bytes(header[:4], "little"))

        def until_confirmed(request, **fields):
            """On a busy machine, the node may refuse a read."""
            while b"ask the leader" in (reply := exchange(request, **fields)):
                await_permit(machine, reader, until)
            return reply

        near.sendall(wire.encode("HANDSHAKE", version=1))
        exchange("OPEN", name="app", flags=FRESH_SESSION, vfs="")
        yield until_confirmed


def of_leader(machine, name):
    return machine.cluster.wait_for_leader().status()["reads"][name]


def await_permit(machine, reader, until):
    def holds():
        reader.fetchval(COUNT)
        is_listed = machine.node.id in of_leader(machine, "permit_holders")
        return is_listed and machine.total("has_permit")

    until(holds)


@contextmanager
def repeating(work):
    """Let another thread repeat some work."""
    done = threading.Event()

    def repeat():
        while not done.is_set():
            work()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def test_reads_under_a_permit_see_each_write(machine, reader, until):
    written = iter(range(1, 10**6))

    def has_had_a_permit():
        before = machine.total("without_permit"), machine.total("fresh")
        for _ in range(5):
            machine.insert()
            assert reader.fetchval(COUNT) == next(written)
        return (machine.total("without_permit"), machine.total("fresh") - 5) == before

    until(has_had_a_permit)


def test_permit_is_returned_when_the_reads_have_ended(machine, reader, until):
    await_permit(machine, reader, until)
    until(lambda: not of_leader(machine, "permit_holders") and not machine.total("has_permit"))


def test_frozen_holder_loses_its_permit_and_misses_no_write_when_it_wakes(machine, reader, until):
    written = iter(range(1, 10**6))

    def has_held_up_a_commit():
        await_permit(machine, reader, until)
        waited = of_leader(machine, "commit_wait_us")

        machine.cluster.pause(machine.node)
        machine.insert()
        until(lambda: not of_leader(machine, "permit_holders"))
        machine.cluster.resume(machine.node)

        assert reader.fetchval(COUNT) == next(written)
        return of_leader(machine, "commit_wait_us") > waited

    until(has_held_up_a_commit)


def test_query_beside_writes_calls_a_function_once_and_gets_a_whole_large_result(
    machine, reader, until
):
    machine.writer.execute("create table wide(a)")
    machine.writer.executemany("insert into wide values (?)", [[bytes(40_000)]] * 4)
    calls = []
    reader.create_function("note", 1, lambda value: calls.append(value) or value)
    await_permit(machine, reader, until)

    with repeating(machine.insert):
        for turn in range(200):
            assert reader.fetchrow(f"select note(?), ({COUNT})", turn)[0] == turn
            assert len(reader.fetch(f"select a, ({COUNT}) from wide")) == 4
    assert calls == list(range(200))


def test_no_read_goes_back_across_machines(machine, until):
    readers, newest = [machine.connect(node) for node in machine.cluster.nodes], 0

    with repeating(machine.insert):
        for reader in readers * 300:
            rows = reader.fetchval(COUNT)
            assert rows >= newest
            newest = rows
        until(lambda: readers[0].fetchval(COUNT) > newest)
    for reader in readers:
        reader.close()


def test_prepare_finds_a_table_that_was_just_created(machine, ask):
    for number in range(20):
        machine.writer.execute(f"create table t{number}(a)")
        reply = ask("PREPARE", sql=f"select a from t{number}")
        assert wire.decode(reply, "replies")[0].name == "STMT"


def test_size_of_the_file_has_each_write(machine, ask):
    replies = set()
    for _ in range(100):
        machine.writer.execute("insert into t(a) values (zeroblob(5000))")
        replies.add(ask("QUERY_SQL", sql="pragma page_count"))
    assert len(replies) == 100


def test_status_names_the_holder(machine, reader, until):
    command = [sys.executable, "-m", "dqlite", "cluster", "status", machine.node.address]

    def names_holder():
        printed = subprocess.run(command, capture_output=True, text=True, check=False).stdout
        lines = printed.splitlines()
        return any(line.startswith(machine.node.address) and ", permit" in line for line in lines)

    with repeating(lambda: reader.fetchval(COUNT)):
        until(names_holder)
