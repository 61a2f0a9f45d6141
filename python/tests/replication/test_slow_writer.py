"""Each planned change of the leader waits for a slow holder of the write lock, by default."""

from __future__ import annotations

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import dqlite

pytestmark = [pytest.mark.long, pytest.mark.cluster]

PAYMENT_S = 3
"""The drain has 5 s, so a busy machine has time to spare."""

APPLICATION = """
import os, signal, sys
import dqlite

address, data_dir, *members = sys.argv[1:]
node = dqlite.Node(address, data_dir, cluster=members, **{options})
node.start()
input()
{event}
"""

EVENTS = {
    "handover": ("node.handover()", {}),
    "transfer": ("dqlite.Client(members).transfer(0)", {}),
    "stop": ("node.stop()", {}),
    "exit": ("sys.exit()", {}),
    "signal to the node": ("os.kill(node.pid, signal.SIGTERM); sys.stdin.read()", {}),
    "end of a server": ("os._exit(0)", {"shared": True, "shared_linger": 0}),
    "elastic stop": ("node.stop()", {"elastic": True}),
}


def write(conn, value):
    with conn.transaction("immediate"):
        conn.execute("INSERT INTO t VALUES (?)", [value])


@pytest.mark.parametrize(("event", "options"), EVENTS.values(), ids=EVENTS)
def test_holder_commits_reads_go_on_and_waiters_reach_the_successor(
    event, options, addresses, tmp_path, until
):
    leader, *others = addresses(3)
    with ExitStack() as stack:
        nodes = [dqlite.Node(it, tmp_path / it, cluster=others, ready_grace=0) for it in others]
        for node in nodes:
            stack.callback(node.stop, 0)
            node.start()
        program = APPLICATION.format(event=event, options=options)
        command = [sys.executable, "-c", program, leader, tmp_path / "leader", *others]
        application = subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0)
        stack.enter_context(application)

        nodes[0].wait_ready(60, survives=1)
        client = stack.enter_context(dqlite.Client(others))
        client.transfer(next(it.id for it in client.cluster() if it.address == leader))

        def connect(target, **options):
            return stack.enter_context(dqlite.connect(target, database="app", **options))

        holder, queued, late = (connect(others, busy_timeout=50) for _ in range(3))
        holder.execute("CREATE TABLE t (x)")
        holder.execute("BEGIN IMMEDIATE")
        holder.execute("INSERT INTO t VALUES ('holder')")
        threads = stack.enter_context(ThreadPoolExecutor())
        waiters = [threads.submit(write, queued, "queued")]
        until(lambda: any(it.waits_for for it in client.sessions()))

        readers = [connect(nodes[0], consistency=it) for it in ("fresh", "leader", "linearizable")]
        application.stdin.write(b"\n")
        paid = time.monotonic() + PAYMENT_S
        time.sleep(PAYMENT_S / 2)
        waiters.append(threads.submit(write, late, "late"))
        for reader in *readers, connect(others):
            assert reader.fetchval("SELECT count(*) FROM t") == 0
        time.sleep(max(paid - time.monotonic(), 0))
        holder.execute("COMMIT")

        for waiter in waiters:
            waiter.result()
        until(lambda: client.leader() in others)
        stored = [row[0] for row in holder.fetch("SELECT x FROM t ORDER BY x")]
        assert stored == ["holder", "late", "queued"]
    assert application.returncode == 0
