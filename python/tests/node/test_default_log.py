"""What a program prints if it has not configured a log: all failures, and nothing else."""

from __future__ import annotations

import resource
import secrets
import subprocess
import sys

import pytest

FAILING_JOB = """
import sys, dqlite

def send(job):
    raise RuntimeError("the mail server is down")

with dqlite.ConnectionPool(sys.argv[1]) as pool:
    pool.queue("mail").put("hello")
    dqlite.run_worker({pool.queue("mail", attempts=1): send}, burst=True)
"""

WARNING_NODE = """
import sys, dqlite

with dqlite.Node(sys.argv[1], sys.argv[2], trace_sql="warn") as node, node.connect("app") as conn:
    conn.fetchval("SELECT 1 AS marked")
"""

STARTS_AND_STOPS = """
import sys, dqlite

folder, secret, *members = sys.argv[1:]
nodes = [
    dqlite.Node(address, f"{folder}/{number}", cluster=members, secret=secret or None)
    for number, address in enumerate(members)
]
for is_leader_last in (False, True):
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_ready(survives=1)
    for node in sorted(nodes, key=lambda it: it.is_leader == is_leader_last):
        node.stop()
"""

# These depend on the load of the machine, and not on the program.
OF_PRESSURE = ("is short", "is slow", "are short", "the first start waits")


def stderr_of(program: str, *arguments: object) -> str:
    command = [sys.executable, "-c", program, *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=110).stderr


def test_failed_job_is_printed(url):
    assert "RuntimeError: the mail server is down" in stderr_of(FAILING_JOB, url)


def test_warning_of_the_node_is_printed_once(addresses, tmp_path):
    assert stderr_of(WARNING_NODE, addresses(1)[0], tmp_path).count("marked") == 1


def test_level_of_the_logger_silences_the_node(addresses, tmp_path):
    quiet = "import logging; logging.getLogger('dqlite').setLevel(logging.ERROR)"
    assert stderr_of(quiet + WARNING_NODE, addresses(1)[0], tmp_path) == ""


@pytest.mark.parametrize("has_secret", [False, True])
def test_start_and_stop_of_a_cluster_print_nothing(addresses, tmp_path, has_secret):
    secret = secrets.token_hex(32) if has_secret else ""
    lines = stderr_of(STARTS_AND_STOPS, tmp_path, secret, *addresses(3)).splitlines()
    assert [line for line in lines if not any(it in line for it in OF_PRESSURE)] == []


def test_rust_program_without_a_subscriber_prints_the_warnings_of_its_nodes():
    def allow_few_files() -> None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (512, 512))

    # This command starts its nodes as the README's program does.
    command = [sys.executable, "-m", "dqlite", "play"]
    done = subprocess.run(
        command, input="", capture_output=True, text=True, check=True, preexec_fn=allow_few_files
    )
    assert done.stderr.count("the limit of descriptors allows") == 3
    assert "joining" not in done.stderr
