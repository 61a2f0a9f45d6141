"""Transactions that are larger than the memory that their nodes may use."""

from __future__ import annotations

import contextlib
import os
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import dqlite
from dqlite.testing import Cluster

pytestmark = pytest.mark.long

ROWS = 24_000
"""The table has 24 MiB. A commit in one entry would need four times that."""
OPTIONS = {"memory_limit_bytes": 48 << 20, "network_latency_ms": 200}
UPDATE = "UPDATE item SET state = 'old'"
UPDATED = "SELECT count(*) FROM item WHERE state = 'old'"


def fill(conn):
    """Create the table in small transactions."""
    conn.execute("CREATE TABLE item (id INTEGER PRIMARY KEY, state, body)")
    rows = "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c LIMIT 1000)"
    for _ in range(ROWS // 1000):
        conn.execute(f"{rows} INSERT INTO item (state, body) SELECT 'new', randomblob(980) FROM c")


def local_value(node, sql):
    """Return what a node's own copy answers, or `None` while it cannot answer."""
    with contextlib.suppress(dqlite.Error), node.connect("app", consistency="local") as local:
        return local.fetchval(sql)
    return None


def temporary_files(node):
    """Return the places of the open files without a name."""
    links = []
    for descriptor in Path(f"/proc/{node.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            links.append(os.readlink(descriptor))
    return [link for link in links if is_temporary(link)]


def is_temporary(link):
    return "/#" in link and link.endswith("(deleted)")


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, **OPTIONS) as cluster:
        with dqlite.connect(cluster.url("app"), timeout=300) as conn:
            fill(conn)
        yield cluster


@pytest.fixture
def node(tmp_path, addresses):
    with dqlite.Node(addresses(1)[0], tmp_path / "node", **OPTIONS) as node:
        yield node


def test_changes_of_a_whole_table_give_the_results_of_sqlite(node):
    plain = sqlite3.connect(":memory:", isolation_level=None)
    with contextlib.closing(plain), node.connect("app", timeout=300) as conn:
        fill(plain)
        fill(conn)
        for sql in [
            UPDATE,
            "CREATE INDEX by_body ON item (body)",
            "BEGIN",
            "CREATE TABLE rebuilt AS SELECT id, state || id AS state, body FROM item",
            "SAVEPOINT before_delete",
            "DELETE FROM rebuilt WHERE id % 3",
            "ROLLBACK TO before_delete",
            "DROP TABLE item",
            "ALTER TABLE rebuilt RENAME TO item",
            "COMMIT",
            "DELETE FROM item WHERE id % 2",
            "PRAGMA temp_store = MEMORY",
            "VACUUM",
        ]:
            plain.execute(sql)
            conn.execute(sql)

        summary = "SELECT count(*), sum(id), sum(length(state)), sum(length(body)) FROM item"
        assert tuple(conn.execute(summary).fetchone()) == plain.execute(summary).fetchone()
        assert conn.fetchval("PRAGMA integrity_check") == "ok"
        assert conn.fetchval("PRAGMA freelist_count") == 0
        assert conn.fetchval("PRAGMA temp_store") == 2


@pytest.mark.parametrize("has_temporary_table", [False, True])
def test_vacuum_after_a_rename_needs_no_memory_and_keeps_temporary_tables(
    node, has_temporary_table
):
    with node.connect("app", timeout=300) as conn:
        fill(conn)
        conn.execute("PRAGMA temp_store = MEMORY")
        conn.execute("ALTER TABLE item RENAME TO renamed")
        if has_temporary_table:
            conn.execute("DELETE FROM renamed WHERE id > 10")
            conn.execute("CREATE TEMP TABLE note (x)")
        conn.execute("VACUUM")

        assert conn.fetchval("SELECT count(*) FROM sqlite_temp_schema") == has_temporary_table
        assert conn.fetchval("PRAGMA temp_store") == 2


def test_rollback_changes_nothing_and_frees_the_temporary_file(node):
    with node.connect("app", timeout=300) as conn, node.connect("app") as reader:
        fill(conn)
        conn.execute("BEGIN")
        conn.execute(UPDATE)
        assert temporary_files(node)
        assert (conn.fetchval(UPDATED), reader.fetchval(UPDATED)) == (ROWS, 0)

        conn.execute("ROLLBACK")
        assert not temporary_files(node)
        assert conn.fetchval(UPDATED) == 0
        assert conn.fetchval("PRAGMA integrity_check") == "ok"


@pytest.mark.parametrize("rows", [2, ROWS])
def test_failed_statement_with_an_r_tree_keeps_no_lock_and_no_old_state(node, rows):
    with node.connect("app", timeout=300) as conn, node.connect("app") as other:
        fill(conn)
        conn.executescript("""
            CREATE TABLE copy (id, body NOT NULL);
            CREATE VIRTUAL TABLE box USING rtree (id, low, high);
            CREATE TRIGGER boxed AFTER INSERT ON copy WHEN new.id % 100 = 1
            BEGIN INSERT INTO box VALUES (new.id, 0, 1); END;
        """)
        with pytest.raises(dqlite.IntegrityError):
            conn.execute("INSERT INTO copy SELECT id, iif(id < ?, body, NULL) FROM item", (rows,))

        other.execute("INSERT INTO copy VALUES (0, 'other')")
        assert conn.fetchval("SELECT count(*) FROM copy") == 1


def test_spill_lies_in_the_data_directory_whatever_tmpdir_says(tmp_path, addresses, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    directory = tmp_path / "node"
    with dqlite.Node(addresses(1)[0], directory, **OPTIONS) as node, node.connect("app") as conn:
        fill(conn)
        conn.execute("BEGIN")
        conn.execute(UPDATE, timeout=300)
        assert {Path(file).parent for file in temporary_files(node)} == {directory}


def test_member_that_is_down_prevents_nothing_and_catches_up(cluster, until):
    # The next leader must know the stopped member from the log: it has never seen that member.
    stopped = next(node for node in cluster.nodes if not node.is_leader)
    with dqlite.connect(cluster.url("app"), timeout=300) as conn:
        conn.execute("UPDATE item SET state = 'first'")
    until(lambda: all(has_record(node) for node in cluster.nodes))
    for node in cluster.nodes:
        node.stop()
    others = [node for node in cluster.nodes if node is not stopped]
    with ThreadPoolExecutor() as threads:
        list(threads.map(dqlite.Node.start, others))

    with dqlite.connect(cluster.url("app"), timeout=300, connect_timeout=60) as conn:
        conn.execute(UPDATE)
        conn.execute("VACUUM")
    stopped.start()
    until(lambda: local_value(stopped, UPDATED) == ROWS)
    assert local_value(stopped, "PRAGMA integrity_check") == "ok"


def has_record(node):
    """Return whether the table of members has reached the files of a node."""
    for path in Path(node.data_dir).iterdir():
        with contextlib.suppress(OSError):
            if b"knows_references" in path.read_bytes():
                return True
    return False


def test_leader_that_is_killed_during_the_commit_leaves_all_rows_or_none(cluster, until):
    leader = cluster.leader()
    with dqlite.connect(cluster.url("app"), timeout=300) as conn, ThreadPoolExecutor() as threads:
        conn.execute("BEGIN")
        conn.execute(UPDATE)
        position = leader.status()["raft"]["committed"]
        commit = threads.submit(conn.execute, "COMMIT")
        until(lambda: commit.done() or leader.status()["raft"]["committed"] > position + 2)
        cluster.kill(leader)
        error = commit.exception()

    with dqlite.connect(cluster.url("app"), connect_timeout=60) as conn:
        updated = conn.fetchval(UPDATED)
    assert updated in ([0, ROWS] if error else [ROWS])
    for node in cluster.nodes:
        until(lambda node=node: local_value(node, UPDATED) == updated)
    with cluster.client() as client:
        assert [database.name for database in client.databases()] == ["app"]


def lose_temporary_files(node):
    """Do what a failed write-back does: the files keep their size, and a read gives zeros."""
    lost_bytes = 0
    for descriptor in Path(f"/proc/{node.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            if is_temporary(os.readlink(descriptor)):
                size = descriptor.stat().st_size
                os.truncate(descriptor, size // 2)
                os.truncate(descriptor, size)
                lost_bytes += size - size // 2
    assert lost_bytes > 0


@pytest.mark.cluster
def test_lost_spill_commits_nothing_and_the_leader_hands_over(cluster, until):
    leader = cluster.leader()
    with dqlite.connect(cluster.url("app"), timeout=300) as conn:
        conn.execute("BEGIN")
        conn.execute(UPDATE)
        lose_temporary_files(leader)
        with pytest.raises(dqlite.OperationalError, match="a temporary file") as refusal:
            conn.execute("COMMIT")
    assert "nothing was committed" in str(refusal.value)

    until(lambda: cluster.leader() is not leader)
    with dqlite.connect(cluster.url("app"), timeout=300) as conn:
        assert conn.fetchval(UPDATED) == 0
        assert conn.fetchval("PRAGMA quick_check") == "ok"


def test_lost_temporary_table_fails_its_statement_and_counts_as_a_bad_disk(
    tmp_path, addresses, until
):
    warnings = []
    node = dqlite.Node(addresses(1)[0], tmp_path, on_event=lambda it: warnings.append(str(it)))
    with node, node.connect("app") as conn:
        conn.execute("CREATE TABLE kept (v)")
        conn.execute("CREATE TEMP TABLE staged AS SELECT randomblob(5000000) AS v")
        lose_temporary_files(node)
        with pytest.raises(dqlite.OperationalError, match="failed to store a temporary file"):
            conn.execute("INSERT INTO kept SELECT v FROM staged")

        assert conn.fetchval("SELECT count(*) FROM kept") == 0
        conn.execute("INSERT INTO kept VALUES (1)")

        until(lambda: any("disk_failed" in warning for warning in warnings))
        until(lambda: node.status()["disk"]["state"] == "ok")
