"""The log has differences of pages, and `dqlite convert` gives it whole pages for upstream."""

import re
import struct
import subprocess
import sys
from pathlib import Path

import pytest

import dqlite
from dqlite.testing import Cluster

PAGE_BYTES = 4096
MAX_EXPANDED_BYTES = 8 << 20
"""A conversion replaces a log by a snapshot if its differences expand to more."""
DIFFERENCES = b"\x01\x81"
"""The first bytes of an entry with differences."""
OPTIONS = {"restart": "never", "on_damage": "fail", "stop_timeout": 120}
PAGED_OPTIONS = {"page_file_threshold_bytes": 1 << 20, "page_cache_bytes": 1 << 16, **OPTIONS}
UPDATE = "UPDATE t SET n = n + 1"


def read_segment(path):
    """Return the data of the entries in a segment."""
    content, offset, entries = path.read_bytes(), 8, []
    # A batch has two checksums, the number of its entries, their headers, and their data.
    while count := int.from_bytes(content[offset + 8 : offset + 16], "little"):
        headers = content[offset + 16 : offset + 16 * (count + 1)]
        offset += 16 + len(headers)
        for (size,) in struct.iter_unpack("<12xI", headers):
            entries.append(content[offset : offset + size])
            offset += size + -size % 8
    return entries


def read_log(node):
    directory = Path(node.data_dir)
    segments = sorted([*directory.glob("[0-9]*-[0-9]*"), *directory.glob("open-*")])
    try:
        return [entry for segment in segments for entry in read_segment(segment)]
    except FileNotFoundError:  # a running node has renamed or removed a segment
        return read_log(node)


def differences(node):
    return [entry for entry in read_log(node) if entry.startswith(DIFFERENCES)]


def has_mark(node):
    return (Path(node.data_dir) / "info.yaml").read_text().startswith("format 3")


def snapshot_indexes(node):
    return [int(path.name.split("-")[2]) for path in Path(node.data_dir).glob("snapshot-*.meta")]


def run_tool(name, node, status=0):
    words = [sys.executable, "-m", "dqlite", name, node.data_dir]
    done = subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stderr


def create_table(conn, rows):
    """Give each row its own page, and a number whose size an update does not change."""
    conn.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER, padding BLOB)")
    conn.executemany("INSERT INTO t VALUES (?, 1000, zeroblob(3000))", [(n,) for n in range(rows)])


def update(conn, times):
    for _ in range(times):
        conn.execute(UPDATE)


def update_until_differences(conn, leader, until):
    """Return the number of updates. A leader writes whole pages until all members have answered."""
    updates = 0

    def has_differences():
        nonlocal updates
        conn.execute(UPDATE)
        updates += 1
        return read_log(leader)[-1].startswith(DIFFERENCES)

    until(has_differences)
    return updates


def check_rows(node, rows, updates):
    """The node must be the leader, which answers from its own copy."""
    with node.connect("app") as conn:
        found = [tuple(row) for row in conn.fetch("SELECT * FROM t ORDER BY id")]
        assert found == [(n, 1000 + updates, bytes(3000)) for n in range(rows)]
        assert conn.fetchval("PRAGMA integrity_check") == "ok"


def with_whole_pages(cluster, node):
    """Replace a node that does not run by one with the option, and return that."""
    node.close()
    options = {"cluster": cluster.addresses, "whole_pages": True, **OPTIONS}
    other = dqlite.Node(node.address, node.data_dir, **options)
    cluster.nodes[cluster.nodes.index(node)] = other
    return other


def log_growth(cluster, conn, updates):
    """Return the bytes that this many updates add to the log of the leader."""
    leader = cluster.leader()
    before = sum(map(len, read_log(leader)))
    update(conn, updates)
    return sum(map(len, read_log(leader))) - before


@pytest.mark.cluster
def test_updates_of_one_number_add_far_less_than_their_pages(tmp_path, until):
    with Cluster(tmp_path, **OPTIONS) as cluster, dqlite.connect(cluster.url("app")) as conn:
        create_table(conn, rows=1)
        update_until_differences(conn, cluster.leader(), until)

        # A member that answers late causes whole pages for a while, so one series must show it.
        until(lambda: 0 < log_growth(cluster, conn, 200) < 200 * PAGE_BYTES / 10)


@pytest.mark.cluster
def test_updates_add_whole_pages_if_one_member_has_the_option(tmp_path):
    cluster = Cluster(tmp_path, **OPTIONS)
    member = with_whole_pages(cluster, cluster.nodes[-1])
    with cluster, dqlite.connect(cluster.url("app")) as conn:
        if cluster.leader() is member:
            cluster.flip_leader()
        create_table(conn, rows=1)

        assert log_growth(cluster, conn, 200) >= 200 * PAGE_BYTES
        assert not has_mark(member)
        assert not differences(member)


def test_convert_after_a_kill_removes_mark_and_differences(tmp_path):
    with Cluster(tmp_path, size=1, **OPTIONS) as cluster:
        with dqlite.connect(cluster.url("app")) as conn:
            create_table(conn, rows=5)
            update(conn, 20)
        node = cluster.kill()
    assert has_mark(node)
    assert differences(node)
    run_tool("doctor", node)

    run_tool("convert", node)
    assert not has_mark(node)
    assert not differences(node)
    with dqlite.Node(node.address, node.data_dir, **OPTIONS) as again:
        check_rows(again, rows=5, updates=20)


def await_page_file(conn, node, until):
    """Wait for the first checkpoint. Without the restart, a second one could shorten the log."""

    # A checkpoint needs another entry.
    def has_moved():
        conn.execute("PRAGMA user_version = 1")
        return snapshot_indexes(node)

    until(has_moved)
    node.stop()
    node.start()
    node.wait_ready()


@pytest.mark.parametrize("threshold_bytes", [128 << 20, 0], ids=["memory", "page_file"])
@pytest.mark.parametrize(("rows", "is_long"), [(2, False), (100, True)], ids=["short", "long"])
def test_clean_stop_keeps_the_differences_until_a_conversion(
    rows, is_long, threshold_bytes, tmp_path, until
):
    with Cluster(tmp_path, size=1, page_file_threshold_bytes=threshold_bytes, **OPTIONS) as cluster:
        (node,) = cluster.nodes
        with node.connect("app") as conn:
            create_table(conn, rows)
            if threshold_bytes == 0:
                await_page_file(conn, node, until)
            update(conn, 25)
        pages = sum(int.from_bytes(entry[4:8], "little") for entry in differences(node))
        assert pages > 0
        assert (pages * PAGE_BYTES > MAX_EXPANDED_BYTES) == is_long
        assert has_mark(node)
        last_snapshot = max(snapshot_indexes(node), default=0)

        node.stop()
        assert has_mark(node)
        assert differences(node)
        # After a checkpoint, the next start would lack the receipts of the last writes.
        assert max(snapshot_indexes(node), default=0) == last_snapshot
        assert (Path(node.data_dir) / "pages").exists() == (threshold_bytes == 0)

        run_tool("convert", node)
        assert not has_mark(node)
        assert not differences(node)
        if is_long:
            assert min(snapshot_indexes(node)) > last_snapshot
            assert sum(map(len, read_log(node))) < MAX_EXPANDED_BYTES

        node.start()
        node.wait_ready()
        check_rows(node, rows, updates=25)


def store_balance(conn, node, until):
    """Bring a table with one row into both checkpoints of a node."""
    conn.execute("CREATE TABLE t AS SELECT 'the balance' AS name, 1000 AS n")
    conn.execute("CREATE TABLE large AS SELECT NULL AS v")

    # Only a node that has a snapshot of format 1 must make two checkpoints to move its data.
    def has_snapshot():
        conn.execute("UPDATE large SET v = randomblob(400000)")
        return snapshot_indexes(node)

    (in_memory,) = until(has_snapshot)
    conn.execute("UPDATE large SET v = randomblob(3000000)")

    # The second checkpoint needs another entry.
    def has_moved():
        conn.execute("PRAGMA user_version = 1")
        return sum(index > in_memory for index in snapshot_indexes(node)) == 2

    until(has_moved)


def rule_out_checkpoints(node, until):
    """Restart a lone node, so that its next entries stay in the log.

    A sweep during the second checkpoint still finds the snapshot of format 1, and asks for a third
    checkpoint. That one would store the next update.
    """
    until(lambda: len(snapshot_indexes(node)) == 2)
    node.stop()
    node.start()
    node.wait_ready()


def replace_in_page_file(node, old, new):
    path = Path(node.data_dir) / "pages"
    copies = list(re.finditer(old, path.read_bytes()))
    assert copies
    with path.open("r+b") as pages:
        for copy in copies:
            pages.seek(copy.start())
            pages.write(new)


def test_clean_stop_keeps_a_page_whose_old_content_is_damaged(tmp_path, until):
    with Cluster(tmp_path, size=1, **PAGED_OPTIONS) as cluster:
        (node,) = cluster.nodes
        with node.connect("app") as conn:
            store_balance(conn, node, until)
            rule_out_checkpoints(node, until)
            update(conn, 2)
        replace_in_page_file(node, b"the balance", b"THE BALANCE")

        node.stop()
        node.start()
        with node.connect("app") as conn:
            assert conn.fetchval("SELECT n FROM t") == 1002


def test_clean_stop_keeps_a_difference_whose_old_page_is_damaged_for_a_while(tmp_path, until):
    with Cluster(tmp_path, size=1, **PAGED_OPTIONS) as cluster:
        (node,) = cluster.nodes
        with node.connect("app") as conn:
            store_balance(conn, node, until)
            rule_out_checkpoints(node, until)
            update(conn, 2)
        cluster.kill(node)
        replace_in_page_file(node, b"the balance", b"THE BALANCE")

        node.start()
        with node.connect("app") as conn, pytest.raises(dqlite.Error, match="damaged"):
            conn.fetchval("SELECT n FROM t")
        node.stop()
        replace_in_page_file(node, b"THE BALANCE", b"the balance")

        node.start()
        with node.connect("app") as conn:
            assert conn.fetchval("SELECT n FROM t") == 1002


def test_refused_conversion_keeps_a_page_whose_damage_passes(tmp_path, until):
    with Cluster(tmp_path, size=1, **PAGED_OPTIONS) as cluster:
        (node,) = cluster.nodes
        with node.connect("app") as conn:
            store_balance(conn, node, until)
            rule_out_checkpoints(node, until)
            update(conn, 3)
        cluster.kill(node)

        replace_in_page_file(node, b"the balance", b"THE BALANCE")
        assert 'the database "app"' in run_tool("convert", node, status=1)
        replace_in_page_file(node, b"THE BALANCE", b"the balance")

        node.start()
        with node.connect("app") as conn:
            assert conn.fetchval("SELECT n FROM t") == 1003


@pytest.mark.long
@pytest.mark.cluster
def test_leader_with_a_damaged_old_page_commits_with_an_older_member(tmp_path, until):
    with Cluster(tmp_path, **PAGED_OPTIONS) as cluster:
        leader = cluster.leader()
        member, other = (node for node in cluster.nodes if node is not leader)
        with leader.connect("app") as conn:
            store_balance(conn, leader, until)
            updates = update_until_differences(conn, leader, until)

            # Only the leader stores the last update.
            conn.execute("BEGIN IMMEDIATE")
            update(conn, 1)
            cluster.pause(member)
            cluster.pause(other)
            with pytest.raises(dqlite.Error):
                conn.execute("COMMIT")
        cluster.kill(member)
        cluster.kill(other)
        replace_in_page_file(leader, b"the balance", b"THE BALANCE")

        run_tool("convert", member)
        with_whole_pages(cluster, member).start()
        with dqlite.connect(cluster.url("app"), connect_timeout=60) as conn:
            assert until(lambda: conn.fetchval("SELECT n FROM t")) == 1000 + updates + 1


@pytest.mark.cluster
def test_member_that_returns_with_whole_pages_catches_up(tmp_path, until):
    with Cluster(tmp_path, **OPTIONS) as cluster, dqlite.connect(cluster.url("app")) as conn:
        create_table(conn, rows=5)
        leader = cluster.leader()
        member = next(node for node in cluster.nodes if node is not leader)
        updates = update_until_differences(conn, leader, until)
        until(lambda: has_mark(member))

        member.stop()
        run_tool("convert", member)
        update(conn, 20)
        member = with_whole_pages(cluster, member)
        member.start()
        member.wait_ready()
        update(conn, 1)

        def leads():
            with cluster.client() as client:
                client.transfer(member.id)
            return cluster.leader() is member

        until(lambda: cluster.leader() is member or leads())
        check_rows(member, rows=5, updates=updates + 21)
        assert not has_mark(member)
        assert not differences(member)
