"""A member keeps the committed writes that a cluster has lost through a restored machine."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys

import pytest

import dqlite
from dqlite.testing import Cluster
from dqlite.testing._cluster import free_addresses

pytestmark = [pytest.mark.cluster, pytest.mark.long]

LOST = 20
COUNT = "SELECT count(*) FROM orders WHERE kind = ?"
SMALL_LOG = {"snapshot_threshold": 32, "snapshot_trailing": 32}


def command(*words):
    words = [sys.executable, "-m", "dqlite", *words]
    return subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)


def status(cluster):
    return command("cluster", "status", ",".join(cluster.addresses))


def insert(cluster, kind, rows):
    with dqlite.connect(cluster.url("app"), connect_timeout=60) as conn:
        conn.execute("CREATE TABLE IF NOT EXISTS orders (kind TEXT)")
        for _ in range(rows):
            conn.execute("INSERT INTO orders VALUES (?)", kind)


def lead(cluster, node, until):
    def leads():
        if cluster.leader() is not node:
            with cluster.client() as client:
                client.transfer(node.id)
        return cluster.leader() is node

    until(leads)


def take_image(node, image):
    node.stop()
    shutil.copytree(node.data_dir, image, ignore=shutil.ignore_patterns("*.sock"))
    node.start()


def restore_image(node, image):
    shutil.rmtree(node.data_dir)
    shutil.move(image, node.data_dir)


def wait_for_record(node, committed, until):
    def is_recorded():
        known = node.status()["raft"]["committed"]
        record = (node.data_dir / "tmp-committed").read_bytes()
        return known >= committed and known.to_bytes(8, "little") in record

    until(is_recorded)


def stop_without_a_word(node, tmp_path):
    """Leave the files as a kill does. The supervisor would start a killed node again."""
    os.kill(node.pid, signal.SIGSTOP)
    shutil.copytree(node.data_dir, tmp_path / "killed", ignore=shutil.ignore_patterns("*.sock"))
    os.kill(node.pid, signal.SIGCONT)
    node.stop()
    restore_image(node, tmp_path / "killed")


def assert_keeps_lost_writes(cluster, keeper, new_rows, tmp_path, until):
    """Do what the status says about the member with the last copy."""
    # The status commits an entry. Without one, the leader's log may be a part of the keeper's.
    until(lambda: "may have committed writes" in status(cluster).stdout)
    [kept] = keeper.data_dir.glob("diverged-*")
    until(lambda: "survives the loss of a voter" in status(cluster).stdout)
    said = status(cluster)
    assert said.returncode != 0
    advice = f"degraded.*{keeper.address} may have committed writes.*{kept.name}"
    assert re.search(advice, said.stdout)

    lead(cluster, keeper, until)
    with keeper.connect("app") as conn:
        assert [conn.fetchval(COUNT, kind) for kind in ("lost", "new")] == [0, new_rows]

    copy = shutil.copytree(kept, tmp_path / "copy")
    assert command("recover", copy, "--apply").returncode == 0
    with dqlite.Node(*free_addresses(1), copy) as node, node.connect("app") as conn:
        assert [conn.fetchval(COUNT, kind) for kind in ("lost", "new")] == [LOST, 0]

    shutil.rmtree(kept)
    until(lambda: status(cluster).returncode == 0)


@pytest.mark.parametrize(
    ("options", "new_rows", "is_killed"),
    [({}, 0, False), ({}, 3 * LOST, True), (SMALL_LOG, 200, False)],
    ids=["shorter log", "longer log after a kill", "snapshot"],
)
def test_former_leader_keeps_its_writes(tmp_path, until, options, new_rows, is_killed):
    with Cluster(tmp_path, handover_timeout=0, **options) as cluster:
        keeper, restored, absent = cluster.nodes
        insert(cluster, "early", 1)
        lead(cluster, keeper, until)
        take_image(restored, tmp_path / "image")
        absent.stop()
        insert(cluster, "lost", LOST)

        wait_for_record(keeper, cluster.leader().status()["raft"]["committed"], until)
        restored.stop()
        if is_killed:
            stop_without_a_word(keeper, tmp_path)
        else:
            keeper.stop()

        restore_image(restored, tmp_path / "image")
        restored.start()
        absent.start()
        insert(cluster, "new", new_rows)
        keeper.start()
        assert_keeps_lost_writes(cluster, keeper, new_rows, tmp_path, until)


@pytest.mark.parametrize("new_rows", [0, LOST, 3 * LOST])
def test_member_keeps_its_writes_if_their_term_is_used_again(tmp_path, until, new_rows):
    with Cluster(tmp_path, handover_timeout=0) as cluster:
        keeper, restored, absent = cluster.nodes
        insert(cluster, "early", 1)
        lead(cluster, restored, until)
        absent.stop()
        insert(cluster, "early", 1)

        # The two elections after this image both begin with its term.
        take_image(restored, tmp_path / "image")
        insert(cluster, "lost", LOST)
        wait_for_record(keeper, cluster.leader().status()["raft"]["committed"], until)
        keeper.stop()
        restored.stop()

        restore_image(restored, tmp_path / "image")
        restored.start()
        absent.start()
        insert(cluster, "new", new_rows)
        keeper.start()
        assert_keeps_lost_writes(cluster, keeper, new_rows, tmp_path, until)


@pytest.mark.parametrize("way_out", ["start", "recover"])
def test_two_voters_that_have_diverged_have_a_way_out(tmp_path, until, way_out):
    with Cluster(tmp_path, handover_timeout=0) as cluster:
        keeper, restored, absent = cluster.nodes
        insert(cluster, "early", 1)
        lead(cluster, keeper, until)
        take_image(restored, tmp_path / "image")
        absent.stop()
        insert(cluster, "lost", LOST)
        wait_for_record(keeper, cluster.leader().status()["raft"]["committed"], until)
        restored.stop()
        keeper.stop()

        restore_image(restored, tmp_path / "image")
        restored.start()
        absent.start()
        insert(cluster, "new", 1)
        wait_for_record(absent, cluster.leader().status()["raft"]["committed"], until)
        restored.stop()
        keeper.start()
        advice = "no leader.*have diverged.*Start each voter.*dqlite recover"
        until(lambda: re.search(advice, status(cluster).stdout))

        if way_out == "start":
            restored.start()
            assert_keeps_lost_writes(cluster, keeper, 1, tmp_path, until)
            return

        keeper.stop()
        absent.stop()
        copy = shutil.copytree(keeper.data_dir, tmp_path / "copy")
        recovered = command("recover", keeper.data_dir, absent.data_dir, "--apply")
        assert recovered.returncode == 0, recovered.stderr
        assert re.search(f"loses +the writes that {keeper.data_dir} has", recovered.stdout)
        assert "nothing that was acknowledged" not in recovered.stdout
        absent.start()
        keeper.start()
        keeper.wait_ready()
        with keeper.connect("app") as conn:
            assert [conn.fetchval(COUNT, kind) for kind in ("lost", "new")] == [0, 1]

        assert command("recover", copy, "--apply").returncode == 0
        with dqlite.Node(*free_addresses(1), copy) as node, node.connect("app") as conn:
            assert conn.fetchval(COUNT, "lost") == LOST
