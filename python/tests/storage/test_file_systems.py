"""Nodes on file systems that are read-only or hang. Mounts are made in private namespaces."""

from __future__ import annotations

import contextlib
import ctypes
import os
import subprocess
import sys
from pathlib import Path

import pytest

import dqlite

pytestmark = pytest.mark.long

PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT = 17, 0x4206, 0x4207
WAIT_FOR_THREADS = 0x40000000
RAFT_THREAD = "dqlite-raft"

READ_ONLY_ROOT = """
mount --bind "$1" "$1"
for place in /tmp /var/tmp /usr/tmp; do
  [ ! -d $place ] || { mount --rbind $place $place; mount -o remount,bind,ro $place; }
done
cd /tmp
unset TMPDIR SQLITE_TMPDIR
shift
exec "$@"
"""
"""Runs a command for which SQLite finds no temporary directory. The directory $1 stays writable."""


@contextlib.contextmanager
def running(command):
    """Run a process until the end of the block."""
    with subprocess.Popen(command) as process:
        try:
            yield
        finally:
            process.kill()


@contextlib.contextmanager
def hanging_raft(pid):
    """Stop raft's thread, as a call to a hanging disk does. The other threads go on."""
    tasks = Path(f"/proc/{pid}/task").iterdir()
    thread = min(int(t.name) for t in tasks if (t / "comm").read_text().strip() == RAFT_THREAD)
    ptrace = ctypes.CDLL(None).ptrace
    if ptrace(PTRACE_SEIZE, thread, None, None):
        pytest.skip("this user may not trace processes")
    try:
        assert ptrace(PTRACE_INTERRUPT, thread, None, None) == 0
        os.waitpid(thread, WAIT_FOR_THREADS)
        yield
    finally:
        if ptrace(PTRACE_DETACH, thread, None, None):
            os.waitpid(thread, WAIT_FOR_THREADS)  # the watchdog has ended the process


def serve(address, directory):
    """Return the command of a node."""
    return [sys.executable, "-m", "dqlite", "serve", "--address", address, "--data-dir", directory]


@pytest.mark.namespaces
def test_large_sort_needs_only_the_data_directory(tmp_path, addresses, until):
    unshare = ["unshare", "--map-root-user", "--mount"]
    script = [*unshare, "sh", "-ec", READ_ONLY_ROOT, "sh", tmp_path]
    (address,) = addresses(1)
    with (
        running([*script, *serve(address, tmp_path / "node")]),
        until(lambda: dqlite.connect(address)) as conn,
    ):
        # 12 MB, far more than SQLite sorts in its cache.
        numbers = "with recursive c(i) as (select 1 union all select i + 1 from c limit 3000)"
        groups = "select count(*) from (select 1 from c group by hex(randomblob(2000)))"
        assert conn.fetchval(f"{numbers} {groups}") == 3000


@pytest.mark.cluster
def test_replaced_leader_with_hanging_disk_answers_no_reads(own_trio, until):
    old = own_trio.leader()
    others = [node.address for node in own_trio.nodes if node is not old]
    with dqlite.connect(own_trio.addresses, timeout=60) as reader:
        reader.execute("create table t as select 1 as a")
        assert [reader.fetchval("select a from t") for _ in range(5)] == [1] * 5  # now prepared
        assert reader.address == old.address
        with hanging_raft(old.pid):
            with dqlite.Client(others, connect_timeout=1) as client:
                until(lambda: client.leader() in others)
            with dqlite.connect(others) as writer:
                writer.execute("update t set a = 2")
            assert reader.fetchval("select a from t") == 2
