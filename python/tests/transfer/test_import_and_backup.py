"""Imports, backups, restores and exports as functions, on real nodes."""

from __future__ import annotations

import sqlite3
import subprocess
import threading
from contextlib import closing

import pytest

import dqlite
from dqlite import transfer
from dqlite._node.diagnostics import executable
from dqlite.testing import Cluster
from dqlite.testing._cluster import free_addresses

pytestmark = pytest.mark.cluster


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path / "cluster") as cluster:
        yield cluster


@pytest.fixture
def old(tmp_path):
    with sqlite3.connect(tmp_path / "old.db") as old:
        old.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
        old.executemany("INSERT INTO t (v) VALUES (?)", [(f"=v{n}",) for n in range(500)])
    old.close()
    return tmp_path / "old.db"


def test_data_goes_in_and_out(cluster, old, tmp_path):
    target = cluster.url("app")
    # Beside another table, rows are copied.
    with dqlite.connect(target) as conn:
        conn.execute("CREATE TABLE other (v)")
    seen: list[transfer.Progress] = []
    done = transfer.import_file(old, target, progress=seen.append)
    assert (done.rows, done.tables, done.compared) == (500, 1, True)
    assert {"copying", "comparing"} <= {one.phase for one in seen}
    assert seen[-1].done == seen[-1].total == 500
    saved = transfer.backup(target, tmp_path / "new.db.lz4", source="leader", compress=True)
    assert saved.leader
    assert transfer.restore(saved.file, cluster.url("copy")).rows == 500
    written = transfer.export(target, tmp_path / "t.csv", table="t")
    assert (written.rows, written.formulas) == (500, 500)


def test_backup_of_a_follower_can_have_every_write(cluster, old, tmp_path):
    target = cluster.url("app")
    transfer.import_file(old, target)
    with dqlite.connect(target) as conn:
        for number in range(3):
            conn.execute("INSERT INTO t (v) VALUES (?)", number)
            saved = transfer.backup(target, tmp_path / f"{number}.db", fresh=True)
            assert not saved.leader
            with closing(sqlite3.connect(saved.file)) as copy:
                assert copy.execute("SELECT v FROM t ORDER BY id DESC").fetchone() == (number,)
        schema = conn.fetch("SELECT name FROM sqlite_schema")
    assert [name for (name,) in schema] == ["t"]
    with pytest.raises(dqlite.OperationalError, match="there is no database none"):
        transfer.backup(cluster.url("none"), tmp_path / "none.db", fresh=True)


def test_backup_becomes_the_first_node_of_a_cluster(old, tmp_path):
    first, second = free_addresses(2)
    # The engine has pages of another size, and a write-ahead log.
    with closing(sqlite3.connect(old)) as file:
        file.executescript("PRAGMA page_size = 1024; VACUUM; PRAGMA journal_mode = WAL")
    made = transfer.create_node(old, tmp_path / "n1", first, database="app")
    assert (made.address, made.database) == (first, "app")
    with (
        dqlite.Node(first, tmp_path / "n1"),
        dqlite.Node(second, tmp_path / "n2", cluster=[first]) as joined,
    ):
        joined.wait_ready()
        with dqlite.connect(f"dqlite://{first},{second}/app") as conn:
            assert conn.fetchval("SELECT count(v) FROM t") == 500
            conn.execute("INSERT INTO t (v) VALUES (1)")
        with pytest.raises(transfer.ExistingDataError, match="in use"):
            transfer.create_node(old, tmp_path / "n1", first)
    with pytest.raises(transfer.ExistingDataError, match="has the data of a node already"):
        transfer.create_node(old, tmp_path / "n1", first)


@pytest.mark.namespaces
@pytest.mark.parametrize(
    "protect",
    # In a user namespace of its own, even root must obey the permissions.
    ["chmod 555 . && exec unshare --user", "mount -o bind,ro . . && cd $PWD && exec"],
    ids=["permissions", "mount"],
)
def test_file_in_wal_mode_in_a_read_only_directory_is_refused_with_advice(old, tmp_path, protect):
    with closing(sqlite3.connect(old)) as file:
        file.execute("PRAGMA journal_mode = WAL")
    source = tmp_path / "source"
    source.mkdir()
    old.rename(source / "old.db")

    shell = ["unshare", "--map-root-user", "--mount", "sh", "-c", f'{protect} "$@"', "sh"]
    restore = [executable(), "restore", "old.db", "app", "--into", tmp_path / "n1"]
    command = [*shell, *restore, "--address", free_addresses(1)[0]]
    done = subprocess.run(command, cwd=source, capture_output=True, text=True, check=False)
    source.chmod(0o755)

    assert done.returncode == 1
    assert "to a directory in which you may write" in done.stderr


def test_errors_are_typed(cluster, old, tmp_path):
    target = cluster.url("app")
    transfer.import_file(old, target)
    with pytest.raises(transfer.ExistingDataError, match="has the table t already"):
        transfer.import_file(old, target)
    with pytest.raises(dqlite.ProgrammingError, match="colour"):
        transfer.import_file(old, target, colour="red")
    (tmp_path / "bad.db").write_text("no database")
    with pytest.raises(dqlite.DataError, match="not an SQLite database"):
        transfer.restore(tmp_path / "bad.db", target)

    def stop(_: object) -> None:
        raise KeyError

    with pytest.raises(KeyError):
        transfer.import_file(old, cluster.url("other"), progress=stop)


@pytest.mark.long
def test_backup_of_a_connection_survives_a_killed_leader(cluster, tmp_path):
    with dqlite.connect(cluster.url("app")) as conn:
        conn.execute("CREATE TABLE t (v)")
        conn.bulk_load("t", ([b"x" * 100_000] for _ in range(200)))
        killer = threading.Timer(0.02, cluster.kill)
        killer.start()
        conn.backup(tmp_path / "new.db")
        killer.join()
    with sqlite3.connect(tmp_path / "new.db") as copy:
        assert copy.execute("SELECT count(*) FROM t").fetchone() == (200,)
    copy.close()


@pytest.mark.needs("strace")
def test_import_copies_nothing_from_a_temporary_file_that_the_disk_has_lost(conn, url, tmp_path):
    (tmp_path / "t.csv").write_text("v\n1\n")
    strace = ["strace", "-f", "-o", tmp_path / "trace", "-e", "inject=fdatasync:error=EIO"]
    command = [*strace, executable(), "import", tmp_path / "t.csv", url]

    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert "the disk has not stored" in ended.stderr
    assert ended.returncode != 0
    assert conn.fetch("SELECT name FROM sqlite_schema") == []
