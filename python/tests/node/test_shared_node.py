"""Several workers on one node: the option `shared`."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

import dqlite

SERVER = """
import os, sys, dqlite
for line in sys.stdin:
    if os.fork() == 0:
        node = dqlite.Node(*sys.argv[1:], shared=True, shared_linger=3600)
        node.start()
        print(node.pid, flush=True)
        os.kill(os.getpid(), 9)
    os.wait()
"""

OLDER_NODE = """#!{python}
# Runs a node that refuses a revoked name with a space or a label, as an older one does.
import json, os, sys
if sys.argv[1] != "shared-supervisor":
    reading, writing = os.pipe()
    if os.fork() == 0:
        for unused in 1, 2, reading:
            os.close(unused)
        for line in sys.stdin:
            message = json.loads(line)
            options = message.get("options", message)
            if set(" =") & set("".join(options.get("tls_revoked", []))):
                options["tls_revoked"] = "not for an older node"
            os.write(writing, json.dumps(message).encode() + b"\\n")
        os._exit(0)
    os.dup2(reading, 0)
os.execv({executable!r}, sys.argv)
"""


@pytest.fixture
def worker(tmp_path, addresses, until):
    """Make workers of one node. The path is too long for the address of a socket."""
    (address,), directory = addresses(1), tmp_path / ("n" * 120)
    with ExitStack() as stack:

        def make(**options):
            given = {"address": address, "shared": True, "shared_linger": 0} | options
            node = dqlite.Node(data_dir=directory, **given)
            stack.callback(node.close)
            node.start()
            return node

        yield make
    until(lambda: not (directory / "workers.sock").exists())


def supervisor_of(node) -> int:
    return int(Path(f"/proc/{node.pid}/stat").read_text().rpartition(")")[2].split()[1])


def test_node_runs_until_its_last_worker_has_left(worker, until):
    with ThreadPoolExecutor() as threads:
        *others, last = nodes = list(threads.map(lambda _: worker(), range(4)))
        # All workers use the same number for their first request.
        answers = threads.submit(last.status), threads.submit(others[0].explain)
        assert "members" in answers[0].result()
        assert "now" in answers[1].result()
    (pid,) = {node.pid for node in nodes}
    for node in others:
        node.stop()
    last.wait_ready()
    with worker() as late:
        assert (late.pid, late.state, late.id) == (pid, "ready", last.id)
    last.stop()
    until(lambda: not Path(f"/proc/{pid}").exists())


def test_node_outlives_killed_workers_and_ends_with_their_server(tmp_path, addresses, until):
    command = [sys.executable, "-c", SERVER, *addresses(1), tmp_path]
    first, second = subprocess.check_output(command, input="\n\n", text=True).split()
    assert first == second
    until(lambda: not Path(f"/proc/{first}").exists())


def test_node_ends_with_a_server_that_nobody_has_waited_for(tmp_path, addresses, until):
    command = [sys.executable, "-c", SERVER, *addresses(1), tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        server.stdin.write(b"\n")
        server.stdin.close()
        node = int(server.stdout.readline())

        until(lambda: not Path(f"/proc/{node}").exists())
        assert "zombie" in Path(f"/proc/{server.pid}/status").read_text()


def test_killed_node_and_killed_supervisor_are_started_again(worker, until):
    events = []
    nodes = worker(), worker(on_event=events.append)
    with nodes[0].connect() as conn:
        conn.execute("CREATE TABLE t AS SELECT 7")
    for victim in (lambda node: node.pid), supervisor_of:
        old = nodes[0].pid
        os.kill(victim(nodes[0]), signal.SIGKILL)
        until(
            lambda old=old: all(it.pid not in {old, None} and it.state == "ready" for it in nodes)
        )
        with nodes[1].connect() as conn:
            assert conn.fetchval("SELECT * FROM t") == 7
    until(lambda: any(event.get("ending") == "killed by SIGKILL" for event in events))
    os.kill(supervisor_of(nodes[0]), signal.SIGTERM)
    until(lambda: all(node.state == "stopped" for node in nodes))


def test_other_options_are_refused_or_logged(worker, addresses, caplog, until):
    first = worker()
    with pytest.raises(dqlite.NodeStartError, match=r"in use by pid .* option `shared`"):
        worker(shared=False)
    with pytest.raises(dqlite.NodeError, match="another value of address"):
        worker(address=addresses(1)[0])
    assert worker(weight=3).pid == first.pid
    until(lambda: "another value of weight;" in caplog.text)
    assert "to each program that starts the node" in caplog.text


def test_worker_adds_its_revoked_names_and_takes_none_away(worker, until):
    first = worker(tls_revoked=["a"])
    first.set(tls_revoked=["a", "b"])
    worker(tls_revoked=["c"])
    worker()
    until(lambda: first.status()["settings"]["tls_revoked"] == ["a", "b", "c"])

    crashed = first.pid
    os.kill(crashed, signal.SIGKILL)
    until(lambda: first.pid not in {crashed, None} and first.status())
    assert first.status()["settings"]["tls_revoked"] == ["a", "b", "c"]


@pytest.mark.parametrize("setter_leaves", [False, True])
def test_revoked_names_survive_a_crash_of_the_supervisor(worker, until, setter_leaves):
    setter, other = worker(tls_revoked=["a"]), worker()
    setter.set(tls_revoked=["b"])
    other.status()  # the reply follows all that the supervisor has sent to this worker before
    if setter_leaves:
        setter.stop()

    crashed = other.pid
    os.kill(supervisor_of(other), signal.SIGKILL)
    until(lambda: other.pid not in {crashed, None} and other.state == "ready")
    assert other.status()["settings"]["tls_revoked"] == ["b"]


@pytest.mark.parametrize("shared", [False, True])
def test_list_that_an_older_node_refuses_is_not_kept(worker, tmp_path, until, shared):
    older = tmp_path / "older"
    executable = str(Path(dqlite.__file__).with_name("_bin") / "dqlite")
    older.write_text(OLDER_NODE.format(python=sys.executable, executable=executable))
    older.chmod(0o700)
    node = worker(executable=older, shared=shared)
    setter = worker(executable=older) if shared else node

    setter.set(tls_revoked=["CN=shop"])
    with pytest.raises(dqlite.NodeError, match="not for an older node"):
        node.set(tls_revoked=["Jane Doe"])

    crashed = node.pid
    os.kill(crashed, signal.SIGKILL)
    until(lambda: node.pid not in {crashed, None} and node.state == "ready")
    assert node.status()["settings"]["tls_revoked"] == ["shop"]


def test_failed_start_reaches_the_worker(worker):
    with pytest.raises(dqlite.NodeStartError, match="/bin/false: exit status: 1"):
        worker(executable="/bin/false")
    with worker(shared=False), pytest.raises(dqlite.NodeStartError, match="in use by pid"):
        worker()
