"""The fixtures in `dqlite.testing`."""

from __future__ import annotations

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import dqlite
from dqlite.testing import Cluster, free_addresses

ENDLESS = "with recursive n(i) as (select 1 union all select i + 1 from n) select count(*) from n"

SUITE = """
import dqlite

def test_dqlite_url_is_an_empty_database(dqlite_url):
    with dqlite.connect(dqlite_url) as conn:
        conn.execute("CREATE TABLE t(a)")

def test_dqlite_url_is_unique_per_test(dqlite_url, dqlite_node):
    assert dqlite_node.is_running
    with dqlite.connect(dqlite_url) as conn:
        conn.execute("CREATE TABLE t(a)")

def test_cluster_has_three_voters(dqlite_cluster):
    with dqlite.connect(dqlite_cluster.url("shop")) as conn:
        conn.execute("CREATE TABLE orders(id INTEGER PRIMARY KEY)")
        dqlite_cluster.kill()
        assert conn.fetchval("SELECT count(*) FROM orders") == 0
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory):
    with Cluster(tmp_path_factory.mktemp("cluster")) as running:
        yield running


@pytest.mark.long
def test_pytest_plugin(tmp_path: Path) -> None:
    (tmp_path / "conftest.py").write_text('pytest_plugins = ["dqlite.testing"]\n')
    (tmp_path / "test_it.py").write_text(SUITE)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", str(tmp_path)]
    # Without its own directory, pytest deletes the files of earlier runs before it exits.
    # A failed run leaves gigabytes, and deleting them can take longer than the timeout.
    command.append(f"--basetemp={tmp_path / 'temporary'}")
    run = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=55, check=False
    )
    assert run.returncode == 0, run.stdout
    assert "3 passed" in run.stdout


def test_flip_leader(cluster: Cluster) -> None:
    before = cluster.wait_for_leader()
    after = cluster.flip_leader()
    assert after is not before
    assert after in cluster.nodes


def test_paused_leader_is_replaced(cluster: Cluster) -> None:
    paused = cluster.pause()
    try:
        assert cluster.wait_for_leader(other_than=paused) is not paused
    finally:
        cluster.resume(paused)
    with dqlite.connect(cluster.url("app")) as conn:
        assert conn.fetchval("SELECT 1") == 1


@pytest.mark.parametrize(
    ("options", "voters"), [({}, 1), ({"two_node": "spare"}, 1), ({"two_node": "voters"}, 2)]
)
def test_cluster_of_two_starts(tmp_path, options, voters) -> None:
    with Cluster(tmp_path, size=2, **options) as cluster, cluster.client() as client:
        roles = [member.role for member in client.cluster()]
    assert (len(roles), roles.count(dqlite.Role.VOTER)) == (2, voters)


def test_killed_node_restarts(cluster: Cluster, until) -> None:
    dead = cluster.kill()
    until(lambda: dead.restarts > 0 and dead.is_running, 30)
    assert cluster.wait_for_leader() in cluster.nodes


def test_killed_node_can_be_started_at_once(tmp_path: Path, monkeypatch) -> None:
    # Without a pause between its looks, `kill` sees the end before the supervisor does.
    monkeypatch.setattr("dqlite.testing._cluster._PAUSE_S", 0)
    with Cluster(tmp_path, size=1, restart="never") as cluster:
        for _ in range(10):
            dead = cluster.kill()
            assert not dead.is_running
            dead.start()


def test_wait_for_leader_timeout(tmp_path: Path) -> None:
    idle = Cluster(tmp_path, size=1)
    with pytest.raises(TimeoutError, match="no leader, after") as caught:
        idle.wait_for_leader(timeout=0.1)
    assert "within 1.0 s" in str(caught.value.__cause__)
    with pytest.raises(dqlite.NodeNotRunningError, match="no process"):
        idle.kill(idle.nodes[0])


def test_idle_tells_whether_a_statement_runs(tmp_path: Path, until, monkeypatch) -> None:
    with (
        Cluster(tmp_path, size=1) as cluster,
        dqlite.connect(cluster.url()) as conn,
        ThreadPoolExecutor(1) as other,
    ):
        running = other.submit(conn.fetch, ENDLESS)
        until(lambda: not cluster.idle(within=0.5))
        with monkeypatch.context() as overloaded:
            # The node gets no CPU time.
            overloaded.setattr(cluster, "_computed", lambda: 0.0)
            was_idle = cluster.idle(within=0.5)
        conn.interrupt()
        assert isinstance(running.exception(), dqlite.StatementTimeoutError)
        assert not was_idle
        assert cluster.idle()
        assert cluster.kill_leader() is cluster.wait_for_leader()


def test_free_addresses_are_not_given_twice() -> None:
    """Tests in other processes ask the system for ports, too."""
    given = [address for _ in range(500) for address in free_addresses(1)]
    assert len(set(given)) == len(given)


def test_wait_ready_waits_for_three_voters(addresses, tmp_path, monkeypatch):
    """Afterwards the cluster survives the loss of a node."""
    monkeypatch.setattr("dqlite.node.PROMOTION_TIMEOUT_S", 30)
    hosts = addresses(3)
    nodes = [dqlite.Node(host, tmp_path / host, cluster=hosts) for host in hosts]
    try:
        with ThreadPoolExecutor() as threads:
            list(threads.map(dqlite.Node.start, nodes))
        for node in nodes:
            node.wait_ready()
        with dqlite.Client(hosts) as client:
            assert [member.role_name for member in client.cluster()] == ["Voter"] * 3
    finally:
        for node in nodes:
            node.close()
