"""A backup has every write that was acknowledged before it, or says that it may not."""

from __future__ import annotations

import re
import sqlite3
import subprocess
import sys
import time
import urllib.request
from contextlib import closing

import pytest

import dqlite
from dqlite import transfer
from dqlite._node.diagnostics import executable
from dqlite.testing import Cluster, free_addresses

pytestmark = pytest.mark.cluster


def rows_in(file):
    with closing(sqlite3.connect(file)) as copy:
        return copy.execute("select count(*) from t").fetchone()[0]


def backup(*arguments):
    command = [sys.executable, "-m", "dqlite", "backup", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_default_backup_waits_for_a_lagging_follower(tmp_path):
    # Followers learn of a commit with the next heartbeat, which is rare here.
    with (
        Cluster(tmp_path / "cluster", network_latency_ms=500) as cluster,
        dqlite.connect(cluster.url("app")) as conn,
    ):
        conn.execute("create table t(x)")
        version = conn.fetchval("pragma schema_version")
        for rows in 1, 2, 3:
            conn.execute("insert into t values (1)")
            saved = transfer.backup(cluster.url("app"), tmp_path / f"{rows}.db")
            assert rows_in(saved.file) == rows
        assert conn.fetchval("pragma schema_version") == version


def test_backup_without_a_leader_needs_a_named_node(own_trio, tmp_path, until):
    leader = own_trio.wait_for_leader()
    survivor, other = (node for node in own_trio.nodes if node is not leader)
    with dqlite.connect(own_trio.url("app")) as conn:
        conn.execute("create table t as select 1 as x")
    with survivor.connect("app", consistency="local") as local:
        until(lambda: local.fetchval("select count(*) from t") == 1)
    own_trio.pause(other)
    own_trio.pause(leader)
    target, file = f"{survivor.address}/app", tmp_path / "app.db"
    refused = backup(f"{target}?connect_timeout=1s", "-o", file, "--patience", "1ms")
    assert refused.returncode != 0
    assert "--from HOST:PORT" in refused.stderr
    assert not file.exists()
    named = backup(target, "-o", file, "--from", survivor.address)
    assert "may lack acknowledged writes" in named.stdout + named.stderr
    assert rows_in(file) == 1


def test_connection_copies_a_database_that_is_too_large_for_a_dump(tmp_path):
    limits = {"max_frame_bytes": 1 << 20, "max_reply_bytes": 64 << 20}
    with (
        Cluster(tmp_path / "cluster", 1, **limits) as cluster,
        dqlite.connect(cluster.url("app")) as conn,
    ):
        conn.execute("create table t(x)")
        for _ in range(7):
            conn.execute("insert into t values (zeroblob(10000000))")
        conn.backup(tmp_path / "app.db")
    assert rows_in(tmp_path / "app.db") == 7


@pytest.mark.needs("strace")
def test_backup_is_on_the_disk_before_older_ones_are_deleted(url, database, tmp_path):
    with dqlite.connect(url) as conn:
        conn.execute("create table t(x)")
    directory, trace = tmp_path / "backups", tmp_path / "trace"
    directory.mkdir()
    # The newer name is from a clock that was ahead.
    for year in 2001, 2999:
        (directory / f"{database}-{year}0101T000000Z.db").touch()
    strace = ["strace", "-fy", "-o", trace, "-e", "trace=/sync|rename|unlink"]
    command = [executable(), "backup", url, "-o", directory, "--keep", "last=1"]
    subprocess.run([*strace, *command], check=True)
    steps = [
        r"fsync.*/(finished|[^/]*\.db)>",
        r'rename.*Z\.db"',
        r"fsync.*/backups>",
        r"unlink.*-2001",
    ]
    assert re.search(r"[\s\S]*".join(steps), trace.read_text())
    assert len(list(directory.glob("*.db"))) == 2


@pytest.mark.parametrize("suffix", ["-wal", "-journal"])
def test_backup_beside_the_journal_of_another_database_is_refused(conn, url, tmp_path, suffix):
    conn.execute("create table t as select 1")
    file, journal = tmp_path / "app.db", tmp_path / f"app.db{suffix}"
    for save in conn.backup, lambda file: transfer.backup(url, file, force=True):
        file.write_bytes(b"old")
        journal.write_bytes(b"pages")
        with pytest.raises(dqlite.OperationalError, match=f"{suffix} belongs to another database"):
            save(file)
        assert (file.read_bytes(), journal.read_bytes()) == (b"old", b"pages")
        journal.write_bytes(b"")
        save(file)
        assert rows_in(file) == 1


def test_metric_has_the_time_of_the_last_complete_backup(tmp_path, until):
    address, admin = free_addresses(2)

    def times():
        with urllib.request.urlopen(f"http://{admin}/metrics") as answer:
            sample = r'^dqlite_last_backup_timestamp_seconds{database="(.*)"} (.*)$'
            return dict(re.findall(sample, answer.read().decode(), re.MULTILINE))

    with dqlite.Node(address, tmp_path / "node", admin_address=admin):
        for name in "failed", "unconfirmed", "app":
            with dqlite.connect(address, database=name) as conn:
                conn.execute("create table t(x)")
        assert backup(f"{address}/failed", "-o", tmp_path / "missing" / "a.db").returncode == 1
        transfer.backup(f"{address}/unconfirmed", tmp_path / "b.db", source=address)
        before = int(time.time())
        transfer.backup(f"{address}/app", tmp_path / "c.db")
        found = until(times)
    with dqlite.Node(address, tmp_path / "node", admin_address=admin) as restarted:
        restarted.wait_ready()
        assert until(times) == found
    assert list(found) == ["app"]
    assert before <= float(found["app"]) <= time.time()
