"""A leader has lost a page, and its majority needs a member that lacks a snapshot."""

from pathlib import Path

import pytest

import dqlite
from dqlite.testing import Cluster

pytestmark = pytest.mark.cluster

LOST = b"the row that is lost"
OPTIONS = {
    "page_file_threshold_bytes": 1 << 20,
    "snapshot_threshold": 16,
    "snapshot_trailing": 16,
    "restart": "never",
    "on_damage": "fail",
}


def update(conn, times):
    for _ in range(times):
        conn.execute("UPDATE t SET n = n + 1")


def damage(node):
    file = Path(node.data_dir, "pages")
    content = file.read_bytes()
    assert LOST in content
    file.write_bytes(content.replace(LOST, LOST.upper()))


def test_member_with_data_in_memory_completes_the_majority_of_a_damaged_leader(tmp_path):
    with Cluster(tmp_path, **OPTIONS) as cluster:
        lost = cluster.leader()
        damaged, away = (node for node in cluster.nodes if node is not lost)
        away.stop()

        # The data crosses the threshold and shrinks again, so only two members have a page file.
        with lost.connect("idle") as idle, lost.connect("orders") as orders:
            idle.execute(f"CREATE TABLE t AS SELECT CAST(x'{LOST.hex()}' AS TEXT) AS v")
            orders.execute("CREATE TABLE t AS SELECT 0 AS n")
            orders.execute("CREATE TABLE large AS SELECT randomblob(3000000) AS v")
            update(orders, 50)
            orders.execute("DROP TABLE large")
            orders.execute("VACUUM")
            update(orders, 50)

        cluster.kill(damaged)
        cluster.kill(lost)
        damage(damaged)
        damaged.start()
        away.start()

        addresses = [damaged.address, away.address]
        with dqlite.connect(addresses, database="orders", connect_timeout=90) as orders:
            update(orders, 1)
            assert orders.fetchval("SELECT n FROM t") == 101
        with (
            dqlite.connect(addresses, database="idle") as idle,
            pytest.raises(dqlite.DatabaseError, match="damaged"),
        ):
            idle.fetchval("SELECT v FROM t")
