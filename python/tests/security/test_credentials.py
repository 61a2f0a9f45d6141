"""Limited credentials, and the end of connections whose credential is no longer valid."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sqlite3
import ssl
import subprocess
import sys
from base64 import urlsafe_b64decode
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import pytest

import dqlite
from dqlite import wire

SECRET = "b7e4a90c52d1436f8e0b6fd93c7a1258"
OTHER = "5a0c93e17b264fd8a1e03bd2c6f94857"
ENDLESS = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n"


class Credential(NamedTuple):
    text: str
    name: str


def command(*words):
    words = [sys.executable, "-m", "dqlite", *map(str, words)]
    return subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)


def issue(source, *options):
    done = command("secret", "issue", source, "--name", "reports", *options)
    assert done.returncode == 0, done.stderr
    return Credential(done.stdout.strip(), done.stderr.split()[1].rstrip(";"))


def is_refused(conn):
    try:
        conn.fetchval("SELECT 1")
    except dqlite.Error as error:
        return str(error)
    return None


@pytest.fixture
def secret(tmp_path):
    file = tmp_path / "secret"
    file.touch(0o600)
    file.write_text(SECRET)
    return file


@pytest.fixture
def node(addresses, secret, tmp_path):
    with dqlite.Node(addresses(1)[0], tmp_path / "n1", secret_file=secret) as node:
        for database in "app", "payroll":
            with node.connect(database) as conn:
                conn.execute("CREATE TABLE t (x)")
                conn.execute("INSERT INTO t VALUES (?)", database)
        yield node


def test_credential_covers_only_its_databases(node, secret):
    text = issue(secret, "--database", "app", "--database", "copy").text
    with dqlite.connect(f"dqlite://{node.address}/app?secret={text}") as conn:
        conn.execute("INSERT INTO t VALUES (2)")
    for level in "leader", "local":
        with pytest.raises(dqlite.Error, match='does not cover the database "payroll"'):
            dqlite.connect(node.address, database="payroll", secret=text, consistency=level)
    with dqlite.Client([node.address], secret=text) as client:
        client.copy_database("app", "copy")
        assert [it.name for it in client.databases()] == ["app", "copy"]
        assert client.dump("copy")
        for forbidden in (
            lambda: client.dump("payroll"),
            lambda: client.copy_database("payroll", "copy", replace=True),
            lambda: client.drop_database("payroll"),
            lambda: client.add(7, "127.0.0.1:1"),
            lambda: client.set_weight(1),
            client.sessions,
        ):
            with pytest.raises(dqlite.Error, match="not authorized: the credential"):
                forbidden()


def test_credential_does_not_learn_who_holds_the_write_lock(node, secret):
    credential = issue(secret, "--database", "app")
    with (
        node.connect("app", name="migration") as holder,
        dqlite.connect(node.address, database="app", secret=credential.text) as writer,
        holder.transaction(),
    ):
        writer.busy_timeout = 0
        with pytest.raises(dqlite.BusyError) as caught:
            writer.execute("CREATE TABLE mine (x)")

    (note,) = caught.value.__notes__
    assert note.startswith("another session holds the write lock; its transaction began")
    assert "migration" not in note


def test_read_only_credential_changes_nothing(node, secret):
    text = issue(secret, "--read-only").text
    with dqlite.connect(node.address, database="app", secret=text) as conn:
        for sql in (
            "INSERT INTO t VALUES (2) RETURNING x",
            "DELETE FROM t",
            "DROP TABLE t",
            "PRAGMA user_version = 5",
            "VACUUM",
            "ANALYZE",
        ):
            with pytest.raises(dqlite.ReadOnlyError, match="the credential is read-only"):
                conn.execute(sql)
        with pytest.raises(dqlite.ReadOnlyError):
            conn.executemany("INSERT INTO t VALUES (?)", [(1,), (2,)])
        with pytest.raises(dqlite.ReadOnlyError), conn.transaction("concurrent"):
            conn.execute("INSERT INTO t VALUES (2)")
        # A transaction of a reader never blocks a writer.
        with conn.transaction("immediate"), node.connect("app") as writer:
            assert conn.fetchval("SELECT count(*) FROM t") == 1
            writer.execute("INSERT INTO t VALUES (2)")
        conn.execute("CREATE TEMP TABLE report AS SELECT * FROM t")
        assert conn.fetchval("SELECT count(*) FROM report") == 2
    with dqlite.connect(node.address, database="new", secret=text) as conn:
        assert conn.fetchval("SELECT count(*) FROM sqlite_schema") == 0
    with dqlite.Client([node.address], secret=text) as client:
        assert [it.name for it in client.databases()] == ["app", "payroll"]
        with pytest.raises(dqlite.Error, match="the credential is read-only"):
            client.drop_database("app")


@pytest.mark.parametrize("commit", ["a7e9b047", "ae8cb237", "6e1904e4"])
def test_credential_of_a_released_commit_keeps_its_rights_and_its_name(commit, node, secret, until):
    """The library of that commit made it valid for 7,000 years; the command allows only ten."""
    text = (Path(__file__).parents[1] / f"stored_data/{commit}-credential.txt").read_text().strip()
    secret.write_text("secret-of-a-test-that-protects-nothing")
    node.reload_tls()

    with pytest.raises(dqlite.Error, match='does not cover the database "payroll"'):
        dqlite.connect(node.address, database="payroll", secret=text)
    with dqlite.connect(node.address, database="app", secret=text) as conn:
        assert [tuple(row) for row in conn.fetch("SELECT * FROM t")] == [("app",)]
        with pytest.raises(dqlite.ReadOnlyError, match="the credential is read-only"):
            conn.execute("DELETE FROM t")

        node.set(tls_revoked=["reports-0a1b2c3d"])
        until(lambda: "revoked" in (is_refused(conn) or ""))


def test_read_only_credential_takes_backups(node, secret, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    url = f"dqlite://{node.address}/app?secret={issue(secret, '--read-only').text}"
    done = command("backup", url, "-o", tmp_path / "app.db")
    assert done.returncode == 0, done.stderr
    copy = sqlite3.connect(tmp_path / "app.db")
    assert copy.execute("SELECT x FROM t").fetchall() == [("app",)]
    copy.close()
    assert "read-only" in command("restore", tmp_path / "app.db", url, "--force").stderr


def test_asyncio_pool_reads_the_credential_from_a_file(node, secret, tmp_path):
    file = tmp_path / "credential"
    issue(secret, "--database", "app", "-o", file)

    async def query():
        async with dqlite.create_pool([node.address], database="app", secret=file) as pool:
            return await pool.fetchval("SELECT x FROM t")

    assert asyncio.run(query()) == "app"


def test_credential_opens_no_stream_of_raft(node, secret, tmp_path):
    _, _, certificate, key, *_ = (f"{part}==" for part in issue(secret).text.split("."))
    pem = ssl.DER_cert_to_PEM_cert(urlsafe_b64decode(certificate))
    # OpenSSL reads only the first version of PKCS #8, which has no public key.
    key = bytes.fromhex("302e020100300506032b657004220420") + urlsafe_b64decode(key)[16:48]
    pem += ssl.DER_cert_to_PEM_cert(key).replace("CERTIFICATE", "PRIVATE KEY")
    (tmp_path / "own.pem").write_text(pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=command("secret", "ca", secret).stdout)
    context.load_cert_chain(tmp_path / "own.pem")
    host, port = node.address.split(":")
    plain = socket.create_connection((host, int(port)), timeout=60)
    with context.wrap_socket(plain, server_hostname="cluster.dqlite.internal") as stream:
        connect = wire.encode("CONNECT", id=node.id, address=node.address)
        stream.sendall((1).to_bytes(8, "little") + connect)
        assert b"cannot administer the cluster" in stream.recv(1024)


def test_revocation_ends_the_connections_of_one_credential(node, secret, until):
    leaked, other = issue(secret), issue(secret)

    def connect(credential):
        return dqlite.connect(node.address, database="app", secret=credential.text)

    with connect(leaked) as holder, connect(leaked) as busy, connect(other) as kept:
        holder.execute("BEGIN IMMEDIATE")
        holder.execute("DELETE FROM t")
        with ThreadPoolExecutor() as threads, dqlite.Client([node.address], secret=SECRET) as admin:
            running = threads.submit(busy.fetchval, ENDLESS)
            until(lambda: any(it.state == "active" for it in admin.sessions()))
            node.set(tls_revoked=[leaked.name])
            assert isinstance(running.exception(60), dqlite.Error)
            until(lambda: [it.credential for it in admin.sessions()] == [f"CN={other.name}"])
        with pytest.raises(dqlite.Error):
            holder.execute("COMMIT")
        assert "revoked" in is_refused(busy)
        kept.execute("INSERT INTO t VALUES (2)")
        assert kept.fetchval("SELECT count(*) FROM t") == 2


def test_revocation_outlasts_a_crash(node, secret, until):
    leaked, pid = issue(secret), node.pid
    node.set(tls_revoked=[leaked.name])
    os.kill(pid, signal.SIGKILL)
    until(lambda: node.pid not in {pid, None} and node.status())
    with pytest.raises(dqlite.Error, match="our certificate is revoked"):
        dqlite.connect(node.address, secret=leaked.text)


def test_expiry_ends_a_connection(node, secret, until):
    def connect():
        """A slow machine can need a second credential."""
        text = issue(secret, "--valid-for", "4s").text
        return dqlite.connect(node.address, secret=text), text

    conn, text = until(connect)
    with conn:
        assert "expired" in until(lambda: is_refused(conn))
    with pytest.raises(dqlite.Error, match=r"the credential reports-\w+ expired"):
        dqlite.connect(node.address, secret=text)


def test_removed_secret_ends_only_its_connections(node, secret, until):
    def rotate(*secrets):
        secret.write_text("\n".join(secrets))
        node.reload_tls()

    credential = issue(secret).text
    with (
        dqlite.connect(node.address, secret=SECRET) as old,
        dqlite.connect(node.address, secret=credential) as issued,
        dqlite.connect(node.address, secret=secret) as rotating,
    ):
        rotate(OTHER, SECRET)
        assert not is_refused(old)
        rotate(OTHER)
        until(lambda: is_refused(old) and is_refused(issued))
        until(lambda: not is_refused(rotating))


def test_ca_issues_credentials(addresses, tmp_path):
    (address,), certs = addresses(1), tmp_path / "certs"
    assert command("tls", "init", certs, "--node", address).returncode == 0
    own = {"tls_cert": certs / "127.0.0.1.pem", "tls_key": certs / "127.0.0.1.key"}
    text = issue(certs, "--database", "app").text
    client = dqlite.TLS(certs / "ca.pem", certs / "client.pem", certs / "client.key")
    with dqlite.Node(
        address, tmp_path / "n1", tls_ca=certs / "ca.pem", tls_revoked=["client"], **own
    ):
        with dqlite.connect(address, database="app", secret=text) as conn:
            conn.execute("CREATE TABLE t (x)")
        with pytest.raises(dqlite.Error, match="does not cover"):
            dqlite.connect(address, database="payroll", secret=text)
        with pytest.raises(dqlite.Error, match="our certificate is revoked"):
            dqlite.connect(address, tls=client)


def test_credential_of_another_cluster_is_refused(node, tmp_path):
    (tmp_path / "other").write_text(f"{OTHER}\n")
    # With the second line the client trusts the node.
    text = f"{issue(tmp_path / 'other').text},{SECRET}"
    with pytest.raises(dqlite.Error, match="peer refuses our signature"):
        dqlite.connect(node.address, secret=text)


def test_credential_runs_no_node_and_issues_no_other(addresses, secret, tmp_path):
    file = tmp_path / "credential"
    issue(secret, "-o", file)
    with pytest.raises(dqlite.NodeError, match="not a limited credential"):
        dqlite.Node(addresses(1)[0], tmp_path / "n2", secret_file=file).start()
    assert "cannot issue others" in command("secret", "issue", file, "--name", "more").stderr
