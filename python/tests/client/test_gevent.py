"""After gevent's patch, a greenlet that waits for the database lets the others run."""

from __future__ import annotations

import subprocess
import sys

import pytest

START = """
from gevent import monkey; monkey.patch_all()
import logging, sys, gevent, dqlite
url, address, directory = sys.argv[1:]
conn = dqlite.connect(url, busy_timeout=60, timeout=120)
conn.execute("CREATE TABLE t (n)")
"""
PROGRAMS = {
    "node": """
events, lines = [], []
handler = logging.Handler()
handler.emit = lines.append
logging.basicConfig(level=logging.INFO, handlers=[handler])
with dqlite.Node(address, directory, on_event=events.append) as node:
    assert node.connect("app").fetchval("SELECT 7") == 7
    assert len(dqlite.Client(node).cluster()) == 1
assert lines and events
""",
    "writers": """
def write(number):
    with dqlite.connect(url, busy_timeout=60) as own, own.transaction():
        own.execute("INSERT INTO t VALUES (?)", bytes(300_000))
        gevent.sleep(0.01)
gevent.joinall([gevent.spawn(write, number) for number in range(20)], raise_error=True)
assert conn.fetchval("SELECT count(*) FROM t") == 20
""",
    "pool": """
with dqlite.ConnectionPool(url, max_size=2) as pool:
    greenlets = [gevent.spawn(pool.fetchval, "SELECT ?", number) for number in range(50)]
    assert [it.get() for it in greenlets] == list(range(50))
""",
    "timeout": """
endless = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT max(n) FROM c"
with gevent.Timeout(0.1, False):
    conn.fetchval(endless)
assert conn.fetchval("SELECT 7") == 7
""",
    "hub": """
seen = []
gevent.get_hub().loop.run_callback(lambda: seen.append(conn.fetchval("SELECT 7")))
gevent.sleep(0)
assert seen == [7]
""",
    "connecting": """
waiting = gevent.spawn(dqlite.connect, address, connect_timeout=60)
gevent.sleep(0.1)
with dqlite.Node(address, directory):
    waiting.get().close()
""",
}


@pytest.mark.parametrize("name", PROGRAMS)
def test_program_of_greenlets_ends(url, addresses, tmp_path, name):
    command = [sys.executable, "-c", START + PROGRAMS[name], url, *addresses(1), tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    assert (done.returncode, done.stderr) == (0, "")
