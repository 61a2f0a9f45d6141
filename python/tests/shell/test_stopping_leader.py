"""The shell and the commands that read while their leader stops."""

from __future__ import annotations

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import dqlite

ROWS = 2000
FILL = f"""CREATE TABLE pages AS
    WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT {ROWS})
    SELECT i, 'row' || hex(randomblob(2000)) AS text FROM n"""


@pytest.fixture
def threads():
    with ThreadPoolExecutor() as threads:
        yield threads


@pytest.fixture
def spawn():
    with ExitStack() as processes:

        def spawn(*arguments):
            command = [sys.executable, "-m", "dqlite", *arguments]
            pipe = subprocess.PIPE
            process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)
            processes.enter_context(process)
            processes.callback(process.kill)
            return process

        yield spawn


@pytest.mark.cluster
def test_shell_goes_on_and_exports_finish(own_trio, threads, spawn, until):
    url = own_trio.url("app")
    with dqlite.connect(url) as conn:
        conn.execute(FILL)
        conn.execute("CREATE TABLE t (a)")

    # Full pipes keep these in the middle of their results.
    readers = [
        spawn("export", url, "--table", "pages", "--format", "csv"),
        spawn("shell", url, "-e", ".dump pages"),
    ]
    for reader in readers:
        assert reader.stdout.readline()

    shell = spawn("shell", url)
    shell.stdin.write("PRAGMA recursive_triggers = ON; INSERT INTO t (rowid) VALUES (41);\n")
    shell.stdin.flush()
    with dqlite.connect(url) as conn:
        until(lambda: conn.execute("SELECT * FROM t").fetchall())

    leader = own_trio.leader()
    stopped = threads.submit(leader.stop)
    own_trio.wait_for_leader(other_than=leader)

    outputs = [threads.submit(reader.stdout.read) for reader in readers]
    for reader, output in zip(readers, outputs, strict=True):
        assert output.result().count("row") == ROWS
        assert reader.wait() == 0, reader.stderr.read()
    stopped.result()

    query = (
        "SELECT last_insert_rowid() || ' ' || recursive_triggers FROM pragma_recursive_triggers;"
    )
    output, errors = shell.communicate(query)
    assert (shell.returncode, output.strip()) == (0, "41 1"), errors
