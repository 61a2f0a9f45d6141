"""A client may pause in a large result for as long as its machine lives."""

from __future__ import annotations

import subprocess
import sys
import time

import pytest

import dqlite

ROWS = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT {}) "
ROWS += "SELECT zeroblob(1000) FROM n"
SECRET = "b7e4a90c52d1436f8e0b6fd93c7a1258"

# It runs in a network namespace, whose loopback it takes down.
DEAD_READER = f"""
import subprocess, sys, time
import dqlite

subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
with dqlite.Node("127.0.0.1:9001", sys.argv[1], keepalive=(1, 1, 1)) as node:
    node.wait_ready()
    reader = dqlite.connect("127.0.0.1:9001/app", name="reader")
    cursor = reader.execute({ROWS!r}.format(int(sys.argv[2])))
    cursor.fetchone()

    def clients():
        return node.status()["connections"]["clients"]

    time.sleep(4)  # twice the user timeout
    assert clients() == 1
    subprocess.run(["ip", "link", "set", "lo", "down"], check=True)
    while clients():
        time.sleep(0.1)
"""


@pytest.mark.long
@pytest.mark.parametrize("secret", [None, SECRET])
@pytest.mark.parametrize("count", [1_500, 50_000], ids=["in the socket", "in the node"])
def test_reader_gets_all_rows_after_a_pause(addresses, tmp_path, count, secret):
    (address,) = addresses(1)
    options = {"progress_timeout": 0.2, "keepalive": (1, 1, 1), "secret": secret}
    with (
        dqlite.Node(address, tmp_path, **options),
        dqlite.connect(f"{address}/app", secret=secret) as conn,
    ):
        conn.execute("BEGIN IMMEDIATE")
        cursor = conn.execute(ROWS.format(count))
        cursor.fetchone()

        time.sleep(5)  # more than twice the user timeout
        assert len(cursor.fetchall()) == count - 1
        conn.execute("COMMIT")


@pytest.mark.long
@pytest.mark.parametrize("count", [1_500, 50_000], ids=["in the socket", "in the node"])
def test_paused_reader_loses_the_write_lock_to_a_writer(addresses, tmp_path, count):
    (address,) = addresses(1)
    with (
        dqlite.Node(address, tmp_path, progress_timeout=0.2),
        dqlite.connect(f"{address}/app") as reader,
        dqlite.connect(f"{address}/app", busy_timeout=40) as writer,
    ):
        reader.execute("BEGIN IMMEDIATE")
        cursor = reader.execute(ROWS.format(count))
        cursor.fetchone()

        writer.execute("CREATE TABLE t (x)")
        with pytest.raises(dqlite.ConnectionFailedError):
            cursor.fetchall()
            reader.execute("CREATE TABLE of_reader (x)")


@pytest.mark.long
@pytest.mark.namespaces
@pytest.mark.needs("ip")
@pytest.mark.parametrize("count", [1_500, 50_000], ids=["in the socket", "in the node"])
def test_reader_whose_machine_is_silent_is_removed(tmp_path, count):
    command = ["unshare", "--map-root-user", "--net", sys.executable, "-c", DEAD_READER]
    done = subprocess.run(
        [*command, tmp_path, str(count)], capture_output=True, text=True, timeout=50, check=False
    )
    assert done.returncode == 0, done.stderr
