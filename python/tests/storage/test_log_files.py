"""Nodes start again on the files that crashes, copies and bad disks leave."""

from __future__ import annotations

import json
import shutil
import struct
import subprocess
import sys
from pathlib import Path

import pytest

import dqlite
from dqlite.testing import Cluster


@pytest.fixture
def alone(tmp_path):
    options = {"restart": "never", "snapshot_threshold": 1024}
    with Cluster(tmp_path, size=1, **options) as cluster:
        yield cluster


def command(*words):
    words = [sys.executable, "-m", "dqlite", *words]
    return subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)


def crash(cluster) -> Path:
    """Kill all nodes at once, and return the directory of the leader."""
    leader = cluster.leader()
    for end in cluster.pause, cluster.kill:
        for node in cluster.nodes:
            end(node)
    cluster.close()
    return Path(leader.data_dir)


def query_after_start(address, directory, sql):
    node = dqlite.Node(address, directory, restart="never")
    with node, node.connect("app") as conn:
        return conn.fetchval(sql)


def test_node_starts_after_a_commit_that_ends_just_before_a_block(alone):
    size = 10_423_324
    with dqlite.connect(alone.url("app")) as conn:
        conn.execute("create table t (v)")
        conn.execute("insert into t values (randomblob(?))", [size])
    assert query_after_start(*alone.addresses, crash(alone), "select length(v) from t") == size


def test_torn_first_write_of_a_segment_is_dropped(alone, tmp_path, until):
    with dqlite.connect(alone.url("app")) as conn:
        # A log that is as large as the data would get a snapshot, which closes the segment.
        conn.execute("create table earlier as select zeroblob(10000000)")
        until(lambda: list(tmp_path.glob("n1/snapshot-*[0-9]")))
        conn.execute("create table t as select randomblob(100000) as v")
        before = (tmp_path / "n1" / "tmp-committed").read_bytes()
        conn.execute("insert into t values (randomblob(8340000))")
    directory = crash(alone)

    # A crash that tears a write comes before its commit.
    (directory / "tmp-committed").write_bytes(before)
    for path in directory.glob("open-*"):
        with path.open("r+b") as segment:
            if struct.unpack("<36xI", segment.read(40))[0] > 8_000_000:
                segment.seek(0)
                segment.write(bytes(4096))
    assert command("doctor", directory).returncode == 0
    assert query_after_start(*alone.addresses, directory, "select count(*) from t") == 1


def test_copy_over_an_older_copy_reverts_no_write(alone, tmp_path):
    def copy():
        ignored = shutil.ignore_patterns("*.sock", "tmp-*")
        shutil.copytree(tmp_path / "n1", tmp_path / "new", dirs_exist_ok=True, ignore=ignored)

    with dqlite.connect(alone.url("app")) as conn:
        conn.execute("create table account as select 100 as balance")
        copy()
        conn.execute("update account set balance = 7")
    alone.close()
    copy()
    assert query_after_start(*alone.addresses, tmp_path / "new", "select * from account") == 7


@pytest.mark.long
def test_flipped_bit_that_a_snapshot_covers_costs_nothing(alone, tmp_path, until):
    with dqlite.connect(alone.url("app")) as conn:
        conn.execute("create table t (n)")
        for number in range(1100):
            conn.execute("insert into t values (?)", [number])
    until(lambda: list(tmp_path.glob("n1/snapshot-*[0-9]")))
    directory = crash(alone)
    segment = max(directory.glob("0*-0*"), key=lambda path: path.stat().st_size)
    content = bytearray(segment.read_bytes())
    content[len(content) // 2] ^= 1
    segment.write_bytes(content)
    report = command("doctor", directory).stdout
    assert query_after_start(*alone.addresses, directory, "select count(*) from t") == 1100
    assert segment.name in report
    assert "no entry is lost" in report


@pytest.mark.cluster
def test_recovery_begins_a_new_term(tmp_path):
    """Snapshots sort by term, so one at an entry of an old term would be deleted as the oldest."""

    def log_term():
        return json.loads(command("doctor", "--json", directory).stdout)["log_end"]["term"]

    with Cluster(tmp_path, restart="never") as cluster:
        cluster.flip_leader()
        with dqlite.connect(cluster.url("app")) as conn:
            conn.execute("create table t as select 7")
        address, directory = cluster.leader().address, crash(cluster)
    before = log_term()
    assert command("recover", directory, "--apply").returncode == 0
    assert log_term() > before
    assert query_after_start(address, directory, "select * from t") == 7
