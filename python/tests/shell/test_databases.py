"""Whole databases are listed, copied, dropped, backed up and restored."""

from __future__ import annotations

import asyncio
import json

import pytest

import dqlite
import dqlite.aio
from dqlite.testing import free_addresses


def fill(address, *names):
    for name in names:
        with dqlite.connect(address, database=name) as conn:
            conn.execute("CREATE TABLE t AS SELECT ? AS v", name)


def value(address, name):
    with dqlite.connect(address, database=name) as conn:
        return conn.fetchval("SELECT v FROM t")


def names(address):
    return [database.name for database in dqlite.Client(address).databases()]


@pytest.fixture
def address(tmp_path):
    """A node without other databases."""
    with dqlite.Node(free_addresses(1)[0], tmp_path / "node") as node:
        node.wait_ready()
        yield node.address


def test_commands_list_copy_and_drop(run, address, environment):
    fill(address, "app", "default", "other")
    assert run("copy", address, "app", "trial").returncode == 0
    assert run("copy", f"{address}/app", "other").returncode == 5
    assert value(address, "other") == "other"
    assert run("copy", f"{address}/app", "other", "--force").returncode == 0
    assert value(address, "trial") == value(address, "other") == "app"

    assert run("drop", address, "other").returncode == 5
    assert run("drop", address, "other", "--force").returncode == 0
    assert run("drop", address, "other", "--force").returncode == 1
    assert run("drop", address, "other", "--if-exists").returncode == 0
    # Neither the default nor the environment chooses what is dropped.
    assert run("drop", address, "--force").returncode == 64
    environment["DQLITE_DATABASE"] = "app"
    assert run("drop", address, "--force").returncode == 64
    listed = json.loads(run("databases", address, "--json").stdout)
    assert listed == [{"name": name, "bytes": 8192} for name in ("app", "default", "trial")]


def test_variable_chooses_the_database_only_if_the_target_names_none(run, address, environment):
    fill(address, "app")
    fill(address, "default")
    environment["DQLITE_DATABASE"] = "app"

    def opened(target):
        return run("shell", target, "--execute=SELECT * FROM t").stdout.strip()

    assert opened(address) == "app"
    assert opened(f"dqlite://{address}/default") == "default"
    assert opened(f"dqlite://{address}?database=default") == "default"


def test_shell_lists_copies_and_drops(run, address):
    fill(address, "app")

    def shell(*commands):
        return run("shell", address, "open", *(f"--execute={command}" for command in commands))

    assert shell(".copy app trial", r"\l").stdout.split() == ["app", "open", "trial"]
    assert shell(".drop trial").returncode == 5
    assert ".use another one" in shell(".drop open --force").stderr
    assert ".drop NAME" in shell("DROP DATABASE trial").stderr
    assert shell(".drop trial --force", ".databases").stdout.split() == ["app", "open"]


def test_clients_list_copy_and_drop(address):
    fill(address, "app")
    client = dqlite.Client(address)
    client.copy_database("app", "trial")
    assert client.databases(address=address) == [("app", 8192), ("trial", 8192)]
    with pytest.raises(dqlite.ClusterError):
        client.copy_database("app", "trial")
    with client.connect("trial") as conn:
        assert conn.fetchval("SELECT v FROM t") == "app"
        assert (client.drop_database("trial"), client.drop_database("trial")) == (True, False)
        with pytest.raises(dqlite.OperationalError, match="dropped"):
            conn.execute("INSERT INTO t VALUES (1)")

    async def main():
        async with dqlite.aio.Client(address) as client:
            await client.copy_database("app", "new", replace=True)
            assert await client.drop_database("app")
            return await client.databases()

    assert asyncio.run(main()) == [dqlite.DatabaseInfo("new", 8192)]


def test_all_databases_come_back_whatever_their_names(run, address, tmp_path):
    odd = sorted(["../up", "a/b", "a_b", "A_B", "ü" * 250])
    fill(address, *odd)
    old = tmp_path / "sets" / "databases-20010101T000000Z"
    assert run("backup", address, "--all", "-o", "sets").returncode == 0
    next(old.parent.iterdir()).rename(old)
    done = run("backup", address, "--all", "-o", "sets", "--compress", "--keep", "last=1", "--json")
    assert [one["database"] for one in json.loads(done.stdout)["databases"]] == odd
    assert len(list(old.parent.iterdir())) == 1
    assert not old.exists()

    # One database that is in the way stops all.
    for name in odd[:-1]:
        dqlite.Client(address).drop_database(name)
    with dqlite.connect(address, database=odd[-1]) as conn:
        conn.execute("CREATE TABLE later (v)")
    assert run("restore", "sets", address, "--all").returncode == 5
    assert names(address) == odd[-1:]
    done = run("restore", "sets", address, "--all", "--force")
    assert done.returncode == 0, done.stderr
    assert [value(address, name) for name in names(address)] == odd

    # With --force, so does one damaged file.
    dqlite.Client(address).drop_database(odd[0])
    next(old.parent.glob("*/5-*.lz4")).write_bytes(b"")
    assert run("restore", "sets", address, "--all", "--force").returncode == 2
    assert names(address) == odd[1:]
