"""Three machines with the settings of docs/production.md, and the programs that run on them.

A machine is a directory and a network namespace. Only Django starts its node.
"""

import contextlib
import json
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import dqlite

ROOT = Path(__file__).resolve().parents[3]
PROJECT = Path(__file__).with_name("project")
PACKAGE = ROOT / "python/dqlite"
EXECUTABLE = PACKAGE / "_bin/dqlite"
PAGE = (ROOT / "docs/production.md").read_text()
(DATABASES,) = re.findall(r"^```python\n(DATABASES = .*?)^```$", PAGE, re.DOTALL | re.MULTILINE)

WEB_PORT = 8000
WEB_UNIT = (ROOT / "deploy/app-web@.service").read_text().replace("%i", str(WEB_PORT))
WEB_FLAGS = shlex.split(re.search(r"(?m)^ExecStart=\S+gunicorn (.*) mysite.wsgi$", WEB_UNIT)[1])
WEB_WORKERS = int(WEB_FLAGS[WEB_FLAGS.index("--workers") + 1])
WAIT_TIMEOUT_S = 120
POLL_INTERVAL_S = 0.2

SETTINGS = """
from pathlib import Path

ALLOWED_HOSTS, INSTALLED_APPS, ROOT_URLCONF, SECRET_KEY = ["*"], ["shop"], "shop.urls", "soak"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
LOGGING = {{
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {{"log": {{"class": "logging.StreamHandler"}}}},
    "root": {{"handlers": ["log"], "level": "INFO"}},
}}
OUTSIDE = Path("{outside}")
"""
# The released commit lacks the advised ENGINE. With data_dir and no mode, it has concurrent
# transactions, which would fail.
RELEASED_SETTINGS = """
DATABASES["default"]["ENGINE"] = "dqlite.django"
DATABASES["default"]["OPTIONS"]["transaction_mode"] = "IMMEDIATE"
"""
# The insert shows a migration that has run twice.
MIGRATION = """
from django.db import migrations

class Migration(migrations.Migration):
    dependencies = [("shop", "step{former}")]
    operations = [migrations.RunSQL("INSERT INTO shop_deployment (number) VALUES ({number})")]
"""


class Site:
    """The machines, and what an operator sees of them."""

    def __init__(self, directory, logs):
        self.directory, self.logs = directory, logs
        self.outside = directory / "outside"
        self.archive = directory / "bucket/app"
        self.secret = directory / "secret"
        self.outside.mkdir()
        self.archive.parent.mkdir()
        self.command("secret", "new", self.secret)
        self.command("secret", "new", directory / "token")

        assert [name for _, name in socket.if_nameindex()] == ["lo"], "run this by make"
        shell("ip link add lan type bridge; ip address add 10.0.0.9/24 dev lan; ip link set lan up")
        self.machines = [Machine(self, number) for number in (1, 2, 3)]
        self.hosts = ",".join(machine.node_address for machine in self.machines)

    def command(self, *arguments, check=True):
        done = subprocess.run(
            [EXECUTABLE, *arguments],
            env={"DQLITE_SECRET_FILE": str(self.secret)},
            capture_output=True,
            text=True,
            timeout=WAIT_TIMEOUT_S,
            check=False,
        )
        assert done.returncode == 0 or not check, f"{arguments}: {done.stdout}{done.stderr}"
        return done

    def connect(self):
        return dqlite.connect(f"{self.hosts}/app", secret=self.secret)

    def kill_all(self):
        """A running node would fill its directory again."""
        for machine in self.machines:
            for program in machine.programs:
                if program.main is not None:
                    program.kill()

    def wait_until_healthy(self):
        """Return the status. As the page says, the next step waits for it."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        status = ("cluster", "status", self.hosts, "--json")
        while (done := self.command(*status, check=False)).returncode != 0:
            assert time.monotonic() < deadline, f"never healthy: {done.stdout}{done.stderr}"
            time.sleep(POLL_INTERVAL_S)
        return json.loads(done.stdout)

    def leader(self):
        address = self.wait_until_healthy()["leader"]["address"]
        return next(machine for machine in self.machines if machine.node_address == address)


class Machine:
    def __init__(self, site, number):
        self.site, self.number = site, number
        self.address = f"10.0.0.{number}"
        self.node_address = f"{self.address}:9001"
        self.root = site.directory / self.address
        shutil.copytree(PROJECT, self.root)

        self._holder = subprocess.Popen(["unshare", "--net", "sleep", "infinity"])
        self.network = Path(f"/proc/{self._holder.pid}/ns/net")
        own = Path("/proc/self/ns/net").readlink()
        wait_until("a network exists", lambda: self.network.readlink() != own)
        shell(f"ip link add link{number} type veth peer name eth0 netns {self._holder.pid}")
        shell(f"ip link set link{number} master lan up")
        inside = (
            f"ip address add {self.address}/24 dev eth0; ip link set eth0 up; ip link set lo up"
        )
        shell(inside, "nsenter", f"--net={self.network}")

        self.web = Server(self, "web")
        self.worker = Worker(self, "worker", "manage.py", "ship")
        self.importer = Program(self, "importer", "manage.py", "import_prices")
        self.programs = (self.web, self.worker, self.importer)

    def __str__(self):
        return f"machine {self.number}"

    def install(self, package):
        """Replace the package `dqlite` under the running programs, as pip does."""
        link = self.root / "next"
        link.symlink_to(package)
        link.replace(self.root / "dqlite")

        directory, is_upgraded = self.site.directory, package == PACKAGE
        databases = (
            DATABASES.replace("/var/lib/app", f"{self.root}/data")
            .replace("/etc/app", str(directory))
            .replace("s3://my-bucket", f"{directory}/bucket")
        )
        settings = SETTINGS.format(outside=self.site.outside)
        changes = "" if is_upgraded else RELEASED_SETTINGS
        (self.root / "settings.py").write_text(settings + databases + changes)

    def add_migration(self, number):
        text = MIGRATION.format(former=number - 1, number=number)
        (self.root / f"shop/migrations/step{number}.py").write_text(text)

    def set_cable(self, state):
        shell(f"ip link set link{self.number} {state}")

    def node(self):
        """Return the process of the node, in whichever program's unit it is."""
        pids = [pid for program in self.programs for pid in program.processes()]
        nodes = [pid for pid in pids if read_process(pid, "cmdline")[1:2] == ["node"]]
        assert len(nodes) == 1, f"{self} has the nodes {nodes}"
        return nodes[0]


class Program:
    """A unit of systemd with `KillMode=control-group`. Nobody but the trial starts it again."""

    def __init__(self, machine, name, *arguments):
        self.machine, self.name, self._arguments = machine, name, arguments
        self.main = None

    def __str__(self):
        return f"{self.name} of {self.machine}"

    def start(self):
        self.main = self._spawn(*self._arguments)

    def stop(self):
        self.check_running()
        status = self._end(signal.SIGTERM)

        # A program that has only just begun has no handler yet.
        assert status in {0, -signal.SIGTERM}, f"{self} has stopped with status {status}"

    def kill(self):
        self._end(signal.SIGKILL)

    def check_running(self):
        status = self.main.poll()
        assert status is None, f"{self} has ended by itself, with status {status}"

    def processes(self):
        """A variable stands for the control group, because the node inherits it, too."""
        pids = [int(path.name) for path in Path("/proc").glob("[0-9]*")]
        return [pid for pid in pids if f"SOAK_UNIT={self}" in read_process(pid, "environ")]

    def python_processes(self):
        python = [sys.executable]
        return [pid for pid in self.processes() if read_process(pid, "cmdline")[:1] == python]

    def _spawn(self, *arguments):
        machine = self.machine
        variables = {"SOAK_UNIT": str(self), "DJANGO_SETTINGS_MODULE": "settings"}
        # gunicorn keeps a socket in the home directory.
        variables |= {"HOME": str(machine.root), "PATH": os.environ["PATH"]}

        with Path(f"{machine.site.logs}-{machine.number}-{self.name}.log").open("a") as log:
            return subprocess.Popen(
                ["nsenter", f"--net={machine.network}", sys.executable, *arguments],
                cwd=machine.root,
                env=variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def _end(self, number):
        signalled = set()

        # A process can start another one just before its signal arrives.
        def has_ended():
            pids = set(self.processes())
            for pid in pids - signalled:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)
            signalled.update(pids)
            return not pids and self.main.poll() is not None

        wait_until(f"{self} has ended", has_ended)
        status, self.main = self.main.returncode, None
        return status


class Worker(Program):
    """The stop of `deploy/app-worker.service`: the node gets its signal after the worker's end."""

    def _end(self, number):
        if number == signal.SIGTERM:
            self.main.terminate()
            self.main.wait(WAIT_TIMEOUT_S)
        return super()._end(number)


class Server(Program):
    """The commands of `deploy/app-web@.service`."""

    def __init__(self, machine, name):
        super().__init__(machine, name, "-m", "gunicorn", *WEB_FLAGS, "shop.wsgi")

    def start(self):
        self._migrate()
        super().start()
        wait_until(f"{self} listens", self._listens)

    def reload(self):
        self._migrate()
        status = self._spawn("-m", "gunicorn", "--check-config", "shop.wsgi").wait(WAIT_TIMEOUT_S)
        assert status == 0, f"the new code of {self} does not load"

        former = self._workers()
        self.main.send_signal(signal.SIGHUP)
        wait_until(f"{self} has new workers", lambda: not former & self._workers())

    def _migrate(self):
        status = self._spawn("manage.py", "migrate").wait(WAIT_TIMEOUT_S)
        assert status == 0, f"migrate has failed for {self}"

    def _workers(self):
        return set(self.python_processes()) - {self.main.pid}

    def _listens(self):
        self.check_running()
        with socket.socket() as probe:
            probe.settimeout(1)
            is_open = probe.connect_ex((self.machine.address, WEB_PORT)) == 0
        return is_open and len(self._workers()) == WEB_WORKERS


def read_process(pid, name):
    """Return the parts of a file in /proc. A process that has ended has none."""
    try:
        return Path(f"/proc/{pid}/{name}").read_text().split("\0")
    except OSError:
        return []


def shell(script, *prefix):
    subprocess.run([*prefix, "sh", "-ec", script], check=True)


def wait_until(what, holds):
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while not holds():
        assert time.monotonic() < deadline, f"it is not true after {WAIT_TIMEOUT_S} s that {what}"
        time.sleep(POLL_INTERVAL_S)
