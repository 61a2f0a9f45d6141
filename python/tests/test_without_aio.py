"""Threads write the log where Linux's asynchronous I/O fails. strace makes it fail for one node."""

import os
import re
import shlex
import shutil
import signal
from pathlib import Path

import pytest

import dqlite
from dqlite._node.diagnostics import executable
from dqlite.testing import free_addresses

pytestmark = pytest.mark.skipif(not shutil.which("strace"), reason="needs strace")


def traced_node(address, directory, *faults):
    """A node whose writes and faults are listed in the file `trace`."""
    strace = ["strace", "-DfyA", "--seccomp-bpf", "-o", str(directory / "trace")]
    strace += ["--trace=io_setup,io_submit,pwritev", *(f"--inject={fault}" for fault in faults)]
    script = directory / "traced"
    script.write_text(f'#!/bin/sh\nexec {shlex.join([*strace, str(executable())])} "$@"\n')
    script.chmod(0o755)
    return dqlite.Node(address, directory / "data", executable=script, restart="never")


def stored_numbers(address, directory):
    with dqlite.Node(address, directory / "data"), dqlite.connect(address, database="app") as conn:
        return [number for (number,) in conn.fetch("select n from t order by n")]


# The second context is that of the first segment: raft has found asynchronous I/O to work by then.
@pytest.mark.parametrize("fault", ["error=ENOSYS", "error=EPERM", "error=EAGAIN:when=2+"])
def test_each_commit_is_a_synchronous_write_of_a_worker_thread(fault, tmp_path, until):
    (address,) = free_addresses(1)
    with (
        traced_node(address, tmp_path, f"io_setup:{fault}") as node,
        dqlite.connect(address, database="app") as conn,
    ):
        conn.execute("create table t(n)")
        for number in range(20):
            conn.execute("insert into t values (?)", [number])

        def writes():
            pattern = r"^(\d+) +pwritev\((\d+)<.*/open-\d+>"
            return re.findall(pattern, (tmp_path / "trace").read_text(), re.MULTILINE)

        until(lambda: len(writes()) > 20)
        rafts_thread = re.search(r"(\d+) +io_setup", (tmp_path / "trace").read_text())[1]
        for thread, descriptor in set(writes()):
            assert thread != rafts_thread
            flags = Path(f"/proc/{node.pid}/fdinfo/{descriptor}").read_text().split()[3]
            assert int(flags, 8) & os.O_DSYNC
        os.kill(node.pid, signal.SIGKILL)
    assert stored_numbers(address, tmp_path) == list(range(20))


def test_commit_whose_write_fails_is_not_acknowledged(tmp_path):
    (address,) = free_addresses(1)
    faults = ["io_setup:error=ENOSYS", "pwritev:error=EIO:when=30+"]  # counted for each thread
    acknowledged = []
    with traced_node(address, tmp_path, *faults), dqlite.connect(address, database="app") as conn:
        conn.execute("create table t(n)")
        with pytest.raises(dqlite.Error):
            for number in range(1000):
                conn.execute("insert into t values (?)", [number])
                acknowledged.append(number)
    assert acknowledged
    # A thread that has not failed yet may have written the last one after all.
    assert stored_numbers(address, tmp_path) in (acknowledged, [*acknowledged, len(acknowledged)])
