"""One block of settings runs the nodes of a project. The project is the Django example."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import struct
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

import dqlite
from dqlite.testing import Cluster, free_addresses

pytestmark = [pytest.mark.long, pytest.mark.cluster]

EXAMPLE = Path(__file__).parents[3] / "examples" / "django"
SECRET = "b7e4a90c52d1436f8e0b6fd93c7a1258"
SETTINGS = """
import json, os
from shop.settings import *
CHANGES = json.loads(os.environ["CHANGES"])
DATABASES["default"] |= CHANGES.pop("default", {})
DATABASES["default"]["OPTIONS"] |= CHANGES.pop("options", {})
DATABASES |= {name: DATABASES["default"] | it for name, it in CHANGES.pop("aliases", {}).items()}
globals().update(CHANGES)
"""
ASGI = "from django.core.asgi import get_asgi_application\napplication = get_asgi_application()\n"
TWO_REQUESTS = """
import os
from wsgiref.util import setup_testing_defaults
from django.db import connection
from django.http import HttpResponse
from django.urls import path
from shop.wsgi import application

urlpatterns = [path("", lambda request: HttpResponse(str(connection.connect())))]
for environ in {}, {}:
    setup_testing_defaults(environ)
    application(environ, lambda status, headers: print(status)).close()
print(os.path.exists("data/node.sock"))
"""
TESTS = """
from django.test import LiveServerTestCase, TestCase
from shop import wsgi
from shop.models import Item

class Stock(TestCase):
    def test_put(self):
        self.assertEqual(self.client.put("/items/tea?stock=3").json()["stock"], 3)
        self.assertEqual(Item.objects.count(), 1)

class Mirror(LiveServerTestCase):
    databases = {"default", "mirror"}

    def test_same_rows(self):
        Item.objects.create(name="tea", stock=1)
        self.assertEqual(Item.objects.using("mirror").count(), 1)
"""


class Machine:
    """Runs the example's commands and servers with a data directory of its own."""

    def __init__(self, folder, members=(), **changes):
        folder.mkdir(exist_ok=True)
        self.folder, self.data = folder, folder / "data"
        (folder / "settings.py").write_text(SETTINGS)
        (folder / "asgi.py").write_text(ASGI)
        self.env = os.environ | {
            "PYTHONPATH": os.pathsep.join([str(folder), str(EXAMPLE)]),
            "DJANGO_SETTINGS_MODULE": "settings",
            "SHOP_MEMBERS": ",".join(members),
            "SHOP_DATA_DIR": str(self.data),
            "CHANGES": json.dumps({"STATIC_URL": "/static/", **changes}),
        }
        (self.web,) = free_addresses(1)
        self.server = None

    def run(self, *words):
        command = [sys.executable, *words]
        return subprocess.run(
            command, env=self.env, cwd=self.folder, capture_output=True, text=True, check=False
        )

    def manage(self, *words):
        done = self.run("-m", "django", *words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def evaluate(self, expression):
        code = f"from django.db import connection; print({expression})"
        return self.manage("shell", "--no-imports", "-c", code).strip()

    def start(self, server="gunicorn"):
        host, port = self.web.split(":")
        words = {
            "gunicorn": ["--workers=2", f"--bind={self.web}", "shop.wsgi"],
            "uvicorn": ["--workers=2", f"--host={host}", f"--port={port}", "asgi:application"],
        }
        command = [sys.executable, "-m", server, *words[server]]
        self.server = subprocess.Popen(command, env=self.env, cwd=self.folder)

    def stop(self):
        if self.server is not None:
            self.server.terminate()
            self.server.wait(60)

    def has_node(self):
        return (self.data / "workers.sock").exists()

    def request(self, method, path):
        return httpx.request(method, f"http://{self.web}{path}", timeout=60, trust_env=False)

    def answers(self):
        assert self.server.poll() is None
        with contextlib.suppress(httpx.ConnectError):
            return self.request("GET", "/items/none").status_code == 404
        return False


def node_pid(machine):
    """Return the process that listens on the socket of a machine."""
    with socket.socket(socket.AF_UNIX) as probe, contextlib.chdir(machine.data):
        probe.connect("node.sock")
        return struct.unpack("3i", probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]


@pytest.fixture
def machines(tmp_path, until):
    members = free_addresses(3)
    machines = []
    for number, address in enumerate(members):
        options = {"secret": SECRET, "node": {"address": address, "shared_linger": 5}}
        machines.append(Machine(tmp_path / str(number), members, options=options))

    yield members, machines
    for machine in machines:
        machine.stop()
    until(lambda: not any(it.has_node() for it in machines))


@pytest.mark.timeout(240)
def test_three_machines_start_reload_and_fail_over_without_an_error(machines, until):
    members, machines = machines

    def deploy(machine, server):
        machine.manage("migrate")
        machine.start(server)
        until(machine.answers)

    # No server runs yet, so the commands must form the cluster.
    with ThreadPoolExecutor() as threads:
        list(threads.map(deploy, machines, ["gunicorn", "gunicorn", "uvicorn"]))
    assert machines[0].request("PUT", "/items/tea?stock=100").status_code == 200

    with dqlite.Client(members, secret=SECRET) as client:
        until(lambda: sum(it.role == dqlite.Role.VOTER for it in client.cluster()) == 3)
        leader = machines[members.index(client.leader().address)]

    def order(number):
        if number == 10:
            machines[0].server.send_signal(signal.SIGHUP)
        if number == 40:
            os.kill(node_pid(leader), signal.SIGKILL)
        return machines[number % 3].request("PUT", f"/items/tea/orders/{number}?quantity=1")

    with ThreadPoolExecutor(4) as clients:
        assert {it.status_code for it in clients.map(order, range(60))} == {200}
    for machine in machines:
        assert machine.request("GET", "/items/tea").json() == {"stock": 40, "orders": 60}

    # A command on a machine without its server uses the others, and starts no node.
    machines[1].stop()
    until(lambda: not machines[1].has_node())
    query = "connection.cursor().execute('SELECT count(*) FROM shop_order').fetchone()"
    assert machines[1].evaluate(query) == "(60,)"
    assert not machines[1].has_node()


@pytest.mark.parametrize(("server", "sessions"), [("gunicorn", True), ("uvicorn", False)])
def test_server_starts_its_node_before_a_request_and_keeps_it_at_a_reload(
    tmp_path, until, server, sessions
):
    (address,) = free_addresses(1)
    machine = Machine(tmp_path, options={"node": {"address": address}})
    machine.manage("migrate")
    until(lambda: not machine.has_node())

    machine.start(server)
    try:
        until(machine.has_node)
        until(machine.answers)
        with dqlite.Client([address]) as client:
            # Only WSGI can use a connection again.
            until(lambda: any(it.database == "shop" for it in client.sessions()) == sessions)
            before = node_pid(machine)
            machine.server.send_signal(signal.SIGHUP)
            until(lambda: not any(it.database == "shop" for it in client.sessions()))
        until(machine.answers)
        assert node_pid(machine) == before
    finally:
        machine.stop()
    until(lambda: not machine.has_node())


def test_reload_gives_the_node_its_new_options(tmp_path, until):
    (address,) = free_addresses(1)
    machine = Machine(tmp_path, options={"node": {"address": address}})
    machine.manage("migrate")
    until(lambda: not machine.has_node())

    def weight():
        with dqlite.Client(address) as client, contextlib.suppress(dqlite.OperationalError):
            return client.describe(address).weight

    machine.start()
    try:
        until(machine.answers)
        with (tmp_path / "settings.py").open("a") as settings:
            settings.write('DATABASES["default"]["OPTIONS"]["node"]["weight"] = 3\n')
        machine.server.send_signal(signal.SIGHUP)
        until(lambda: weight() == 3)
        until(machine.answers)
    finally:
        machine.stop()
    until(lambda: not machine.has_node())


def test_migrate_fails_if_the_running_node_does_not_start_with_its_options(machines, until):
    members, (first, *_) = machines
    for machine in machines[1]:
        machine.start()
    with dqlite.Client(members, secret=SECRET, timeout=60) as client:
        until(lambda: sum(it.role == dqlite.Role.VOTER for it in client.cluster()) == 3)
    with (first.folder / "settings.py").open("a") as settings:
        settings.write('DATABASES["default"]["OPTIONS"]["node"]["extensions"] = ["/no/such.so"]\n')

    def fails():
        done = first.run("-m", "django", "migrate")
        return done.returncode != 0 and "/no/such.so" in done.stderr

    # A start does not wait for a restart that the cluster cannot spare yet.
    until(fails)


def test_command_that_keeps_running_gets_a_node(machines, until):
    _, (worker, *servers) = machines
    for machine in worker, *servers:
        machine.start()
    with dqlite.Client(machines[0], secret=SECRET, timeout=60) as client:
        until(lambda: sum(it.role == dqlite.Role.VOTER for it in client.cluster()) == 3)
    worker.stop()
    until(lambda: not worker.has_node())

    code = "from django.db import connection; connection.connect(); input()"
    command = [sys.executable, "-m", "django", "shell", "--no-imports", "-c", code]
    with subprocess.Popen(command, env=worker.env, stdin=subprocess.PIPE, text=True) as process:
        until(worker.has_node)
        process.communicate("\n", timeout=60)


@pytest.mark.parametrize("engine", ["dqlite.django", "dqlite.django.sqlite3"])
def test_server_starts_the_node_of_a_second_alias(tmp_path, until, engine):
    options = {"data_dir": str(tmp_path / "data"), "node": {"shared_linger": 0}}
    databases = {
        "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
        "second": {"ENGINE": engine, "NAME": "app", "OPTIONS": options},
    }
    machine = Machine(tmp_path, DATABASES=databases, INSTALLED_APPS=["dqlite.django"])
    done = machine.run("-c", "import os, shop.wsgi; print(os.path.exists('data/node.sock'))")
    assert done.stdout == "True\n", done.stderr
    until(lambda: not machine.has_node())


@pytest.mark.parametrize(("apps", "warnings"), [([], 1), (["dqlite.django"], 0)])
def test_server_that_loads_the_backend_late_starts_the_node_and_warns(
    tmp_path, until, apps, warnings
):
    options = {"data_dir": "data", "node": {"shared_linger": 0}}
    apps = ["django.contrib.contenttypes", *apps]
    changes = {"INSTALLED_APPS": apps, "MIDDLEWARE": [], "ROOT_URLCONF": "__main__"}
    machine = Machine(tmp_path, default={"OPTIONS": options}, ALLOWED_HOSTS=["*"], **changes)
    done = machine.run("-c", TWO_REQUESTS)
    assert done.stdout == "200 OK\n200 OK\nTrue\n", done.stderr
    assert done.stderr.count("to INSTALLED_APPS") == warnings
    until(lambda: not machine.has_node())


def test_single_node_keeps_its_data_when_its_project_moves(tmp_path, until):
    machine = Machine(tmp_path / "here")
    machine.manage("migrate")
    until(lambda: not machine.has_node())

    (tmp_path / "here").rename(tmp_path / "there")
    machine = Machine(tmp_path / "there")
    assert "No migrations to apply" in machine.manage("migrate")
    assert "shop_item" in machine.manage("dbshell", "--", "SELECT name FROM sqlite_schema")
    until(lambda: not machine.has_node())


def test_single_node_grows_into_a_cluster_as_the_manual_says(tmp_path, until):
    members = free_addresses(3)

    def machine_at(number, named):
        node = {"address": members[number], "shared_linger": 0} if named else {}
        return Machine(tmp_path / str(number), named, options={"node": node})

    machine_at(0, []).manage("migrate")

    machines = [machine_at(number, members) for number in range(3)]
    for machine in machines:
        machine.start()
    try:
        until(machines[2].answers)
        with dqlite.Client(members) as client:
            until(lambda: len(client.cluster()) == 3)
    finally:
        for machine in machines:
            machine.stop()
    until(lambda: not any(it.has_node() for it in machines))


def test_node_gets_the_secret_of_a_url(tmp_path, until):
    (address,) = free_addresses(1)
    machine = Machine(tmp_path, options={"node": {"shared_linger": 0}})
    machine.env["SHOP_MEMBERS"] = f"dqlite://{address}?secret={SECRET}"
    machine.start()
    try:
        until(machine.has_node)
        dqlite.connect(address, secret=SECRET, connect_timeout=60).close()
    finally:
        machine.stop()
    until(lambda: not machine.has_node())


@pytest.mark.parametrize(
    ("members", "text"),
    [
        (["127.0.0.1:1", "127.0.0.1:2"], "several members"),
        (["no-such-host.invalid"], "DQLITE_TRUSTED_NETWORKS"),
        ([f"dqlite://no-such-host.invalid?secret={SECRET}"], "no member"),
        (["dqlites://127.0.0.1:1"], "TLS needs a secret"),
    ],
)
def test_server_refuses_unclear_settings(tmp_path, members, text):
    machine = Machine(tmp_path, members)
    error = machine.run("-c", "import shop.wsgi").stderr.splitlines()[-1]
    assert "ImproperlyConfigured" in error
    assert text in error
    assert not machine.data.exists()


@pytest.mark.parametrize("parallel", ["1", "2"])
def test_tests_of_a_project_run_on_a_temporary_node(tmp_path, parallel):
    machine = Machine(
        tmp_path,
        ["no-such-host.invalid"],
        options={"secret_file": "/no/such/file"},
        aliases={"mirror": {"OPTIONS": {}, "TEST": {"MIRROR": "default"}}, "unused": {"NAME": "b"}},
    )
    (tmp_path / "test_shop.py").write_text(TESTS)
    assert "Ran 2 tests" in machine.manage("test", "test_shop", "--parallel", parallel)
    assert not machine.data.exists()


MEMBERS_ELSEWHERE = ["192.0.2.1", "192.0.2.2", "192.0.2.3"]
CLIENT = {"HOST": "h1,h2,h3", "OPTIONS": {}}
IMMEDIATE = {"transaction_mode": "IMMEDIATE"}


@pytest.mark.parametrize(
    ("changes", "warnings"),
    [
        ({}, []),
        ({"default": CLIENT}, ["W004"]),
        ({"default": {"OPTIONS": {"data_dir": "data", "secret": SECRET, **IMMEDIATE}}}, []),
        ({"default": {"HOST": ""}}, ["W005"]),
    ],
)
def test_check_names_what_will_hurt(tmp_path, changes, warnings):
    options = {} if "default" in changes and "OPTIONS" in changes["default"] else {"secret": SECRET}
    machine = Machine(tmp_path, MEMBERS_ELSEWHERE, options=options, **changes)
    said = machine.manage("check", "--deploy")
    assert [it[:4] for it in said.split("(dqlite.")[1:]] == warnings
    assert "dqlite." not in machine.manage("check")
    assert not machine.data.exists()


@pytest.mark.parametrize("form", ["url", "socket url", "list", "hosts", "encoded"])
def test_host_takes_each_target(tmp_path, server, database, form):
    address = server.address
    default = {
        "url": {"HOST": f"dqlite://{address},{address}/{database}?timeout=9", "NAME": ""},
        "socket url": {"HOST": f"dqlite+unix://{server.socket_path}?address={address}"},
        "list": {"HOST": [server.socket_path, address]},
        "hosts": {"HOST": f"{address}/{database}", "NAME": ""},
        "encoded": {"HOST": address.replace(":", "%3A")},
    }[form]
    options = {"connect_timeout": "9.5", "foreign_keys": "false"}
    machine = Machine(tmp_path, default={"NAME": database, "OPTIONS": options} | default)

    with server.connect(database) as conn:
        conn.execute("CREATE TABLE mark AS SELECT 42")
    query = "connection.cursor().execute('SELECT * FROM mark, pragma_foreign_keys').fetchone()"
    assert machine.evaluate(query) == "(42, 0)"
    assert "42" in machine.manage("dbshell", "--", "SELECT * FROM mark")


def test_timeout_is_the_wait_for_the_lock(tmp_path, server, database):
    default = {"HOST": server.address, "NAME": database, "OPTIONS": {"timeout": 30}}
    query = "connection.cursor().execute('PRAGMA busy_timeout').fetchone()"
    assert Machine(tmp_path, default=default).evaluate(query) == "(30000,)"


@pytest.mark.parametrize("command", ["migrate", "dbshell"])
def test_command_refuses_a_wrong_option_of_the_node_although_a_cluster_runs(tmp_path, command):
    with Cluster(tmp_path / "cluster", size=1) as cluster:
        address = cluster.nodes[0].address
        options = {"node": {"archive_keep": 11}}
        machine = Machine(tmp_path / "machine", [address], options=options)

        done = machine.run("-m", "django", command)

        assert done.returncode != 0
        assert "ImproperlyConfigured: settings.DATABASES['default']: archive_keep" in done.stderr
        with dqlite.connect(cluster.url("shop")) as connection:
            assert connection.execute("SELECT name FROM sqlite_schema").fetchall() == []
