"""The wheel of another platform, in that platform's Python. `tests/ports/run` starts these."""

import os
import re
import subprocess
import sys
import sysconfig
from contextlib import ExitStack
from pathlib import Path

import pytest
from failover import wait_until
from installation import FAILOVER, ROOT, example

import dqlite
from dqlite.testing import free_addresses

pytestmark = pytest.mark.timeout(600)

TARGET = os.environ["DQLITE_TEST_TARGET"]
PORTED = Path(dqlite.__file__).parent / "_bin/dqlite"
NATIVE = ROOT / "python/dqlite/_bin/dqlite"
ROWS_PER_NODE = 40


def output(*command, **options):
    return subprocess.check_output(command, text=True, **options)


def test_python_and_node_are_those_of_the_platform():
    assert sysconfig.get_config_var("SOABI").endswith(TARGET.replace("-unknown", ""))
    loaders = re.findall(r"interpreter: (.*)\]", output("readelf", "--program-headers", PORTED))
    assert loaders == ([] if TARGET.endswith("musl") else ["/lib/ld-linux-aarch64.so.1"])


def test_readme_example_runs(tmp_path):
    program = example("python", "dqlite.Node(")
    assert "hello Grace, number 2" in output(sys.executable, "-c", program, cwd=tmp_path)


def test_cluster_survives_its_leader():
    assert output(sys.executable, FAILOVER) == "before after\n"


def test_shell_queries_a_node(tmp_path):
    with dqlite.Node(free_addresses(1)[0], tmp_path) as node:
        shell = [sys.executable, "-m", "dqlite", "shell", f"{node.address}/app"]
        assert "4242" in output(*shell, input="select 42 * 101;\n")


def lead(addresses, node):
    with dqlite.Client(addresses) as client:
        wait_until(lambda: any(member.id == node.id for member in client.cluster()))
        if client.leader() != node.address:
            client.transfer(node.id)
        wait_until(lambda: client.leader() == node.address)


@pytest.mark.parametrize(
    "executables", [(NATIVE, PORTED, PORTED), (PORTED, NATIVE, NATIVE)], ids=["native", "ported"]
)
def test_cluster_of_both_platforms_shares_snapshots_and_entries(executables, tmp_path):
    addresses, rows = free_addresses(3), []
    options = {"cluster": addresses, "snapshot_threshold": 8, "snapshot_trailing": 8}

    def start(n, executable):
        own = {"executable": executable, "initial_state": "existing" if n else "new"}
        node = dqlite.Node(addresses[n], tmp_path / str(n), **own, **options)
        return stack.enter_context(node)

    def write():
        with dqlite.connect(addresses, database="app") as conn:
            conn.execute("create table if not exists t(n, real, text, blob)")
            for n in range(len(rows), len(rows) + ROWS_PER_NODE):
                rows.append((n, -n / 7, f"Zoë ☃ {n}", os.urandom(3000)))
                conn.execute("insert into t values (?, ?, ?, ?)", rows[-1])

    def check(node):
        lead(addresses, node)  # the leader answers from its own copy
        with dqlite.connect(addresses, database="app") as conn:
            assert [tuple(row) for row in conn.fetch("select * from t order by n")] == rows
            assert conn.fetchval("pragma integrity_check") == "ok"

    with ExitStack() as stack:
        nodes = [start(0, executables[0])]
        write()  # more than the log keeps, so the others need a snapshot
        nodes += [start(n, executables[n]) for n in (1, 2)]
        with dqlite.Client(addresses) as client:
            wait_until(lambda: [one.role for one in client.cluster()] == [dqlite.Role.VOTER] * 3)
        for node in nodes:
            check(node)
            write()
    # Each directory goes to a node of the other platform.
    with ExitStack() as stack:
        swapped = [NATIVE if executable == PORTED else PORTED for executable in executables]
        for node in [start(n, executable) for n, executable in enumerate(swapped)]:
            check(node)
