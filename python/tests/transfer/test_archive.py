"""Continuous backups of real clusters to a folder, and restores to a point in time."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import sqlite3
import subprocess
import threading
from contextlib import closing, contextmanager
from datetime import datetime, timezone
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

import dqlite
from dqlite._node.diagnostics import executable
from dqlite.testing import Cluster

pytestmark = pytest.mark.cluster

TABLE = "CREATE TABLE IF NOT EXISTS t (v PRIMARY KEY)"
STORED = Path(__file__).parents[1] / "stored_data"


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(*arguments, status=0):
    done = subprocess.run([executable(), *arguments], capture_output=True, text=True, check=False)
    assert status in {None, done.returncode}, done.stderr
    return done


@contextmanager
def archiver(cluster, *options):
    """Run `dqlite archive` from its first upload to an orderly stop."""
    command = [executable(), "archive", ",".join(cluster.addresses), "-o", "archive", *options]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert any("up to date" in line for line in process.stderr)
            yield process
            process.terminate()
            assert "has all commits until" in process.stderr.read()
            assert process.wait() == 0
        finally:
            process.kill()


def write(cluster, *statements, database="app"):
    with dqlite.connect(cluster.url(database)) as conn:
        for sql in statements:
            conn.run_transaction(lambda conn, sql=sql: conn.execute(sql))


def restored(*options, database="app"):
    """Return the time of the point and the values of `t`; `None` if the restore fails."""
    output = ["-o", "out.db", "--force", "--json"]
    done = run("restore", "archive", database, *output, *options, status=None)
    if done.returncode != 0:
        return None, None
    with closing(sqlite3.connect("out.db")) as file:
        has_table = file.execute("SELECT 1 FROM sqlite_master").fetchone()
        values = [row[0] for row in file.execute("SELECT v FROM t")] if has_table else None
    return json.loads(done.stdout)["time"], values


def time_of(until, values, *options):
    """Wait until the newest point has these values, and return its time."""

    def found():
        time, newest = restored(*options)
        return newest == values and time

    return until(found)


def test_deleted_rows_come_back_after_a_change_of_leader(own_trio, until):
    write(own_trio, TABLE, "INSERT OR IGNORE INTO t VALUES (1)")
    with archiver(own_trio):
        own_trio.flip_leader()
        write(own_trio, "INSERT OR IGNORE INTO t VALUES (2)")
        before = time_of(until, [1, 2])
        write(own_trio, "DELETE FROM t")
        time_of(until, [])
    done = run("restore", "archive", own_trio.url("old"), "--from", "app", "--at", before)
    assert f"app at {before}" in done.stdout
    with dqlite.connect(own_trio.url("old")) as conn:
        assert [row[0] for row in conn.fetch("SELECT v FROM t")] == [1, 2]
    run("restore", "archive", own_trio.url("app"), "--at", before, status=5)
    early = run("restore", "archive", "app", "-o", "x.db", "--at", "2001-01-01T00:00:00Z", status=1)
    assert "begins later" in early.stderr
    report = json.loads(run("archive", "verify", "archive", "--json").stdout)
    assert [database["name"] for database in report["databases"]] == ["app"]
    assert (report["damage"], report["restored_databases"]) == ([], 1)


def test_database_that_sqlite_cannot_check_fully_is_restored(own_trio):
    write(own_trio, TABLE, "REPLACE INTO t VALUES ('a')")
    # The application indexes only some rows.
    write(own_trio, "CREATE VIRTUAL TABLE IF NOT EXISTS found USING fts4(v, content=t)")
    with dqlite.connect(own_trio.url("sorted")) as conn:
        conn.create_collation("backwards", lambda a, b: (a < b) - (a > b))
        conn.execute("CREATE TABLE t (v PRIMARY KEY COLLATE backwards)")
    with archiver(own_trio):
        pass
    assert "only the structure is checked" in run("restore", "archive", "sorted", "-o", "s").stderr
    assert restored()[1] == ["a"]
    assert json.loads(run("archive", "verify", "archive", "--json").stdout)["damage"] == []
    warning = "the full-text index found does not match its content table"
    assert warning in run("backup", own_trio.url("app"), "-o", "backup.db").stderr
    assert warning in run("restore", "backup.db", own_trio.url("copy")).stderr


def test_restored_file_that_fails_the_check_is_kept(own_trio):
    with dqlite.connect(own_trio.url("app")) as conn:
        # The check computes the index with SQLite's own function.
        conn.create_function("abs", 1, lambda _: 0, deterministic=True)
        conn.execute("CREATE TABLE u (v)")
        conn.execute("CREATE INDEX wrong ON u (abs(v))")
        conn.execute("INSERT INTO u VALUES (-1)")
    with archiver(own_trio):
        pass
    assert "out.db.bad" in run("restore", "archive", "app", "-o", "out.db", status=2).stderr
    assert not Path("out.db").exists()
    with closing(sqlite3.connect("out.db.bad")) as file:
        assert file.execute("SELECT v FROM u").fetchall() == [(-1,)]


def test_nodes_archive_with_a_key_until_they_stop(tmp_path, until):
    run("secret", "new", "key")
    key = ["--key-file", "key"]
    with Cluster(tmp_path / "cluster", archive="archive", archive_key_file="key") as cluster:
        write(cluster, TABLE, "REPLACE INTO t VALUES ('confidential')")
        before = time_of(until, ["confidential"], *key)
        cluster.flip_leader()
        write(cluster, "UPDATE t SET v = 'later'")
        time_of(until, ["later"], *key)
        until(lambda: cluster.wait_for_leader().status()["archived_s"])
    assert restored("--at", before, *key) == (before, ["confidential"])
    files = [path for path in Path("archive").rglob("*") if path.is_file()]
    assert files
    assert not any(b"confidential" in path.read_bytes() for path in files)
    assert "is encrypted" in run("archive", "list", "archive", status=64).stderr
    run("archive", "verify", "archive", *key)


def test_keys_rotate_without_a_restart(tmp_path, until):
    old, new = (run("secret", "new").stdout for _ in range(2))
    Path("key").write_text(old)
    with Cluster(tmp_path / "cluster", archive="archive", archive_key_file="key") as cluster:
        write(cluster, TABLE, "REPLACE INTO t VALUES (1)")
        time_of(until, [1], "--key-file", "key")
        Path("key").write_text(new + old)
        cluster.flip_leader()
        write(cluster, "REPLACE INTO t VALUES (2)")
        time_of(until, [1, 2], "--key-file", "key")
    Path("old").write_text(old)
    assert "another key" in run("archive", "list", "archive", "--key-file=old", status=64).stderr


def test_leader_stores_its_commits_before_its_handover(tmp_path, until):
    with Cluster(tmp_path / "cluster") as cluster:
        leader = cluster.wait_for_leader()
        leader.stop()
        # No successor archives, as when all nodes stop.
        with dqlite.Node(leader.address, leader.data_dir, archive="archive") as node:
            node.wait_ready()
            client = dqlite.Client(cluster.addresses)
            until(lambda: node.is_leader or client.transfer(node.id))
            write(cluster, TABLE)
            time_of(until, [])
            write(cluster, "REPLACE INTO t VALUES (1)")
    assert restored()[1] == [1]


def test_all_databases_come_back_from_one_point(addresses, until):
    (address,) = addresses(1)
    with dqlite.Node(address, "old", archive="archive") as node:
        with node.connect("billing") as conn:
            conn.execute("CREATE TABLE t AS SELECT 7 AS v")
        insert(node, 1)
        before = time_of(until, [1])
        insert(node, 2)
    with dqlite.Node(address, "new", archive="archive") as node:
        at = before.replace("T", " ").replace("Z", " UTC")
        assert "2 databases" in run("restore", "archive", address, "--all", "--at", at).stdout
        for name, values in [("app", "1"), ("billing", "7")]:
            with node.connect(name) as conn:
                assert conn.fetchval("SELECT group_concat(v) FROM t") == values
        run("restore", "archive", address, "--all", status=5)
        # The old archive refuses the new cluster.
        until(lambda: node.status()["archive_error"])
        assert "choose another place" in run("cluster", "status", address, status=1).stdout


def truncate(path):
    path.write_bytes(path.read_bytes()[:-1])


def damage_first_file(cluster, until, damage):
    write(cluster, TABLE, "INSERT OR IGNORE INTO t VALUES (1)")
    time_of(until, [1])
    damage(min(Path("archive/recent").glob("[0-9]*")))
    assert restored() == (None, None)


@pytest.mark.parametrize("damage", [Path.unlink, truncate])
def test_a_stop_repairs_what_was_damaged_under_the_archiver(tmp_path, until, damage):
    with Cluster(tmp_path / "one", size=1) as one, archiver(one):
        damage_first_file(one, until, damage)
    assert restored()[1] == [1]


def test_stopping_leader_repairs_its_archive_or_says_that_it_has_not(tmp_path, until, caplog):
    caplog.set_level("INFO", "dqlite.node")
    with Cluster(tmp_path / "one", size=1, archive="archive") as one:
        damage_first_file(one, until, truncate)

    # A node has one second for this, which a busy machine may exceed.
    pattern = "has all commits|may lack the last commits|before the files of the archive"
    if until(lambda: re.search(pattern, caplog.text))[0] == "has all commits":
        assert "all databases are uploaded again" in caplog.text
        assert restored()[1] == [1]


def test_a_stop_stores_the_last_commit_and_damage_is_reported(tmp_path):
    with Cluster(tmp_path / "one", size=1) as one, Cluster(tmp_path / "other", size=1) as other:
        with archiver(one):
            write(one, "CREATE TABLE t (v)", "INSERT INTO t VALUES (1)")
        assert restored()[1] == [1]
        refused = run("archive", other.addresses[0], "-o", "archive", status=64)
        assert "choose another place" in refused.stderr
    newest = max(Path("archive/recent").iterdir())
    newest.write_bytes(newest.read_bytes()[:-1])
    assert f"{newest.name} is corrupt" in run("archive", "verify", "archive", status=2).stderr
    run("restore", "archive", "app", "-o", "new.db", status=2)
    assert not Path("new.db").exists()


@pytest.mark.slow
def test_time_without_an_archiver_is_a_gap(tmp_path, until):
    with Cluster(tmp_path / "cluster", size=1) as cluster:
        write(cluster, "CREATE TABLE t (v)")
        with archiver(cluster) as process:
            process.send_signal(signal.SIGSTOP)
            os.waitpid(process.pid, os.WUNTRACED)
            write(cluster, "INSERT INTO t VALUES (1)")
            stopped = datetime.now(timezone.utc)
            until(lambda: (datetime.now(timezone.utc) - stopped).seconds >= 1)
            within = datetime.now(timezone.utc).isoformat()
            until(lambda: (datetime.now(timezone.utc) - stopped).seconds >= 3)
            process.send_signal(signal.SIGCONT)
    assert json.loads(run("archive", "list", "archive", "--json").stdout)["gaps"]
    assert "gap" in run("restore", "archive", "app", "-o", "x.db", "--at", within, status=1).stderr


def test_a_dropped_database_comes_back(tmp_path, until):
    with Cluster(tmp_path / "cluster", size=1) as cluster, archiver(cluster):
        write(cluster, "CREATE TABLE t (v)", "INSERT INTO t VALUES (1)")
        before = time_of(until, [1])
        run("drop", cluster.url("app"), "--force")
    assert "no database app" in run("restore", "archive", "app", "-o", "x.db", status=1).stderr
    assert restored("--at", before) == (before, [1])


def test_an_archiver_needs_administration_rights(addresses):
    (address,) = addresses(1)
    run("tls", "init", "tls", "--node", address, "--name", "node.ops")
    files = {
        "tls_ca": "tls/ca.pem",
        "tls_cert": "tls/127.0.0.1.pem",
        "tls_key": "tls/127.0.0.1.key",
    }
    with dqlite.Node(address, "data", tls_admin=["*.ops"], **files):
        client = ["--ca", "tls/ca.pem", "--cert", "tls/client.pem", "--key", "tls/client.key"]
        refused = run("archive", address, "-o", "archive", *client, status=64)
    assert "administration rights" in refused.stderr
    assert not Path("archive").exists()


def insert(node, *values):
    with node.connect("app") as conn:
        conn.execute(TABLE)
        for value in values:
            conn.execute("INSERT INTO t VALUES (?)", value)


def copy_directory(name):
    shutil.copytree("data", name, ignore=shutil.ignore_patterns("*.sock", "tmp-*"))


def assert_refused(node):
    command = [executable(), "archive", node.address, "-o", "archive"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert "does not continue the archive" in process.stderr.readline()
            assert process.wait() == 64
        finally:
            process.kill()


def new_timelines(*options):
    report = json.loads(run("archive", "verify", "archive", "--json", *options).stdout)
    return len(report["new_timelines"])


def test_old_copy_is_refused_until_it_is_recovered(addresses, until):
    address, other = addresses(2)
    with dqlite.Node(address, "data", archive="archive") as node:
        insert(node, -2)
        time_of(until, [-2])
        copy_directory("copy")
        insert(node, -1)
        before = time_of(until, [-2, -1])
    with dqlite.Node(other, "copy") as copy:
        # The copy lacks one commit, and its log becomes the longer one.
        insert(copy, *range(30))
        run("archive", "claim", other)
        assert_refused(copy)
    run("recover", "copy", "--force", "--apply")
    with dqlite.Node(other, "copy", archive="archive"):
        time_of(until, [-2, *range(30)])
    with dqlite.Node(address, "data") as node:
        assert_refused(node)
    assert restored("--at", before) == (before, [-2, -1])
    assert new_timelines() == 1


@pytest.mark.parametrize("is_recovered", [False, True])
def test_running_cluster_takes_its_archive_back_from_a_copy(addresses, until, is_recovered):
    address, other = addresses(2)
    with dqlite.Node(address, "data", archive="archive") as node:
        insert(node, 1)
        time_of(until, [1])
        copy_directory("copy")
        if is_recovered:
            run("recover", "copy", "--force", "--apply")
        with dqlite.Node(other, "copy", archive="archive") as copy:
            run("archive", "claim", other)
            until(lambda: copy.status()["archived_s"])
            insert(node, 2)
            time_of(until, [1, 2])
            insert(copy, "test")
            assert_refused(copy)
        assert restored()[1] == [1, 2]
    assert new_timelines() == 1 + is_recovered


def test_former_leader_shows_no_age_of_an_archive(tmp_path, until):
    with Cluster(tmp_path / "cluster", archive="archive") as cluster:
        former = until(lambda: (it := cluster.wait_for_leader()).status()["archived_s"] and it)
        cluster.flip_leader()
        status = former.status()
    assert (status["archives"], status["archived_s"]) == ({}, 0)
    assert len(status["archives_as_leader"]) == 1


def test_current_archive_does_not_hide_a_stale_one(tmp_path, until):
    with Cluster(tmp_path / "cluster", size=1, archive="current") as cluster:
        node, stale = cluster.nodes[0], str(Path.cwd() / "archive")
        with archiver(cluster):
            until(lambda: stale in node.status()["archives"])
        write(cluster, TABLE)

        def has_moved_on():
            write(cluster, "INSERT INTO t VALUES (random())")
            status = node.status()
            return max(status["archives"].values()) > status["archives"][stale] and status

        status = until(has_moved_on)
    assert status["archived_s"] == status["archives"][stale]


def test_other_folder_with_the_same_path_does_not_hide_a_stale_archive(tmp_path, until):
    with Cluster(tmp_path / "cluster", size=1, archive="current") as cluster:
        node, path = cluster.nodes[0], str(Path.cwd() / "archive")
        with archiver(cluster):
            until(lambda: path in node.status()["archives"])
        stale = node.status()["archives"][path]
        Path("archive").rename("of-another-machine")
        write(cluster, TABLE)

        def has_moved_on():
            write(cluster, "INSERT INTO t VALUES (random())")
            return max(node.status()["archives"].values()) > stale

        until(has_moved_on)
        with archiver(cluster):
            pass
        assert node.status()["archives"][path] == stale


def test_archiver_adds_no_entries_to_an_idle_log(tmp_path):
    with Cluster(tmp_path / "cluster", size=1) as cluster:
        positions = []
        for _ in range(2):
            with archiver(cluster):
                positions.append(cluster.nodes[0].status()["raft"]["committed"])
    assert positions[0] == positions[1]


@pytest.mark.needs("xz")
@pytest.mark.parametrize(
    ("commit", "recoveries"),
    [("8937a087", 0), ("a7e9b047", 1), ("ae8cb237", 1), ("6e1904e4", 1), ("550d17ce", 1)],
)
def test_archive_of_a_released_commit_is_restored_and_continued(
    commit, recoveries, addresses, until
):
    """The pack has a node, its encrypted archive with all kinds of files, and the rows by time."""
    unpack = ["tar", "--no-same-owner", "-xf", STORED / f"{commit}-archive.tar.xz"]
    subprocess.run(unpack, check=True)
    history, key = json.loads(Path("facts.json").read_text()), ["--key-file", "key"]
    assert restored(*key)[1] == [1, 2, 3]
    with dqlite.Node(addresses(1)[0], "data", archive="archive", archive_key_file="key") as node:
        insert(node, 4)
        run("archive", "claim", node.address)
        history[time_of(until, [1, 2, 3, 4], *key)] = [1, 2, 3, 4]
    run("archive", "compact", "archive", "--keep", "7d", *key)
    assert new_timelines(*key) == recoveries
    for time, values in history.items():
        assert restored("--at", time, *key) == (time, values)


def test_errors_show_no_password_of_a_place(monkeypatch):
    class Refusing(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_error(403)

    with HTTPServer(("127.0.0.1", 0), Refusing) as server:
        host = f"127.0.0.1:{server.server_port}"
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "hunter2")
        monkeypatch.setenv("AWS_ENDPOINT_URL_S3", f"http://me:hunter2@{host}")
        threading.Thread(target=server.serve_forever).start()
        try:
            for place, status in [
                ("s3://bucket/prod", 1),
                (f"s3://bucket/prod?endpoint=http://me:a@/hunter2@{host}", 1),
                (f"s3://bucket/prod?endpoint=http://{host}?password=hunter2", 64),
                (f"s3://bucket/prod&endpoint=http://me:hunter2@{host}", 64),
                ("s3://bucket/prod?password=hunter2", 64),
                ("s3://me:hunter2@bucket/prod", 64),
            ]:
                assert "hunter2" not in run("archive", "list", place, status=status).stderr
        finally:
            server.shutdown()


@pytest.mark.parametrize("keep", [90, 3600.0])
def test_short_retention_time_needs_a_unit(addresses, keep):
    with pytest.raises(ValueError, match=f'archive_keep.*"{keep:.0f}d"'):
        dqlite.Node(addresses(1)[0], "data", archive="archive", archive_keep=keep)


@pytest.mark.parametrize("keep", ["90s", "12h", "30d", 86400])
def test_retention_time_with_a_unit_or_of_a_day_is_taken(addresses, until, keep):
    with dqlite.Node(addresses(1)[0], "data", archive="archive", archive_keep=keep) as node:
        until(lambda: node.status()["archived_s"])
