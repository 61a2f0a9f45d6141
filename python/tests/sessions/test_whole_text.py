"""Text with NUL, and text that is not UTF-8."""

import contextlib
import json
import socket
import sqlite3
import subprocess
import sys

import pytest

import dqlite
import dqlite.aio.dbapi
import dqlite.dbapi
import dqlite.transfer
from dqlite import wire

TEXTS = ["\0", "a\0b", "7 bytes\0", "é\0" * 50_000, "plain"]
LATIN_1 = "SELECT CAST(x'e900e9' AS TEXT)"


def test_nul_arrives_whole(conn):
    conn.execute("CREATE TABLE t (a TEXT, b DATE)")
    conn.executemany("INSERT INTO t VALUES (?, ?)", [(text, text) for text in TEXTS])
    assert [tuple(row) for row in conn.fetch("SELECT * FROM t")] == [(it, it) for it in TEXTS]
    assert conn.fetchval("SELECT hex(a) || typeof(a) FROM t WHERE a = ?", "a\0b") == "610062text"
    (result,) = conn.execute_batch([("INSERT INTO t (a) VALUES (?) RETURNING a", ("x\0y",))])
    assert result.rows[0][0] == "x\0y"


def test_other_clients_get_text_up_to_nul(server, database):
    requests = [
        wire.encode("HANDSHAKE", version=1),
        wire.encode("OPEN", name=database),
        wire.encode("QUERY_SQL", sql="SELECT 'a' || char(0) || 'b'"),
    ]
    host, _, port = server.address.rpartition(":")
    with socket.create_connection((host, int(port)), 45) as node:
        node.sendall(b"".join(requests))
        received = b""
        while not received.endswith(b"\xff" * 8):
            received += node.recv(4096)
    assert wire.decode(received, "replies")[-1].fields["rows"] == [("a",)]


def test_export_of_a_query_keeps_nul(url, tmp_path):
    dqlite.transfer.export(url, tmp_path / "out.csv", query="SELECT 'a' || char(0) || 'b' AS v")
    assert b"a\0b" in (tmp_path / "out.csv").read_bytes()


@pytest.mark.parametrize("encoding", ["UTF-16le", "UTF-16be"])
def test_export_and_dump_of_a_utf16_database_are_utf8(conn, url, tmp_path, encoding):
    conn.executescript(f"PRAGMA encoding = '{encoding}'; CREATE TABLE t (a TEXT)")
    conn.executemany("INSERT INTO t VALUES (?)", [("tée",), ("a\0b",)])

    dqlite.transfer.export(url, tmp_path / "out.jsonl", table="t")
    lines = (tmp_path / "out.jsonl").read_bytes().splitlines()
    assert [json.loads(line)["a"] for line in lines] == ["tée", "a\0b"]

    command = [sys.executable, "-m", "dqlite", url, ".dump"]
    dump = subprocess.run(command, capture_output=True, check=True).stdout
    with contextlib.closing(sqlite3.connect(":memory:")) as copy:
        copy.executescript(dump.decode())
        assert copy.execute("SELECT a FROM t").fetchall() == [("tée",), ("a\0b",)]


def test_column_name_that_is_not_utf8_fails_only_its_statement(addresses, tmp_path, caplog):
    caplog.set_level("DEBUG", "dqlite.node")
    with contextlib.closing(sqlite3.connect(tmp_path / "old.db")) as old:
        old.executescript("CREATE TABLE t (id, nameX); INSERT INTO t VALUES (1, 2)")
    file = (tmp_path / "old.db").read_bytes().replace(b"nameX", b"name\xe9")
    (tmp_path / "old.db").write_bytes(file)
    with dqlite.Node(addresses(1)[0], tmp_path / "node") as node:
        node.wait_ready(30)
        dqlite.transfer.restore(tmp_path / "old.db", f"dqlite://{node.address}/app")
        with node.connect("app") as conn:
            with pytest.raises(dqlite.OperationalError, match="column 2 is not UTF-8"):
                conn.fetch("SELECT * FROM t")
            assert conn.fetchval("WITH v (a, b) AS (SELECT * FROM t) SELECT +b FROM v") == 2
            assert conn.session_number == 1
    assert "panicked" not in caplog.text


async def test_text_factory_gets_text_that_is_not_utf8(url):
    with contextlib.closing(dqlite.dbapi.connect(url)) as conn:
        with pytest.raises(dqlite.DataError, match="not UTF-8"):
            conn.execute(LATIN_1).fetchall()
        conn.text_factory = bytes
        assert conn.execute(LATIN_1).fetchall() == [(b"\xe9\0\xe9",)]
    async with dqlite.aio.dbapi.connect(url) as db:
        db.text_factory = lambda raw: raw.decode("latin-1")
        assert await db.execute_fetchall(LATIN_1) == [("é\0é",)]
