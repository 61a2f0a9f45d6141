"""A machine has its node while any of its programs runs. The programs use SQLAlchemy's URL."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import dqlite

pytestmark = [pytest.mark.long, pytest.mark.cluster]

PROGRAM = """
import sys, sqlalchemy as sa
engine = sa.create_engine(sys.argv[1])
print("started", flush=True)
for sql in sys.stdin:
    with engine.begin() as conn:
        result = conn.exec_driver_sql(sql)
        print(result.scalar() if result.returns_rows else "done", flush=True)
"""
COMMAND = """
import sys
from django.conf import settings
from django.db import connection
options = {"data_dir": sys.argv[1]}
database = {"ENGINE": "dqlite.django", "NAME": "app", "OPTIONS": options}
settings.configure(DATABASES={"default": database})
connection.cursor().execute(sys.stdin.read())
"""
WEB = """
import os, pathlib, sqlalchemy as sa
engine = sa.create_engine(os.environ["URL"])
pathlib.Path("loaded").touch()
def wsgi(environ, start_response): ...
async def asgi(scope, receive, send): ...
"""
# Debian's hosts file, on a machine whose network has another member.
HOSTS = """
ip link set lo up
ip address add 10.77.0.1/24 dev lo
printf '127.0.0.1 localhost\\n127.0.1.1 h1\\n10.77.1.2 h2\\n' > hosts
mount --bind hosts /etc/hosts
exec "$@"
"""
LISTENER = """
import socket, dqlite
for directory, cluster in ("alone", None), ("member", ["h1:9001", "h2:9001"]):
    with dqlite.Node("h1:9001", directory, cluster=cluster), socket.socket() as probe:
        print(probe.connect_ex(("10.77.0.1", 9001)) == 0)
"""


class Program:
    """Creates an engine, and runs the statements that it is given."""

    def __init__(self, url, log):
        self.log = log
        with log.open("w") as errors:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": errors}
            self.process = subprocess.Popen(
                [sys.executable, "-c", PROGRAM, url], text=True, **pipes
            )
        assert self.process.stdout.readline() == "started\n", log.read_text()

    def run(self, sql):
        print(sql, file=self.process.stdin, flush=True)
        return self.process.stdout.readline().strip() or self.log.read_text()

    def stop(self):
        if self.process.returncode is None:
            self.process.communicate(timeout=60)


def url_of(members, directory, own=None):
    url = f"sqlite+dqlite:///app?hosts={','.join(members)}&data_dir={directory}"
    url += "&isolation_level=read_committed&connect_timeout=60&node.shared_linger=0"
    return url + (f"&node.address={own}" if own else "")


@pytest.fixture
def start(tmp_path):
    with ExitStack() as stack:

        def start(*arguments):
            program = Program(url_of(*arguments), tmp_path / f"log-{time.monotonic_ns()}")
            stack.callback(program.stop)
            return program

        yield start


@pytest.fixture
def members(addresses):
    return addresses(3)


@pytest.fixture
def others(tmp_path, members):
    """The nodes of the second and the third machine."""
    with ExitStack() as stack:
        nodes = [dqlite.Node(it, tmp_path / it, cluster=members) for it in members[1:]]
        yield [stack.enter_context(node) for node in nodes]


def node_pid(directory):
    with suppress(ValueError):
        return json.loads((directory / "node.lock").read_text())["pid"]


def children_of(pid):
    tasks = Path(f"/proc/{pid}/task").iterdir()
    return [int(child) for task in tasks for child in (task / "children").read_text().split()]


@pytest.mark.parametrize("victims", ["service", "supervisor", "node"])
def test_remaining_program_starts_the_node_again(start, tmp_path, until, victims):
    data = tmp_path / "data"
    first, second = start([], data), start([], data)
    second.run("CREATE TABLE t AS SELECT 7")
    (supervisor,), node = children_of(first.process.pid), node_pid(data)

    chosen = {"service": [first.process.pid, supervisor, node], "supervisor": [supervisor]}
    for pid in chosen.get(victims, [node]):
        os.kill(pid, signal.SIGTERM)

    until(lambda: node_pid(data) not in {node, None})
    assert second.run("SELECT * FROM t") == "7"
    until(lambda: "node ended, and is started again" in second.log.read_text())


def test_node_returns_when_its_port_is_free_again(start, tmp_path, addresses, until):
    (address,), data = addresses(1), tmp_path / "data"
    program = start([address], data)
    program.run("CREATE TABLE t AS SELECT 7")

    node = node_pid(data)
    os.kill(program.process.pid, signal.SIGSTOP)
    try:
        os.kill(node, signal.SIGTERM)
        until(lambda: not Path(f"/proc/{node}").exists())
        with dqlite.Node(address, tmp_path / "intruder"):
            os.kill(program.process.pid, signal.SIGCONT)
            until(lambda: "another program listens there" in program.log.read_text())
    finally:
        os.kill(program.process.pid, signal.SIGCONT)
    assert program.run("SELECT * FROM t") == "7"


def test_removed_node_stays_down(start, tmp_path, members, others, until):
    program = start(members, tmp_path / "data", members[0])
    others[0].wait_ready(60, survives=1)

    with dqlite.Client(members) as client:
        client.transfer(others[0].id)
        client.remove(next(it.id for it in client.cluster() if it.address == members[0]))

    until(lambda: "node ended, and stays down" in program.log.read_text())
    assert program.run("SELECT 7") == "7"


@pytest.mark.namespaces
@pytest.mark.parametrize(
    "server",
    [
        'exec "$0" -m gunicorn --workers=2 --bind=unix:web.sock web:wsgi',
        'exec "$0" -m uvicorn --lifespan=off --uds=web.sock web:asgi',
        '"$0" -m uvicorn --lifespan=off --uds=web.sock web:asgi & trap "kill $!" TERM; wait; wait',
    ],
    ids=["gunicorn", "uvicorn", "wrapper"],
)
def test_stop_of_a_container_fails_no_transaction(tmp_path, members, others, until, server):
    (tmp_path / "web.py").write_text(WEB)
    url = url_of(members, tmp_path / "data", members[0]).replace("&node.shared_linger=0", "")
    container = ["unshare", "--map-root-user", "--pid", "--kill-child", "--mount-proc"]
    command = [*container, "sh", "-c", server, sys.executable]
    has_written, is_stopping = threading.Event(), threading.Event()

    def write():
        with dqlite.connect(members, database="app") as conn, conn.transaction():
            conn.execute("CREATE TABLE t AS SELECT 7")
            has_written.set()
            is_stopping.wait(60)
            time.sleep(2)  # longer than the server takes to end

    with (
        subprocess.Popen(command, cwd=tmp_path, env=os.environ | {"URL": url}) as process,
        ThreadPoolExecutor() as threads,
    ):
        try:
            until((tmp_path / "loaded").exists)
            others[0].wait_ready(60, survives=1)
            with dqlite.Client(members) as client:
                client.transfer(next(it.id for it in client.cluster() if it.address == members[0]))

            writer = threads.submit(write)
            until(has_written.is_set)
            os.kill(children_of(process.pid)[0], signal.SIGTERM)
            is_stopping.set()
            writer.result()
            process.wait(60)
        finally:
            process.kill()


def test_wrong_directory_replaces_no_member_and_a_lost_one_does(
    start, tmp_path, members, others, until
):
    data = tmp_path / "data"
    server = start(members, data, members[0])
    others[0].wait_ready(60, survives=1)
    until(lambda: str(data) in others[0].status()["directories"].values())
    server.stop()

    def ids():
        return {it["id"] for it in others[0].status()["members"]}

    before = ids()
    script = start(members, tmp_path / "typo", members[0])
    assert script.run("SELECT 7") == "7"
    assert f"has its data in {data}" in script.log.read_text()
    assert not (tmp_path / "typo").exists()

    data.rename(tmp_path / "aside")
    start(members, tmp_path / "new-disk", members[0])
    until(lambda: len(ids() - before) == 1)


def test_single_machine_grows_to_three_in_one_step(start, tmp_path, members, others):
    single = start([], tmp_path / "data")
    single.run("CREATE TABLE t AS SELECT 7")
    single.stop()

    start(members, tmp_path / "data", members[0])
    others[0].wait_ready(60, survives=1)
    with others[1].connect("app") as conn:
        assert conn.fetchval("SELECT * FROM t") == 7


@pytest.fixture
def production(tmp_path, addresses):
    """A node whose database `app` has one row."""
    with dqlite.Node(addresses(1)[0], tmp_path / "production") as node:
        with node.connect("app") as conn:
            conn.execute("CREATE TABLE sale AS SELECT 7")
        yield node


def assert_untouched(production):
    with production.connect("app") as conn:
        assert [row[0] for row in conn.fetch("SELECT name FROM sqlite_master")] == ["sale"]


def try_to_create_table(framework, directory):
    """Run a program with the settings for development."""
    if framework == "django":
        command = [sys.executable, "-c", COMMAND, directory]
    else:
        url = f"{framework}:///app?data_dir={directory}&connect_timeout=1"
        command = [sys.executable, "-c", PROGRAM, url]
    sql = "CREATE TABLE trial (x)"
    return subprocess.run(command, input=sql, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("framework", ["django", "sqlite+dqlite", "dqlite", "dqlite+aio"])
@pytest.mark.parametrize("variable", ["DQLITE_HOSTS", "DQLITE_URL"])
def test_single_node_refuses_the_hosts_of_a_variable(
    production, tmp_path, monkeypatch, framework, variable
):
    url = f"dqlite://{production.address}?secret=hunter2"
    monkeypatch.setenv(variable, url if variable == "DQLITE_URL" else production.address)
    done = try_to_create_table(framework, tmp_path / "data")

    assert f"To use the single node, unset {variable}" in done.stderr.splitlines()[-1]
    assert "hunter2" not in done.stderr
    assert not (tmp_path / "data").exists()
    assert_untouched(production)


def test_variables_redirect_no_settings_that_name_their_hosts(
    production, start, tmp_path, addresses, monkeypatch
):
    monkeypatch.setenv("DQLITE_HOSTS", production.address)
    monkeypatch.setenv("DQLITE_URL", f"dqlite://{production.address}/app")
    monkeypatch.setenv("DQLITE_DATABASE", "other")
    (own,) = addresses(1)

    assert start([own], tmp_path / "data").run("CREATE TABLE trial AS SELECT 8") == "done"
    with dqlite.connect(own, database="app") as conn:
        assert conn.fetchval("SELECT * FROM trial") == 8
    assert_untouched(production)


def test_program_may_keep_the_url_of_its_single_node_in_the_variable(start, tmp_path, monkeypatch):
    monkeypatch.setenv("DQLITE_URL", f"dqlite:///app?data_dir={tmp_path / 'data'}")
    assert start([], tmp_path / "data").run("SELECT 7") == "7"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can use the socket of another user")
@pytest.mark.parametrize("framework", ["django", "sqlite+dqlite"])
def test_single_node_is_not_the_member_that_another_user_runs_in_its_directory(
    production, tmp_path, framework
):
    nobody, data = 65534, tmp_path / "production"
    for path in data, *data.iterdir():
        os.chown(path, nobody, nobody)

    done = try_to_create_table(framework, data)
    assert "belongs to another user" in done.stderr
    assert_untouched(production)
    assert done.returncode == 1


@pytest.mark.namespaces
def test_machine_that_is_no_member_is_a_client(tmp_path):
    script = 'ip link set lo up; exec "$@"'
    url = url_of(["192.0.2.1:9001"], tmp_path / "data") + "&secret=" + os.urandom(16).hex()
    command = ["unshare", "--map-root-user", "--net", "sh", "-ec", script, "sh"]
    command += [sys.executable, "-c", PROGRAM, url]
    done = subprocess.run(command, input="", capture_output=True, text=True, check=True)

    assert "is only a client: none of 192.0.2.1:9001" in done.stderr
    assert not (tmp_path / "data").exists()


@pytest.mark.namespaces
def test_member_listens_beyond_the_loopback_address_of_its_name(tmp_path):
    command = ["unshare", "--map-root-user", "--mount", "--net", "sh", "-ec", HOSTS, "sh"]
    command += [sys.executable, "-c", LISTENER]
    assert subprocess.check_output(command, cwd=tmp_path, text=True).split() == ["False", "True"]


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize("has_data", [False, True])
def test_root_leaves_no_files_in_the_directory_of_another_user(
    start, tmp_path, addresses, has_data
):
    nobody, data = 65534, tmp_path / "data"
    data.mkdir()
    if has_data:
        start([], data).stop()
    for path in data, *data.iterdir():
        os.chown(path, nobody, nobody)

    script = start([], data)
    script.stop()
    assert "belongs to another user" in script.log.read_text()

    # A program that starts its own node may do so, and gives the files back.
    with dqlite.Node(addresses(1)[0], data) as node:
        node.wait_ready()
    assert {path.stat().st_uid for path in data.iterdir()} == {nobody}


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_server_of_root_runs_a_volume_whose_user_does_not_exist(start, tmp_path, monkeypatch):
    monkeypatch.delenv("SUDO_UID", raising=False)
    data = tmp_path / "data"
    first = start([], data)
    first.run("CREATE TABLE t AS SELECT 7")
    first.stop()
    for path in data, *data.iterdir():
        os.chown(path, 43210, 43210)

    assert start([], data).run("SELECT * FROM t") == "7"
