"""All nodes are short of CPU or disk together. The cluster goes on, and says what is short."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import time
from pathlib import Path

import pytest

import dqlite

pytestmark = [pytest.mark.cluster, pytest.mark.long]

EXECUTABLE = Path(dqlite.__file__).with_name("_bin") / "dqlite"
INSERT = "INSERT INTO t VALUES (1)"


@pytest.mark.needs("strace")
def test_slow_disks_elect_a_leader(tmp_path, addresses, caplog, until):
    # Only the syncs of terms and votes are slow, so that the nodes start quickly. Each takes longer
    # than the longest configured election timeout.
    members = addresses(3)
    nodes = []
    for number, address in enumerate(members):
        data, script = tmp_path / str(number), tmp_path / f"slow-{number}"
        strace = ["strace", "--daemonize", "-f", "--seccomp-bpf", "-o", os.devnull]
        strace += ["-P", f"{data}/metadata1", "-P", f"{data}/metadata2"]
        strace += ["-e", "trace=fsync,fdatasync", "-e", "inject=all:delay_exit=650ms"]
        script.write_text(f'#!/bin/sh\nexec {shlex.join([*strace, str(EXECUTABLE)])} "$@"\n')
        script.chmod(0o755)
        nodes.append(dqlite.Node(address, data, cluster=members, executable=str(script)))

    with nodes[0], nodes[1], nodes[2]:
        for node in nodes:
            node.wait_ready(90, survives=1)
        with dqlite.connect(members, database="app", connect_timeout=90, timeout=90) as connection:
            connection.execute("CREATE TABLE t (n)")
            for _ in range(2):
                until(lambda: any(node.is_leader for node in nodes))
                os.kill(next(node for node in nodes if node.is_leader).pid, signal.SIGKILL)
                connection.execute(INSERT)
                for node in nodes:
                    node.wait_ready(90, survives=1)
            assert connection.fetchval("SELECT count(*) FROM t") == 2

        assert max(node.status()["raft"]["sync_s"] for node in nodes) >= 0.65
        until(lambda: "the disk is slow: a sync has taken" in caplog.text)


def test_starved_node_says_that_cpu_is_short(own_trio, caplog, until):
    node = own_trio.nodes[0]

    def starve():
        own_trio.pause(node)
        time.sleep(0.7)
        own_trio.resume(node)
        time.sleep(0.1)
        return "CPU is short" in str(node.status()["shortages"])

    until(starve)
    assert node.status()["raft"]["election_timeout_s"] >= 1.2
    until(lambda: "CPU is short" in caplog.text)

    command = [EXECUTABLE, "cluster", "status", node.address]
    status = subprocess.run(command, capture_output=True, text=True, check=False)
    assert f"on {node.address}, CPU is short" in status.stdout


def test_long_time_without_a_leader_is_a_warning(own_trio, caplog, until):
    for node in own_trio.nodes[1:]:
        node.stop()
    until(lambda: "has found no leader for 10 s" in caplog.text)
