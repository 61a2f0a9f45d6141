"""Each file operation of a node fails in turn, as in SQLite's I/O error tests.

A run begins with a copy of prepared directories. The node starts, works and stops with the fault,
and may give up at any point. It must then start without help, with every acknowledged write.
"""

import errno
import itertools
import os
import random
import re
import shlex
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import dqlite
from dqlite._node.diagnostics import executable
from dqlite.testing import Cluster

# The error, and the number of consecutive operations that get it. Error 0 kills the process.
FAULTS = {"crash": (0, 1), "once": (errno.EIO, 1), "lasting": (errno.ENOSPC, 1 << 30)}
# The number of nodes, the writes that the first one has missed, and whether it keeps its files.
SCENARIOS = {
    "bootstrap": (1, 0, False),
    "alone": (1, 0, True),
    "truncation": (3, 1, True),
    "installation": (3, 40, True),
    "join": (3, 40, False),
}
OPTIONS = {
    "snapshot_threshold": 8,
    "snapshot_trailing": 8,
    "restart": "never",
    "on_damage": "fail",
    "handover_timeout": 0,
    "ready_grace": 0,
    "roles_interval": 0.1,
    "stop_timeout": 2,
}
LOCAL = {"consistency": "local", "timeout": 1, "connect_timeout": 1}
# A node with a fault may never answer. The checks do not depend on how far it gets.
FAULT_TIMEOUT_S = 2
TIMEOUT_S = 60


@pytest.fixture(scope="session")
def library(tmp_path_factory):
    built = tmp_path_factory.mktemp("faults") / "faults.so"
    source = Path(__file__).with_name("faults.c")
    subprocess.run(["cc", "-Wall", "-Werror", "-shared", "-fPIC", "-o", built, source], check=True)
    return built


def kill(node):
    os.kill(node.pid, signal.SIGKILL)
    node.stop()


def start(nodes):
    with ThreadPoolExecutor() as threads:
        list(threads.map(dqlite.Node.start, nodes))


def insert(addresses, numbers, timeout=TIMEOUT_S):
    """Yields the numbers that are acknowledged."""
    with dqlite.connect(addresses, timeout=timeout, connect_timeout=timeout) as conn:
        conn.execute("create table if not exists t (n)")
        for number in numbers:
            conn.execute("insert into t values (?)", [number])
            yield number


def own_rows(node, wanted, timeout):
    """The rows of this node, once it has those that are wanted or the time is over."""
    deadline, rows = time.monotonic() + timeout, set()
    while not wanted <= rows and node.is_running and time.monotonic() < deadline:
        # A node without data would send the client to another one.
        if node.role == "voter":
            with suppress(dqlite.Error), node.connect("default", **LOCAL) as conn:
                rows = {number for (number,) in conn.fetch("select n from t")}
        time.sleep(0.01)
    return rows


def prepare(directory, size, missed, keeps_files):
    """The first node is killed with an entry that only it has. The others then write on."""
    with Cluster(directory, size, **OPTIONS) as cluster:
        first, *others = cluster.nodes
        rows = set(insert(cluster.addresses, range(20)))
        if others:
            with dqlite.connect(cluster.addresses, timeout=0.2) as conn:
                assert cluster.leader() is first
                for node in others:
                    kill(node)
                with pytest.raises(dqlite.Error):
                    conn.execute("insert into t values (-1)")
        kill(first)
        if others:
            start(others)
            rows.update(insert(cluster.addresses, range(100, 100 + missed)))
    if not keeps_files:
        shutil.rmtree(directory / "n1")
    return cluster.addresses, rows if keeps_files or others else set()


def faulty_executable(place, library, fault, number):
    error, count = FAULTS[fault]
    settings = {"FIRST": number, "LAST": number + count - 1, "ERRNO": error}
    settings |= {"DIRECTORY": place / "n1", "LOG": place / "failed"}
    words = [f"LD_PRELOAD={library}", *(f"FAULT_{name}={it}" for name, it in settings.items())]
    script = place / "faulty"
    script.write_text(f'#!/bin/sh\nexec env {shlex.join([*words, str(executable())])} "$@"\n')
    script.chmod(0o755)
    return script


def run(place, addresses, rows, script):
    with ExitStack() as nodes:

        def node(index, **options):
            directory = place / f"n{index + 1}"
            made = dqlite.Node(addresses[index], directory, cluster=addresses, **OPTIONS, **options)
            nodes.callback(made.close)
            return made

        start([node(index) for index in range(1, len(addresses))])
        events = []
        faulty = node(0, executable=script, on_event=events.append)
        with suppress(dqlite.Error):
            faulty.start()
            own_rows(faulty, rows, FAULT_TIMEOUT_S)
        for numbers in (range(200, 210), range(210, 220)):
            with suppress(dqlite.Error):
                rows.update(insert(addresses, numbers, FAULT_TIMEOUT_S) if faulty.pid else ())
        faulty.close()

        healthy = node(0)
        healthy.start()
        rows.update(insert(addresses, [300]))
        found = own_rows(healthy, {300}, TIMEOUT_S)
        assert rows <= found <= rows | set(range(200, 220))
        assert not list(place.glob("n1/corrupt-*"))
    crashes = [event for event in events if re.search("SIG(ABRT|SEGV)|panicked", str(event))]
    assert not crashes, crashes[0]
    doctor = subprocess.run(
        [executable(), "doctor", place / "n1"], capture_output=True, check=False
    )
    assert doctor.returncode == 0, doctor.stdout.decode()


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_no_failed_file_operation_loses_a_write(scenario, fault, library, tmp_path):
    addresses, rows = prepare(tmp_path / "prepared", *SCENARIOS[scenario])
    failures = []

    # Each sample begins at another operation, so that the runs together try all of them.
    step = int(os.environ.get("STEP", "1"))
    for number in itertools.count(random.randint(1, step), step):
        place = tmp_path / str(number)
        subprocess.run(["cp", "-a", "--sparse=always", tmp_path / "prepared", place], check=True)
        script, failure = faulty_executable(place, library, fault, number), None
        try:
            run(place, addresses, set(rows), script)
        except (AssertionError, dqlite.Error) as error:
            failure = error
        if not (place / "failed").exists():
            assert failure is None
            break
        operation = (place / "failed").read_text().splitlines()[0]
        # This file shows the progress.
        with (tmp_path / "runs").open("a") as runs:
            print(number, operation, repr(failure or "ok"), file=runs)
        if failure:
            failures.append(f"{number} {operation}: {failure}")
        else:
            shutil.rmtree(place)
    assert number > 100, "the library sees too few operations"
    assert not failures, "\n".join(failures)
