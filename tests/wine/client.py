"""A program for Windows' Python. Its arguments are the URL of a cluster and a closed address."""

import asyncio
import importlib
import signal
import sqlite3
import sys
import threading
from contextlib import closing
from pathlib import Path

import dqlite
import dqlite.aio
from dqlite.aio._discovery import cluster_yaml

URL, CLOSED = sys.argv[2:]
ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"
BLOB = bytes(8 << 20)


def error_of(call, kind):
    try:
        call()
    except kind as error:
        return error
    raise AssertionError(kind)


def packages():
    for name in ["dqlite.dbapi", "dqlitepy", "dqliteclient", "dqlitedbapi", "dqlitewire"]:
        importlib.import_module(name)
    error = error_of(dqlite.Node("127.0.0.1:9001", "data").start, dqlite.NodeStartError)
    assert "docker compose up" in str(error)
    nodes = [(1, "h1:9001", 0)]
    cluster_yaml.write(Path("cluster.yaml"), nodes)
    assert cluster_yaml.read(Path("cluster.yaml")) == nodes


def blocking():
    with closing(dqlite.connect(URL)) as conn:
        conn.execute("CREATE TABLE t (x)")
        conn.execute("INSERT INTO t VALUES (?)", BLOB)
        assert conn.fetchval("SELECT x FROM t") == BLOB
        conn.backup("copy.db")
    with closing(sqlite3.connect("copy.db")) as copy:
        assert copy.execute("SELECT x FROM t").fetchall() == [(BLOB,)]
    with closing(dqlite.ConnectionPool(URL, min_size=2)) as pool:
        assert pool.fetchval("SELECT count(*) FROM t") == 1
    error = error_of(lambda: dqlite.connect(CLOSED, connect_timeout=5), dqlite.OperationalError)
    assert "refused" in str(error)


def interrupts():
    with closing(dqlite.connect(URL)) as conn:
        # The node calls back once the statement runs.
        sql = ENDLESS.replace("SELECT 1", "SELECT started()")
        running = threading.Event()
        conn.create_function("started", 0, lambda: running.set() or 1)
        for end, kind in [
            (conn.interrupt, dqlite.OperationalError),
            (lambda: signal.raise_signal(signal.SIGINT), KeyboardInterrupt),
        ]:
            running.clear()
            threading.Thread(target=lambda end=end: running.wait() and end()).start()
            error = error_of(lambda: conn.fetchval(sql, timeout=3600), kind)
            assert kind is KeyboardInterrupt or "interrupted" in str(error)


async def use_event_loop():
    conn = await dqlite.aio.connect(URL)
    assert await conn.fetchval("SELECT ?", BLOB) == BLOB
    await conn.close()
    pool = await dqlite.aio.create_pool(URL, max_size=4)
    numbers = await asyncio.gather(*(pool.fetchval("SELECT ?", n) for n in range(200)))
    assert numbers == list(range(200))
    await pool.close()


def event_loops():
    for kind in [asyncio.ProactorEventLoop, asyncio.SelectorEventLoop]:
        with closing(kind()) as loop:
            loop.run_until_complete(use_event_loop())


globals()[sys.argv[1]]()
print("done")
