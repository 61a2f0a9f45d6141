"""Copies of a larger database: interrupted by signals, dead nodes and full disks, and in memory."""

from __future__ import annotations

import contextlib
import json
import os
import resource
import signal
import sqlite3
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import dqlite
from dqlite import transfer
from dqlite._node.diagnostics import executable
from dqlite.testing import Cluster

pytestmark = pytest.mark.cluster

ROWS = 400
ROW_BYTES = 100_000
"""The database is too large for the buffers of sockets, so that a node can die within a copy."""


PEAK = """
import re, sqlite3, sys, dqlite
def peak():
    # getrusage would begin with the peak of the parent process.
    with open("/proc/self/status") as status:
        return int(re.search("VmHWM:(.*)kB", status.read())[1]) * 1024
with dqlite.connect(sys.argv[1]) as conn:
    before = peak()
    conn.backup(sys.argv[2])
    lines = sum(1 for line in conn.iterdump())
    print(lines, peak() - before)
"""
"""Prints the lines of a dump, and how much the memory has grown for the copies."""


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    path = tmp_path_factory.mktemp("old") / "old.db"
    with sqlite3.connect(path) as old:
        old.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
        old.executemany("INSERT INTO t (v) VALUES (randomblob(?))", [(ROW_BYTES,)] * ROWS)
    old.close()
    return path


@pytest.fixture(scope="module")
def cluster(old, tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        transfer.import_file(old, cluster.url("app"))
        yield cluster


def start(*args: object, **options: Any) -> subprocess.Popen[str]:
    """Start the command `dqlite`."""
    pipe = subprocess.PIPE
    command = [executable(), *map(str, args)]
    return subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True, **options)


def received_bytes(folder: Path) -> int:
    """Return the size of the copy that a backup is receiving; 0 if there is none."""
    with contextlib.suppress(FileNotFoundError):
        return sum(file.stat().st_size for file in folder.glob(".dqlite-*/dqlite-copy-*.db"))
    return 0


def start_and_freeze_backup(target: str, folder: Path) -> subprocess.Popen[str]:
    """Return a backup that has received a part of the database, and does not run on."""
    while True:
        backup = start("backup", target, "-o", folder / "new.db", "--json")
        while backup.poll() is None and not received_bytes(folder):
            pass
        backup.send_signal(signal.SIGSTOP)
        if backup.returncode is None:
            os.waitid(os.P_PID, backup.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            if 0 < received_bytes(folder) < ROWS * ROW_BYTES / 2:
                return backup
        # It was faster than this process.
        backup.send_signal(signal.SIGCONT)
        _, errors = backup.communicate()
        assert backup.returncode == 0, errors
        for file in folder.iterdir():
            file.unlink()


@pytest.mark.long
def test_backup_goes_on_at_another_node(cluster, tmp_path):
    leader = cluster.wait_for_leader()
    follower, other = (node for node in cluster.nodes if node is not leader)
    target = f"{follower.address},{other.address},{leader.address}/app"
    backup = start_and_freeze_backup(target, tmp_path)
    cluster.kill(follower)
    backup.send_signal(signal.SIGCONT)
    output, errors = backup.communicate(timeout=60)
    assert backup.returncode == 0, errors
    assert json.loads(output)["source"] != follower.address
    with sqlite3.connect(tmp_path / "new.db") as copy:
        assert copy.execute("SELECT count(*) FROM t").fetchone() == (ROWS,)
    copy.close()


@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_interrupted_backup_leaves_no_file(cluster, tmp_path, number, status):
    backup = start_and_freeze_backup(cluster.url("app"), tmp_path)
    backup.send_signal(number)
    backup.send_signal(signal.SIGCONT)
    _, errors = backup.communicate(timeout=60)
    assert (backup.returncode, errors.strip()) == (status, "dqlite: interrupted")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("options", [[], ["--compress"]], ids=["plain", "compressed"])
def test_backup_without_space_leaves_no_file(cluster, tmp_path, options):
    bytes_ = ROWS * ROW_BYTES // 2
    backup = start(
        *("backup", cluster.url("app"), "-o", tmp_path / "new.db", *options),
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (bytes_, bytes_)),
    )
    _, errors = backup.communicate(timeout=60)
    assert backup.returncode == 1
    assert f"cannot write {tmp_path}/new.db: the size limit of files is reached" in errors
    assert not list(tmp_path.iterdir())


@pytest.mark.long
@pytest.mark.parametrize("command", ["import", "restore"])
def test_interrupted_row_copy_continues(cluster, old, command):
    target = cluster.url(f"{command}ed")
    # The node takes no pages for a database with a table, and this one stops no restore.
    with dqlite.connect(target) as conn:
        conn.execute("CREATE TABLE _dqlite_fence (id INTEGER PRIMARY KEY, n)")
    first = start(command, old, target, "--progress", "json")
    assert first.stderr is not None
    for line in first.stderr:
        event = json.loads(line)
        if event.get("unit") == "rows" and event["done"] > 0:
            break
    first.send_signal(signal.SIGINT)
    _, errors = first.communicate(timeout=60)
    assert first.returncode == 130, errors
    assert "the same command continues" in errors
    second = start(command, old, target, "--json")
    output, errors = second.communicate(timeout=60)
    assert second.returncode == 0, errors
    report = json.loads(output)
    assert (report["rows"], report["continued"], report["compared"]) == (ROWS, True, True)


@pytest.mark.slow
def test_killed_restore_leaves_the_old_database(cluster, old, tmp_path):
    with dqlite.connect(cluster.url("killed")) as conn:
        conn.execute("CREATE TABLE t AS SELECT 1 AS v")
        command = ("restore", old, cluster.url("killed"), "--force", "--progress", "json")
        first = start(*command, cwd=tmp_path)
        assert first.stderr is not None
        for line in first.stderr:
            event = json.loads(line)
            if event.get("total") == old.stat().st_size and event["done"] > 0:
                break
        first.kill()
        first.communicate(timeout=60)
        # It may have been faster than the signal.
        assert conn.fetchval("SELECT count(v) FROM t") in {1, ROWS}
        second = start(*command, cwd=tmp_path)
        _, errors = second.communicate(timeout=60)
        assert second.returncode == 0, errors
        assert conn.fetchval("SELECT count(v) FROM t") == ROWS


def test_scheduled_backups_replace_old_ones(cluster, tmp_path):
    with dqlite.connect(cluster.url("small")) as conn:
        conn.execute("CREATE TABLE t (v)")
    keep = ("--every", "1s", "--keep", "last=2", "--json")
    backups = start("backup", cluster.url("small"), "-o", tmp_path, *keep)
    assert backups.stdout is not None
    files = [Path(json.loads(backups.stdout.readline())["file"]) for _ in range(2)]
    # An attempt that fails does not end the command.
    tmp_path.rename(hidden := tmp_path.with_name("hidden"))
    assert backups.stderr is not None
    assert f"no backup: the directory {tmp_path} is gone" in backups.stderr.readline()
    hidden.rename(tmp_path)
    files += [Path(json.loads(backups.stdout.readline())["file"]) for _ in range(2)]
    backups.send_signal(signal.SIGINT)
    backups.communicate(timeout=60)
    assert backups.returncode == 130
    kept = set(tmp_path.iterdir())
    assert len(kept.intersection(files)) <= 2 == len([one for one in kept if one.suffix == ".db"])
    assert not kept & {one.with_name(f"{one.name}.sha256") for one in files[:2]}


@pytest.mark.long
def test_copies_of_a_connection_need_little_memory(cluster, tmp_path):
    command = [sys.executable, "-c", PEAK, cluster.url("app"), tmp_path / "new.db"]
    output = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    lines, grown = map(int, output.split())
    assert lines == ROWS + 3
    assert grown < ROWS * ROW_BYTES / 3
    assert [one.name for one in tmp_path.iterdir()] == ["new.db"]


@pytest.mark.long
def test_text_is_not_kept_in_memory(cluster, tmp_path, peak_kib_of):
    lines = (f"{number},{'x' * ROW_BYTES}\n" for number in range(ROWS))
    (tmp_path / "rows.csv").write_text("id,text\n" + "".join(lines))
    command = start("import", tmp_path / "rows.csv", cluster.url("text"), "--progress", "json")
    assert command.stderr is not None
    while json.loads(command.stderr.readline())["phase"] != "copying":
        pass
    peak_kib = peak_kib_of(command.pid)
    output, errors = command.communicate(timeout=60)
    assert command.returncode == 0, errors
    assert "400 rows" in output
    assert peak_kib < 19 << 10
