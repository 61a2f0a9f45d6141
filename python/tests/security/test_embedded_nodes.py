"""The settings of a framework let no other user and no other machine in."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from contextlib import contextmanager

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

import dqlite
import dqlite.sqlalchemy
from dqlite import _native
from dqlite._frameworks.embedding import Embedding

SECRET = "b7e4a90c52d1436f8e0b6fd93c7a1258"
ENGINE = """
import sys, sqlalchemy as sa
with sa.create_engine(sys.argv[1]).begin() as conn:
    result = conn.exec_driver_sql(sys.argv[2])
    print(result.scalar() if result.returns_rows else "done")
"""
START = "import sys, sqlalchemy as sa; sa.create_engine(sys.argv[1])"
DJANGO = """
import sys
from django.conf import settings
from django.db import connection
options = {"data_dir": sys.argv[1], "secret": None}
database = {"ENGINE": "dqlite.django", "NAME": "app", "HOST": sys.argv[2], "OPTIONS": options}
settings.configure(DATABASES={"default": database})
connection.cursor()
"""


def run(*words, **variables):
    command = [sys.executable, *map(str, words)]
    env = os.environ | variables
    return subprocess.run(command, env=env, capture_output=True, text=True, check=False)


def url_of(data):
    return f"sqlite+dqlite:///app?data_dir={data}&node.shared_linger=0"


@contextmanager
def single_node(data):
    """Run a program whose database has one row."""
    program = ENGINE + "print(flush=True); input()"
    command = [sys.executable, "-c", program, url_of(data), "CREATE TABLE t AS SELECT 7 AS a"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline() == b"done\n"
            yield
        finally:
            process.communicate(b"\n", timeout=60)


@pytest.mark.long
def test_single_node_has_no_port_and_its_tools_dial_none(tmp_path):
    data, backup = tmp_path / "data", tmp_path / "app.db"
    host, port = _native.single_address(data).split(":")
    commands = [
        ["cluster", "status", data],
        ["databases", data],
        ["sessions", data],
        ["shell", data, "app", "-e", "SELECT a FROM t"],
        ["shell", f"dqlite+unix://{data}/node.sock", "app", "-e", "SELECT a FROM t"],
        ["backup", data, "app", "-o", backup],
        ["backup", data, "--all", "-o", tmp_path / "set"],
        ["restore", backup, data, "copy"],
        ["export", data, "copy", "--table", "t", "-o", tmp_path / "t.csv"],
    ]

    # Another user can take the address, and must get no connection there.
    with socket.create_server((host, int(port))) as other_user, single_node(data):
        for words in commands:
            done = run("-m", "dqlite", *words)
            assert done.returncode == 0, (words, done.stderr)
        assert run("-c", ENGINE, url_of(data), "SELECT a FROM t").stdout == "7\n"
        for target in f"dqlite+unix://{data}/node.sock", [f"{data}/node.sock"]:
            with dqlite.connect(target, database="app") as conn:
                assert conn.fetchval("SELECT a FROM t") == 7

        other_user.setblocking(False)
        with pytest.raises(BlockingIOError):
            other_user.accept()
    assert (tmp_path / "t.csv").read_text().split() == ["a", "7"]


@pytest.mark.long
@pytest.mark.parametrize("was_killed", [False, True])
def test_commands_dial_no_port_for_a_stopped_single_node(tmp_path, until, was_killed):
    data = tmp_path / "data"
    host, port = _native.single_address(data).split(":")
    with single_node(data):
        pass
    until(lambda: not (data / "node.sock").exists())
    if was_killed:
        with socket.socket(socket.AF_UNIX) as left_behind:
            left_behind.bind(str(data / "node.sock"))

    with socket.create_server((host, int(port))) as other_user:
        for words, status in (["databases", data], 3), (["healthcheck", data], 1):
            done = run("-m", "dqlite", *words)
            assert (done.returncode, "is not running" in done.stderr) == (status, True), done.stderr

        other_user.setblocking(False)
        with pytest.raises(BlockingIOError):
            other_user.accept()


@pytest.mark.long
def test_settings_with_hosts_do_not_reach_a_single_node(tmp_path, addresses):
    data = tmp_path / "data"
    cluster = Embedding(addresses(3), data, None, {})
    with single_node(data), pytest.raises(dqlite.OperationalError):
        dqlite.connect(cluster, database="app", connect_timeout=1).execute("DELETE FROM t")


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can use the socket of another user")
def test_root_reaches_the_single_node_of_another_user(tmp_path):
    nobody, data = 65534, tmp_path / "data"
    with single_node(data):
        for path in data, *data.iterdir():
            os.chown(path, nobody, nobody)
        done = run("-c", ENGINE, url_of(data), "SELECT a FROM t")

    assert "is only a client" in done.stderr
    assert done.stdout == "7\n"


@pytest.mark.long
def test_pool_that_is_older_than_the_single_node_stays_on_its_socket(tmp_path):
    data = tmp_path / "data"
    url = f"dqlite+unix://{data}/node.sock?database=app&connect_timeout=5"
    with dqlite.ConnectionPool(url, min_size=0) as pool, single_node(data):
        assert pool.fetchval("SELECT a FROM t") == 7


@pytest.mark.parametrize("framework", ["django", "sqlite+dqlite", "dqlite+aio"])
def test_remote_members_need_a_secret(tmp_path, framework):
    data, hosts = tmp_path / "data", "h1.invalid,h2.invalid"
    if framework == "django":
        done = run("-c", DJANGO, data, hosts)
    else:
        done = run("-c", START, f"{framework}://{hosts}/app?data_dir={data}")

    error = done.stderr.splitlines()[-1]
    assert "dqlite secret new" in error
    assert "DQLITE_TRUSTED_NETWORKS" in error
    assert not data.exists()


@pytest.mark.namespaces
@pytest.mark.parametrize(
    ("login", "parameter", "variables"),
    [
        (f":{SECRET}@", "", {}),
        ("", "", {"DQLITE_SECRET": SECRET}),
        ("", '&node.trusted_networks=["192.0.2.0/24"]', {}),
        ("", "", {"DQLITE_TRUSTED_NETWORKS": "192.0.2.0/24"}),
    ],
)
def test_each_advice_of_that_refusal_starts_the_node(tmp_path, login, parameter, variables):
    script = 'ip link set lo up; ip address add 192.0.2.1/24 dev lo; exec "$@"'
    url = url_of(tmp_path / "data").replace("///", f"//{login}192.0.2.1/") + parameter
    command = ["unshare", "--map-root-user", "--net", "sh", "-ec", script, "sh"]
    command += [sys.executable, "-c", ENGINE, url, "SELECT 7"]
    assert subprocess.check_output(command, env=os.environ | variables) == b"7\n"


@pytest.mark.parametrize("create", [sa.create_engine, create_async_engine])
@pytest.mark.parametrize("place", [f":{SECRET}@h/app", f"h/app?secret={SECRET}"])
def test_engine_hides_its_secret_and_still_has_it(create, place):
    engine = create(f"sqlite+dqlite://{place}")
    copy = engine.execution_options(echo=False)

    assert SECRET not in f"{getattr(engine, 'sync_engine', engine)!r} {engine.url} {copy.url!r}"
    assert engine.url.render_as_string(hide_password=False) == f"sqlite+dqlite://{place}"


@pytest.mark.long
def test_password_is_the_secret(tmp_path, addresses):
    with dqlite.Node(addresses(1)[0], tmp_path, secret=SECRET) as node:
        url = dqlite.sqlalchemy.url(node.url).set(database="app")
        assert url.password == SECRET
        assert SECRET not in repr(url)

        engine = sa.create_engine(url)
        with engine.connect() as conn:
            assert conn.exec_driver_sql("SELECT 7").scalar() == 7
        engine.dispose()
