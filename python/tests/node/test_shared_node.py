"""Several workers on one node: the option `shared`."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import dqlite

SECRET = "b7e4a90c52d1436f8e0b6fd93c7a1258"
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

NEWER_NODE = """#!/bin/sh
[ "$1" = --version ] && exec echo dqlite 99.0.0
IS_NEWER=1 exec "{executable}" "$@"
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


def test_other_address_is_refused(worker, addresses):
    worker()
    with pytest.raises(dqlite.NodeStartError, match=r"in use by pid .* option `shared`"):
        worker(shared=False)
    with pytest.raises(dqlite.NodeError, match="another value of address"):
        worker(address=addresses(1)[0])


def test_other_secret_is_refused_and_a_copy_is_not(worker, tmp_path):
    for name, text in ("one", SECRET), ("copy", SECRET), ("other", SECRET[::-1]):
        (tmp_path / name).write_text(text + "\n")
    first = worker(secret_file=tmp_path / "one")

    assert worker(secret_file=tmp_path / "copy").pid == worker(secret=SECRET).pid == first.pid
    for other in {"secret_file": tmp_path / "other"}, {}:
        with pytest.raises(dqlite.NodeStartError, match="another value of secret"):
            worker(**other)


def test_node_restarts_after_the_file_of_its_secret_was_deleted(worker, tmp_path):
    for name in "old", "new":
        (tmp_path / name).write_text(SECRET)
    worker(secret_file=tmp_path / "old").wait_ready()
    (tmp_path / "old").unlink()

    assert weight_of(worker(secret_file=tmp_path / "new", weight=3)) == 3


def test_lingering_node_gives_way_to_another_address(worker, addresses):
    worker(shared_linger=3600).stop()
    (address,) = addresses(1)
    assert worker(address=address).status()["node"]["address"] == address


def test_lingering_node_ends_with_its_directory(worker, until):
    node = worker(shared_linger=3600)
    pid = node.pid
    node.stop()

    # The node still runs. It may create a file, such as its reserve, during a removal.
    def is_removed():
        shutil.rmtree(node.data_dir, ignore_errors=True)
        return not Path(node.data_dir).exists()

    until(is_removed)
    until(lambda: not Path(f"/proc/{pid}").exists())


def weight_of(node) -> int:
    with dqlite.Client(node) as client:
        return client.describe(node.address).weight


def test_node_gets_a_named_option_and_keeps_it(worker, until):
    first = worker()
    second = worker(weight=3, network_latency_ms=30)
    assert weight_of(second) == 3
    pid = second.pid
    second.stop()

    assert worker().pid == pid
    os.kill(supervisor_of(first), signal.SIGKILL)
    until(lambda: first.pid not in {pid, None} and first.state == "ready")
    assert weight_of(first) == 3


def test_option_that_can_change_at_run_time_needs_no_restart(worker, until):
    first = worker()
    assert worker(slow_statement_ms=7).pid == first.pid
    until(lambda: first.status()["settings"]["slow_statement_ms"] == 7)
    assert first.restarts == 0


def test_workers_that_disagree_restart_the_node_once(worker, caplog, until):
    server, old, new = worker(), worker(weight=1), worker(weight=2)
    until(lambda: "another value of weight;" in caplog.text)
    until(lambda: "another value of weight;" in str(server.status()["settings_warnings"]))
    assert weight_of(new) == 1

    old.stop()
    until(lambda: server.restarts == 2 and server.state == "ready")
    new.stop()
    for weight in 1, 2, 1:
        with worker(weight=weight):
            assert (weight_of(server), server.restarts) == (2, 2)


def test_former_options_go_on_if_the_new_ones_do_not_start(worker, until):
    first = worker(weight=3)
    for _ in range(4):
        with pytest.raises(dqlite.NodeStartError, match=r"former settings.*\(extensions\)"):
            worker(extensions=["/no/such/extension.so"])
        until(lambda: first.state == "ready")

    # Two trials, and two returns to the former options.
    assert (weight_of(first), first.restarts) == (3, 4)


def test_each_failing_program_has_its_own_pause(worker, until):
    first = worker()
    for name in ["/no/such/one.so", "/no/such/other.so"] * 3:
        with pytest.raises(dqlite.NodeStartError, match="former settings") as raised:
            worker(extensions=[name])
        assert raised.value.is_rejected
        until(lambda: first.state == "ready")

    assert first.restarts == 8


def test_node_gets_a_newer_version_and_keeps_it(worker, tmp_path):
    newer = tmp_path / "newer"
    newer.write_text(NEWER_NODE.format(executable=dqlite.node.EXECUTABLE))
    newer.chmod(0o700)

    def is_newer(node):
        return b"IS_NEWER" in Path(f"/proc/{node.pid}/environ").read_bytes()

    assert not is_newer(worker())
    with worker(executable=newer) as upgraded:
        assert is_newer(upgraded)
    assert is_newer(worker(weight=1))


def test_archive_gets_the_keys_of_the_worker_that_names_it(worker, monkeypatch, addresses):
    monkeypatch.delenv("AWS_ACCESS_KEY_ID", raising=False)
    monkeypatch.setenv("AWS_SESSION_TOKEN", "of-the-script")
    worker()

    monkeypatch.delenv("AWS_SESSION_TOKEN")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "of-the-server")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    server = worker(archive=f"s3://bucket/app?endpoint=http://{addresses(1)[0]}")

    variables = Path(f"/proc/{server.pid}/environ").read_text().split("\0")
    assert [it for it in variables if "=of-the-" in it] == ["AWS_ACCESS_KEY_ID=of-the-server"]


def test_node_restarts_after_its_executable_was_deleted(worker, tmp_path, until):
    old_release = Path(shutil.copy(dqlite.node.EXECUTABLE, tmp_path))
    node = worker(executable=old_release)
    old_release.unlink()

    for victim in (lambda node: node.pid), supervisor_of:
        old = node.pid
        os.kill(victim(node), signal.SIGKILL)
        until(lambda old=old: node.pid not in {old, None} and node.state == "ready")


def test_stop_of_the_supervisors_service_is_no_stop_for_all(worker, until):
    node = worker()
    old = node.pid
    supervisor = supervisor_of(node)
    os.kill(old, signal.SIGTERM)
    with suppress(ProcessLookupError):
        os.kill(supervisor, signal.SIGTERM)
    until(lambda: node.pid not in {old, None} and node.state == "ready")


@pytest.mark.parametrize("shared", [False, True])
def test_kills_are_logged_and_do_not_use_up_the_default_limit(worker, caplog, until, shared):
    node = worker(shared=shared)
    for _ in range(7):
        old = node.pid
        os.kill(old, signal.SIGKILL)
        until(lambda old=old: node.pid not in {old, None} and node.state == "ready")
        time.sleep(0.5)  # a shorter run would double the next delay

    until(lambda: caplog.text.count("killed by SIGKILL") == 7)


@pytest.mark.parametrize("shared", [False, True])
def test_node_without_restarts_stays_down_and_logs_that(worker, caplog, until, shared):
    node = worker(shared=shared, restart="never")
    os.kill(node.pid, signal.SIGKILL)
    until(lambda: node.state == "failed" and "stays down: killed by SIGKILL" in caplog.text)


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


def test_failed_start_reaches_the_worker(worker):
    with pytest.raises(dqlite.NodeStartError, match="/bin/false: exit status: 1"):
        worker(executable="/bin/false")
    with (
        worker(shared=False),
        pytest.raises(dqlite.NodeStartError, match="in use by pid") as raised,
    ):
        worker()
    assert not raised.value.is_rejected
