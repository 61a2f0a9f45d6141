"""A cluster that is protected by one secret."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

import dqlite
import dqliteclient
import dqlitedbapi
from dqlite import transfer
from dqlite._node.diagnostics import executable
from dqlite.django.client import DatabaseClient

SECRET = "b7e4a90c52d1436f8e0b6fd93c7a1258"
OTHER = "5a0c93e17b264fd8a1e03bd2c6f94857"


@pytest.fixture(scope="module")
def node(
    addresses: Callable[[int], list[str]], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[dqlite.Node]:
    directory = tmp_path_factory.mktemp("secret")
    with dqlite.Node(addresses(1)[0], directory / "n1", secret=SECRET) as node:
        yield node


def test_clients_need_the_secret(node, tmp_path):
    file = tmp_path / "secret"
    file.write_text(f"{SECRET}\n")
    for secret in (SECRET, file):
        with dqlite.connect(node.address, secret=secret) as conn:
            assert conn.fetchval("SELECT 1") == 1
    with dqlite.connect(f"dqlite://{node.address}/app?secret={SECRET}") as conn:
        assert conn.fetchval("SELECT 1") == 1
    for wrong in ({}, {"secret": OTHER}):
        with pytest.raises(dqlite.NoLeaderError, match="tls") as caught:
            dqlite.connect(node.address, **wrong)
        assert OTHER not in str(caught.value)


def test_node_and_client_give_their_secret_to_connections(node):
    with dqlite.connect(node) as conn:
        assert conn.fetchval("SELECT 1") == 1
    with dqlite.connect(node.url) as conn:
        assert conn.fetchval("SELECT 1") == 1
    with dqlite.Client([node.address], secret=SECRET) as client:
        assert client.leader().address == node.address
        with dqlite.connect(client) as conn:
            assert conn.fetchval("SELECT 1") == 1


def test_asyncio_pool_takes_secret(node):
    async def query():
        async with dqlite.create_pool([node.address], secret=SECRET) as pool:
            return await pool.fetchval("SELECT 1")

    assert asyncio.run(query()) == 1


def test_environment_has_secret_for_nodes_and_clients(addresses, tmp_path, monkeypatch):
    monkeypatch.setenv("DQLITE_SECRET", SECRET)
    with dqlite.Node(addresses(1)[0], tmp_path / "n1") as node:
        with dqlite.connect([node.address]) as conn:
            assert conn.fetchval("SELECT 1") == 1
        with pytest.raises(dqlite.NoLeaderError, match="tls"):
            dqlite.connect(f"dqlite://{node.address}?secret=")


def test_weak_secret_is_refused_and_not_shown(tmp_path):
    with pytest.raises(dqlite.ProgrammingError, match="dqlite secret new") as caught:
        dqlite.connect("127.0.0.1:9001", secret="hunter2")
    assert "hunter2" not in str(caught.value)
    with pytest.raises(dqlite.Error, match="dqlite secret new") as caught:
        dqlite.Node("127.0.0.1:9001", Path(tmp_path) / "n1", secret="hunter2")
    assert "hunter2" not in str(caught.value)


def test_transfers_keep_the_secret_off_the_command_line(node, tmp_path, monkeypatch):
    commands, start = [], subprocess.Popen
    monkeypatch.setattr(
        subprocess, "Popen", lambda it, **rest: commands.append(it) or start(it, **rest)
    )
    monkeypatch.setenv("DQLITE_SECRET", OTHER)
    url = f"{node.address}/saved?secret={SECRET}&secret_file=/missing&timeout=60"
    with dqlite.connect(url) as conn:
        conn.execute("CREATE TABLE t AS SELECT 1")
    transfer.backup(url, tmp_path / "app.db")
    assert transfer.restore(tmp_path / "app.db", node.url).rows == 1
    assert [SECRET in str(command) for command in commands] == [False, False]


@pytest.mark.needs("strace")
def test_shell_keeps_the_secret_off_the_command_line(node, tmp_path):
    trace = ["strace", "-fqq", "-s", "999", "-e", "execve", "-o", tmp_path / "trace"]
    script = f".connect {node.address}/shell?secret={SECRET}\nCREATE TABLE t (v);\n.backup app.db\n"
    shell = [*trace, executable(), "shell", node.data_dir]
    subprocess.run(shell, input=script, text=True, cwd=tmp_path, check=True)
    assert (tmp_path / "app.db").exists()
    assert SECRET not in (tmp_path / "trace").read_text()


DJANGO_PROJECT = """
import json, sys
from django.conf import settings
from django.db import connections
settings.configure(DATABASES=json.loads(sys.argv[1]))
for connection in connections.all():
    connection.cursor().execute("SELECT 1")
"""


def test_django_settings_take_a_secret_or_its_file(node, tmp_path):
    (tmp_path / "secret").write_text(SECRET)
    common = {"ENGINE": "dqlite.django", "NAME": "app", "HOST": node.address}
    databases = {
        "default": common | {"OPTIONS": {"secret": SECRET}},
        "other": common | {"OPTIONS": {"secret_file": str(tmp_path / "secret")}},
    }
    subprocess.run([sys.executable, "-c", DJANGO_PROJECT, json.dumps(databases)], check=True)


@pytest.mark.parametrize("option", ["tls", "secret"])
def test_dbshell_keeps_the_secret_off_the_command_line(node, option):
    options = {option: node.connection_tls() if option == "tls" else SECRET}
    settings = {"HOST": node.address, "PORT": "", "NAME": "app", "OPTIONS": options}
    command, env = DatabaseClient.settings_to_cmd_args_env(settings, ["-e", "SELECT 6 * 7"])
    assert SECRET not in str(command)
    assert b"42" in subprocess.check_output(command, env=env)


@pytest.mark.parametrize(
    "template",
    [
        "dqlite://user:{}@127.0.0.1/app",
        "dqlite://user:{}/x@127.0.0.1/app",
        "postgres://user:{}@127.0.0.1/app",
        "dqlite://127.0.0.1/app?password={}",
        "dqlite://127.0.0.1/app?secret=a&secret={}&colour=red",
        "dqlite://127.0.0.1/app?timeout=5?secret={}",
        "127.0.0.1:1&secret={}",
        "./missing?secret={}",
    ],
)
def test_error_of_a_wrong_url_hides_its_secret(template, tmp_path):
    url = template.format(SECRET)
    for call in (
        lambda: dqlite.connect(url),
        lambda: dqlite.connect([url]),
        lambda: dqlite.Client([url]).leader(),
        lambda: dqlite.Node(url, tmp_path, cluster=[url]),
        lambda: transfer.backup(url, tmp_path / "app.db"),
    ):
        with pytest.raises(dqlite.Error) as caught:
            call()
        assert SECRET not in str(caught.value)
    for drop_in, error in (
        (dqliteclient.DqliteConnection, ValueError),
        (lambda it: dqliteclient.MemoryNodeStore([it]), ValueError),
        (dqlitedbapi.connect, dqlitedbapi.ProgrammingError),
    ):
        with pytest.raises(error) as caught:
            drop_in(url)
        assert SECRET not in str(caught.value)


def test_error_of_a_misspelled_option_hides_its_secret(tmp_path):
    with pytest.raises(dqlite.Error, match="secrets") as caught:
        dqlite.Node("127.0.0.1:1", tmp_path, secrets=SECRET)
    assert SECRET not in str(caught.value)


def test_error_of_an_unusable_target_hides_its_secret():
    url = "dqlite://127.0.0.1:1/app?secret=hush"
    for target in (SimpleNamespace(url=url), [url.encode()], f"{url}\ud800", [f"{url}\ud800"]):
        with pytest.raises(dqlite.ProgrammingError) as caught:
            dqlite.connect(target)
        assert "hush" not in repr((caught.value, caught.value.__context__))
