"""A leader has lost a page, and its majority needs a member that lacks a snapshot."""

import contextlib
import os
import signal
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

import dqlite
from dqlite.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long]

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


def test_member_with_data_in_memory_completes_the_majority_of_a_damaged_leader(tmp_path, until):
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

            # After a slow checkpoint, the log or an older snapshot would still restore the row.
            orders.execute("CREATE TABLE filler (v)")
            more = "INSERT INTO filler VALUES (1)"
            until(lambda: orders.execute(more).rowcount and has_row_only_in_page_file(damaged))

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
            pytest.fail(f"the query has returned {idle.fetchval('SELECT v FROM t')!r}")


def has_row_only_in_page_file(node):
    with contextlib.suppress(FileNotFoundError):
        files = [file for file in Path(node.data_dir).iterdir() if file.is_file()]
        holders = [file.name for file in files if LOST in file.read_bytes()]
        return has_two_roots(node) and holders == ["pages"]
    return False


def damage_tables(node):
    """Damage each full inner node: its 128 links begin with a small slot number."""
    file = Path(node.data_dir, "pages")
    content = bytearray(file.read_bytes())
    for start in range(0, len(content), 4096):
        links = [content[at : at + 8] for at in range(start, start + 4096, 32)]
        if all(any(link[:2]) and not any(link[2:]) for link in links):
            content[start + 20] ^= 1
    file.write_bytes(content)


@pytest.fixture
def member_behind_damage(tmp_path, addresses, until, force_checkpoint):
    return partial(damage_all_but_one, tmp_path, addresses, until, force_checkpoint)


@contextlib.contextmanager
def damage_all_but_one(
    tmp_path, addresses, until, force_checkpoint, harm, *, missed_sql="SELECT 1"
):
    """Yield a member that had the row `LOST` only in its log, while `harm` struck the others."""
    seldom = {**OPTIONS, "snapshot_threshold": 1000, "snapshot_trailing": 1000}
    hosts = addresses(3)
    *others, behind = nodes = [
        dqlite.Node(host, tmp_path / f"n{number}", cluster=hosts, **options)
        for number, (host, options) in enumerate(
            zip(hosts, [OPTIONS, OPTIONS, seldom], strict=True)
        )
    ]

    with contextlib.ExitStack() as stack:
        for node in nodes:
            stack.enter_context(node)
        behind.wait_ready(survives=1)
        idle = stack.enter_context(dqlite.connect(hosts, database="idle"))
        orders = stack.enter_context(dqlite.connect(hosts, database="orders"))

        orders.execute("CREATE TABLE t AS SELECT 0 AS n")
        orders.execute("CREATE TABLE large AS SELECT randomblob(2000000) AS v")
        until(lambda: update(orders, 5) or all(has_two_roots(node) for node in nodes))

        # The row lies below the second inner node, which is full.
        idle.execute("CREATE TABLE filler AS SELECT zeroblob(600000) AS v")
        idle.execute(f"CREATE TABLE t AS SELECT CAST(x'{LOST.hex()}' AS TEXT) AS v")
        idle.execute("CREATE TABLE other AS SELECT zeroblob(600000) AS v")
        until(lambda: local_value(behind, "SELECT length(v) FROM other"))
        kill(behind, until)
        assert LOST not in Path(behind.data_dir, "pages").read_bytes()

        idle.execute(missed_sql)
        update(orders, 100)
        force_checkpoint(orders, *others)
        for node in others:
            kill(node, until)
        for node in others:
            harm(node)

        with ThreadPoolExecutor() as pool:
            list(pool.map(dqlite.Node.start, others))
        behind.start()
        yield behind


@pytest.mark.parametrize("harm", [damage, damage_tables])
def test_member_supplies_a_row_that_only_its_log_has(member_behind_damage, until, harm):
    with member_behind_damage(harm) as behind:

        def read_on_leader():
            with contextlib.suppress(dqlite.Error), behind.connect("idle") as idle:
                return idle.fetchval("SELECT v FROM t")
            return None

        assert until(read_on_leader, 90) == LOST.decode()
        assert not list(Path(behind.data_dir).glob("last-copy-*"))


def test_member_keeps_pages_that_nothing_proves_in_a_file(member_behind_damage, until):
    missed = "INSERT INTO t VALUES ('a later row')"
    with member_behind_damage(damage_tables, missed_sql=missed) as behind:
        (file,) = until(lambda: list(Path(behind.data_dir).glob("last-copy-idle-*.db")), 90)
        until(lambda: local_value(behind, "SELECT n > 100 FROM t", "orders"))

    with contextlib.closing(sqlite3.connect(file)) as kept:
        assert kept.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        assert kept.execute("SELECT v FROM t").fetchall() == [(LOST.decode(),)]


def has_two_roots(node):
    snapshots = Path(node.data_dir).glob("snapshot-*[0-9]")
    with contextlib.suppress(FileNotFoundError):
        return [snapshot.stat().st_size < 4096 for snapshot in snapshots] == [True, True]
    return False


def kill(node, until):
    os.kill(node.pid, signal.SIGKILL)
    until(lambda: node.pid is None)


def local_value(node, sql, database="idle"):
    with contextlib.suppress(dqlite.Error), node.connect(database, consistency="local") as local:
        return local.fetchval(sql)
    return None
