"""Commands and calls that only read refuse a database that does not exist."""

from __future__ import annotations

import asyncio
import shlex
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

import dqlite
import dqlite.aio
from dqlite import transfer
from dqlite._node.diagnostics import executable
from dqlite.redirect import redirect_sqlite3
from dqlite.testing import Cluster, free_addresses

pytestmark = pytest.mark.cluster

REFUSAL = "there is no database Shop; these exist: shop, accounts"
READERS = [
    "backup {target} -o out.db",
    "backup {target} -o out.db --from leader",
    "backup {target} -o out.db --from {address}",
    "backup {target} -o out.db --from {address} --fresh",
    "backup {target} -o out.db --salvage",
    "backup {target} -o . --compress --keep last=1",
    "backup {target} -o . --every 1h",
    "export {target} -o out.db",
    "export {target} -o out.csv --table t",
    "export {target} -o out.csv --query 'SELECT name FROM sqlite_schema'",
    "copy {address} Shop other",
    "changes {target}",
    "changes {target} --follow",
    "jobs {target}",
    "leases {target}",
]
DOT_COMMANDS = [".dump", ".dump {address} Shop", ".backup out.db", ".schema", ".tables", ".indexes"]


def run(*words):
    command = [executable(), *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=45, check=False)


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    """A node on which a client has opened the misspelt name."""
    with dqlite.Node(free_addresses(1)[0], tmp_path_factory.mktemp("node")) as node:
        for name in "accounts", "shop":
            with node.connect(name) as conn:
                conn.execute("CREATE TABLE t AS SELECT 1 AS v")
        with node.connect("Shop") as conn:
            assert conn.fetchval("SELECT 1") == 1
        yield node.address


@pytest.mark.parametrize("command", READERS)
def test_command_names_the_databases_that_exist(address, command):
    done = run(*shlex.split(command.format(target=f"{address}/Shop", address=address)))
    assert (done.returncode, done.stdout) == (1, "")
    assert REFUSAL in done.stderr
    assert not list(Path().iterdir())
    assert [found.name for found in dqlite.Client(address).databases()] == ["accounts", "shop"]


@pytest.mark.parametrize("command", DOT_COMMANDS)
def test_dot_command_names_the_databases_that_exist(address, command):
    done = run("shell", f"{address}/Shop", "-e", command.format(address=address))
    assert (done.returncode, done.stdout) == (1, "")
    assert REFUSAL in done.stderr
    assert not list(Path().iterdir())


def test_forgotten_name_is_refused(address):
    assert "there is no database default; these" in run("backup", address, "-o", "out.db").stderr


def test_calls_keep_an_earlier_backup(address):
    file = Path("out.db")
    file.write_bytes(b"earlier")
    with dqlite.connect(address, database="Shop") as conn:
        for call in (
            lambda: conn.backup(file),
            lambda: list(conn.iterdump()),
            conn.serialize,
            lambda: dqlite.Client(address).dump("Shop"),
            lambda: dqlite.Client(address).dump("Shop", address=address),
        ):
            with pytest.raises(dqlite.ProgrammingError, match=REFUSAL):
                call()

    async def backup():
        async with await dqlite.aio.connect(address, database="Shop") as conn:
            await conn.backup(file)

    with pytest.raises(dqlite.ProgrammingError, match=REFUSAL):
        asyncio.run(backup())
    with pytest.raises(dqlite.OperationalError, match=REFUSAL):
        transfer.backup(f"{address}/Shop", file, force=True)
    assert file.read_bytes() == b"earlier"


@pytest.mark.parametrize("script", ["PRAGMA user_version = 7", "CREATE TABLE t (v); DROP TABLE t"])
def test_database_without_tables_exists(conn, url, script):
    conn.executescript(script)
    conn.backup("call.db")
    transfer.backup(url, "command.db")
    assert run("shell", url, "-e", ".dump", "-e", ".tables").returncode == 0


def test_redirected_path_exists_when_it_is_opened(url):
    with redirect_sqlite3({"app.db": url}), closing(sqlite3.connect("app.db")) as new:
        assert list(new.iterdump()) == ["BEGIN TRANSACTION;", "COMMIT;"]
        assert new.serialize().startswith(b"SQLite format 3\0")


def test_limited_credential_learns_only_its_own_names(addresses):
    run("secret", "new", "secret")
    covered = ["--database", "shop", "--database", "Shop"]
    run("secret", "issue", "secret", "--name", "job", "--read-only", *covered, "-o", "job")
    with dqlite.Node(addresses(1)[0], "data", secret_file="secret") as node:
        for name in "payroll", "shop":
            with node.connect(name) as conn:
                conn.execute("CREATE TABLE t AS SELECT 1 AS v")

        for command in ["backup", "-o", "out.db"], ["changes"]:
            said = run(*command, f"{node.address}/Shop?secret_file=job").stderr
            assert "there is no database Shop; these exist: shop (" in said
        assert run("backup", f"{node.address}/shop?secret_file=job", "-o", "out.db").returncode == 0


@pytest.mark.long
def test_new_database_is_found_while_followers_lag():
    # Followers learn of a commit with the next heartbeat, which is rare here.
    with Cluster("cluster", network_latency_ms=500) as cluster:
        leader = cluster.wait_for_leader()
        follower = next(node.address for node in cluster.nodes if node is not leader)
        for name, options in ("a", {}), ("b", {"source": follower, "fresh": True}):
            with dqlite.connect(cluster.url(name)) as conn:
                conn.execute("CREATE TABLE t AS SELECT 1 AS v")
            saved = transfer.backup(cluster.url(name), f"{name}.db", **options)
            with closing(sqlite3.connect(saved.file)) as copy:
                assert copy.execute("SELECT v FROM t").fetchall() == [(1,)]

        said = run("backup", cluster.url("c"), "-o", "c.db", "--from", follower).stderr
        assert f"reported by {follower}, which may lag" in said
