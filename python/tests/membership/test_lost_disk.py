"""A node with the option ``node_id`` that has lost its files."""

from __future__ import annotations

import os
import shutil
import signal

import pytest

import dqlite

pytestmark = pytest.mark.cluster

IDS = [10, 11, 12]


class Fleet:
    """Three nodes with configured ids, which copy files instead of waiting for raft."""

    def __init__(self, directory, addresses, until):
        self.addresses, self.until = addresses, until
        options = {"cluster": addresses, "restart": "never"}
        self.nodes = [
            dqlite.Node(address, directory / str(number), node_id=number, **options)
            for number, address in zip(IDS, addresses, strict=True)
        ]

    def kill(self, node):
        os.kill(node.pid, signal.SIGKILL)
        self.until(lambda: not node.is_running)

    def voters(self):
        with dqlite.Client(self.addresses) as client:
            return {member.id for member in client.cluster() if member.role_name == "Voter"}


def waits_for_a_leader(node):
    try:
        node.wait_ready(0.05)
    except dqlite.Error as error:
        return "no leader found" in str(error)
    return False


@pytest.fixture
def fleet(tmp_path, addresses, until):
    fleet = Fleet(tmp_path, addresses(3), until)
    try:
        for node in fleet.nodes:
            node.start()
        fleet.nodes[0].wait_ready(60, survives=1)
        yield fleet
    finally:
        for node in fleet.nodes:
            node.close()


def test_acknowledged_write_survives_one_lost_disk(fleet, until):
    leader = until(lambda: next((node for node in fleet.nodes if node.is_leader), None))
    lost, behind = (node for node in fleet.nodes if node is not leader)
    former_id = lost.id
    with dqlite.connect(fleet.addresses, database="app") as conn:
        conn.executescript("create table paid(n); create table ballast as select randomblob(1e6)")
        with behind.connect("app", consistency="local") as local:
            until(lambda: local.fetchval("select count(*) from ballast") == 1)
        fleet.kill(behind)
        conn.execute("insert into paid values (1)")
    fleet.kill(leader)
    fleet.kill(lost)
    shutil.rmtree(lost.data_dir)
    behind.start()
    lost.start()
    until(lambda: lost.is_leader or behind.is_leader or waits_for_a_leader(lost))
    assert not (lost.data_dir / "metadata1").exists(), "it has raft data, so it can vote"
    leader.start()
    lost.wait_ready(60, survives=1)
    with dqlite.connect(fleet.addresses, database="app") as conn:
        assert conn.fetchval("select count(*) from paid") == 1
    assert lost.id != former_id
    assert fleet.voters() == {node.id for node in fleet.nodes}


def test_option_never_prevents_a_later_start(fleet):
    founder, joined, lost = fleet.nodes
    assert [joined.id, lost.id] == IDS[1:]
    fleet.kill(lost)
    shutil.rmtree(lost.data_dir)
    lost.start()
    lost.wait_ready(60, survives=1)
    for node in lost, founder:
        known = node.id
        node.stop()
        node.start()
        node.wait_ready(60, survives=1)
        assert node.id == known
