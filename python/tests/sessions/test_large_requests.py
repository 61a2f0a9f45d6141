"""Large requests and replies share the memory of their node."""

from __future__ import annotations

import re
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import dqlite
from dqlite.testing import Cluster

MIB = 1 << 20
LIMIT = 64 * MIB
# The budget has 4 MiB, so one such request runs at a time.
FILE = bytes(3 * MIB)
OPEN, EXEC_SQL = 3, 8
FAILURE, RESULT = 0, 6


@pytest.fixture
def small(tmp_path):
    options = {"memory_limit_bytes": LIMIT, "progress_timeout": 3600, "busy_timeout_ms": 3_600_000}
    with Cluster(tmp_path, size=1, restart="never", **options) as cluster:
        with dqlite.connect(cluster.url("a")) as conn:
            conn.execute("CREATE TABLE t (x)")
        yield cluster


def memory_of(cluster, name):
    status = Path(f"/proc/{cluster.nodes[0].pid}/status").read_text()
    return int(re.search(rf"{name}:\s+(\d+)", status)[1]) << 10


def text(value):
    return value + bytes(8 - len(value) % 8)


def message(kind, body):
    return struct.pack("<IBxxx", len(body) // 8, kind) + body


def read_reply(stream):
    words, kind = struct.unpack("<IBxxx", stream.read(8))
    return kind, stream.read(words * 8)


def test_uploads_wait_while_the_holder_of_the_lock_sends_its_own(small):
    def upload(_):
        with dqlite.connect(small.url("a"), busy_timeout=3600, timeout=3600) as conn:
            return conn.execute("UPDATE t SET x = length(?)", [FILE]).rowcount

    with dqlite.connect(small.url("a"), busy_timeout=0) as holder, ThreadPoolExecutor(40) as pool:
        before = memory_of(small, "VmRSS")
        with holder.transaction("immediate"):
            uploads = pool.map(upload, range(40))
            holder.execute("INSERT INTO t VALUES (0)")
            for _ in range(20):
                holder.execute("UPDATE t SET x = length(?)", [FILE])

        assert list(uploads) == [1] * 40
        assert memory_of(small, "VmHWM") - before < LIMIT


def test_uploads_that_wait_for_a_lock_stop_neither_reads_nor_other_databases(small):
    def upload(_):
        with dqlite.connect(small.url("a"), busy_timeout=3600, timeout=3600) as conn:
            return conn.execute("UPDATE t SET x = length(?)", [bytes(MIB - 1000)]).rowcount

    with dqlite.connect(small.url("a")) as holder, ThreadPoolExecutor(8) as pool:
        with holder.transaction("immediate"):
            holder.execute("INSERT INTO t VALUES (0)")
            before = memory_of(small, "RssAnon")
            uploads = pool.map(upload, range(8))
            while memory_of(small, "RssAnon") < before + 3 * MIB:
                time.sleep(0.01)

            # Without a busy timeout, a request that gets no turn fails.
            with dqlite.connect(small.url("b"), busy_timeout=0) as other:
                other.execute("CREATE TABLE t (x)")
                other.execute("INSERT INTO t VALUES (?)", [bytes(3 * MIB // 2)])
            with dqlite.connect(small.url("a"), busy_timeout=0) as reader:
                assert reader.fetchval("SELECT length(?)", [bytes(300_000)]) == 300_000

        assert list(uploads) == [1] * 8


def test_stalled_sender_loses_its_share_and_keeps_its_connection(small):
    host, port = small.nodes[0].address.rsplit(":", 1)
    sql = b"INSERT INTO t VALUES (1) -- " + b"x" * len(FILE)
    request = message(EXEC_SQL, bytes(8) + text(sql))

    with socket.create_connection((host, int(port))) as slow, slow.makefile("rb") as replies:
        slow.sendall(struct.pack("<Q", 1) + message(OPEN, text(b"a") + bytes(16)))
        read_reply(replies)
        before = memory_of(small, "RssAnon")
        slow.sendall(request[:-8])
        while memory_of(small, "RssAnon") < before + 2 * MIB:
            time.sleep(0.01)

        with dqlite.connect(small.url("a"), busy_timeout=0) as conn:
            assert conn.fetchval("SELECT length(?)", [FILE]) == len(FILE)

            slow.sendall(request[-8:])
            kind, body = read_reply(replies)
            assert kind == FAILURE
            assert b"has arrived too slowly" in body
            assert conn.fetchval("SELECT count(*) FROM t") == 0

        slow.sendall(request)
        assert read_reply(replies)[0] == RESULT


def test_request_that_cannot_fit_is_refused_and_takes_no_memory(small):
    with dqlite.connect(small.url("a")) as conn:
        before = memory_of(small, "VmRSS")
        with pytest.raises(dqlite.OperationalError, match="does not fit") as raised:
            conn.execute("INSERT INTO t VALUES (?)", [bytes(60 * MIB)])

        assert (raised.value.outcome, raised.value.retry) == ("refused", "no")
        assert memory_of(small, "VmHWM") - before < 30 * MIB
        assert conn.fetchval("SELECT count(*) FROM t") == 0


def test_readers_of_large_values_take_turns(small):
    def download(_):
        with dqlite.connect(small.url("a")) as conn:
            return len(conn.fetchval("SELECT x FROM t"))

    with dqlite.connect(small.url("a")) as conn, ThreadPoolExecutor(40) as pool:
        conn.execute("INSERT INTO t VALUES (zeroblob(?))", [6 * MIB])
        before = memory_of(small, "VmRSS")
        assert list(pool.map(download, range(40))) == [6 * MIB] * 40
        assert memory_of(small, "VmHWM") - before < LIMIT


def test_write_whose_rows_do_not_fit_is_rolled_back(small):
    delete = "DELETE FROM t RETURNING zeroblob(100000)"
    with dqlite.connect(small.url("a")) as conn:
        conn.executemany("INSERT INTO t VALUES (?)", [(number,) for number in range(600)])
        with pytest.raises(dqlite.OperationalError, match="rows that a write returns") as raised:
            conn.fetch(delete)
        assert (raised.value.outcome, raised.value.retry) == ("refused", "no")
        assert conn.fetchval("SELECT count(*) FROM t") == 600

        # The error gives this advice.
        with conn.transaction("immediate"):
            assert sum(1 for _ in conn.execute(delete)) == 600
        assert conn.fetchval("SELECT count(*) FROM t") == 0


def test_write_whose_row_is_refused_cannot_be_committed(tmp_path):
    options = {"max_frame_bytes": MIB, "max_reply_bytes": 64 * MIB}
    with Cluster(tmp_path, size=1, **options) as cluster, dqlite.connect(cluster.url("a")) as conn:
        conn.execute("CREATE TABLE t (x)")
        conn.execute("BEGIN IMMEDIATE")
        with pytest.raises(dqlite.Error, match="max_reply_bytes"):
            conn.fetch("INSERT INTO t VALUES (1) RETURNING zeroblob(65 << 20)")

        with pytest.raises(dqlite.Error, match="rolled back"):
            conn.execute("COMMIT")
        conn.rollback()
        assert conn.fetchval("SELECT count(*) FROM t") == 0
