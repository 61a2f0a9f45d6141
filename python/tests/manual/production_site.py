"""Follows docs/production.md on three machines, in the namespaces of `test_production.py`.

usage: production_site.py HAPROXY NGINX PROMTOOL

A machine is a directory and a network namespace. The archive is a folder. All programs have one
user, the packages are those of the tests, and `production_systemctl.py` runs the units.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import pytest
from production_proxies import Proxies
from production_systemctl import localized

from dqlite._node.diagnostics import executable

ROOT = Path(__file__).parents[3]
SYSTEMCTL = Path(__file__).with_name("production_systemctl.py")
SITE = Path.cwd()
PAGE = (ROOT / "docs/production.md").read_text().replace("s3://my-bucket", f"{SITE}/bucket")
COMMANDS = re.findall(r"^```sh\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
(DATABASES,) = re.findall(r"^```python\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
WAIT_TIMEOUT_S = 120
FAILED_TASK = SITE / "failed-task"
HAPROXY, NGINX, PROMTOOL = sys.argv[1:]
PROXIES = Proxies(SITE / "10.0.0.9", HAPROXY, NGINX)

STAND_INS = f"""
useradd() {{ mkdir -p "$HOME"; }}
chown() {{ :; }}
install() {{ for last; do :; done; mkdir -p "$last"; }}
runuser() {{ shift 3; "$@"; }}
scp() {{ cp "$1" "$2" "$3" "{SITE}/$(echo "$4" | tr -d :)"; }}
systemctl() {{ {sys.executable} {SYSTEMCTL} "$MACHINE" "$@"; }}
python3() {{
    mkdir bin
    ln -s {executable()} bin/dqlite
    printf '#!/bin/sh\\nexec {sys.executable} "$@"\\n' > bin/python
    printf '#!/bin/sh\\nexec {sys.executable} -m gunicorn "$@"\\n' > bin/gunicorn
    printf '#!/bin/sh\\n' > bin/pip
    chmod +x bin/python bin/gunicorn bin/pip
}}
"""

# The example shop knows nothing of the machines. Its worker is an ordinary command of Django.
SETTINGS = """
ALLOWED_HOSTS, INSTALLED_APPS, ROOT_URLCONF, SECRET_KEY = ["*"], ["shop"], "shop.urls", "test"
"""
SQLITE = 'DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}'
WORKER = f"""
import pathlib, signal, subprocess
from django.core.management.base import BaseCommand
from django.db.models import F
from shop.models import Item

class Command(BaseCommand):
    def handle(self, **options):
        signals = []
        signal.signal(signal.SIGTERM, lambda *_: signals.append(1))
        while not signals:
            Item.objects.filter(name="milk").update(stock=F("stock") + 1)
            if subprocess.run(["sleep", "0.5"]).returncode == -signal.SIGTERM:
                pathlib.Path("{FAILED_TASK}").touch()
"""
MIGRATION = """
from django.db import migrations

class Migration(migrations.Migration):
    dependencies = [("shop", "{former}")]
    operations = [migrations.RunSQL("INSERT INTO shop_item (name, stock) VALUES ('{name}', 1)")]
"""

has_run: set[str] = set()


def commands(needle: str) -> str:
    """Return the first block of the page that has this text."""
    found = next(block for block in COMMANDS if needle in block)
    has_run.add(found)
    return found


def shell(script: str, *prefix: str, **variables: str) -> None:
    subprocess.run([*prefix, "sh", "-exc", script], env=os.environ | variables, check=True)


def wait_until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while True:
        with suppress(OSError, HTTPException):
            if holds():
                return
        assert time.monotonic() < deadline, "it never became true"
        time.sleep(0.1)


class Machine:
    """A machine with a new disk, after the step Install."""

    def __init__(self, number: int, databases: str = DATABASES) -> None:
        self.address, self.link = f"10.0.0.{number}", f"link{number}"
        self.root = SITE / self.address
        self.project = self.root / "opt/app"
        shutil.rmtree(self.root, ignore_errors=True)
        (self.root / "etc/systemd/system").mkdir(parents=True)

        shutil.copytree(ROOT / "examples/django", self.project)
        self.write("shop/settings.py", SETTINGS + localized(databases, self.root))
        self.write("shop/management/commands/restock.py", WORKER)
        for unit in ROOT.glob("deploy/*.service"):
            text = unit.read_text().replace("mysite", "shop").replace("dqlite_worker", "restock")
            self.write(f"deploy/{unit.name}", text)

        self.holder = subprocess.Popen(["unshare", "--net", "sleep", "infinity"])
        self.network = Path(f"/proc/{self.holder.pid}/ns/net")
        wait_until(lambda: self.network.readlink() != Path("/proc/self/ns/net").readlink())
        # A fixed hardware address keeps the others from asking for that of a lost machine.
        peer = f"peer name eth0 address 02:00:00:00:00:0{number} netns {self.holder.pid}"
        shell(f"ip link add {self.link} type veth {peer}; ip link set {self.link} master lan up")
        self.run(f"ip address add {self.address}/24 dev eth0")
        self.run("ip link set eth0 up; ip link set lo up")
        self.run(commands("useradd") + commands("cat >"))

    def write(self, name: str, text: str) -> None:
        (self.project / name).parent.mkdir(parents=True, exist_ok=True)
        (self.project / name).write_text(text)

    def run(self, script: str) -> None:
        # The paths after the colon of `scp` are those of another machine.
        script = localized(script, self.root).replace(f":{self.root}", ":")
        places = {"MACHINE": str(self.root), "HOME": str(self.root / "home/app")}
        shell(STAND_INS + script, "nsenter", f"--net={self.network}", **places)

    def paste(self, needle: str) -> None:
        self.run(commands("set -a") + commands(needle))

    def power_off(self) -> None:
        shell(f"ip link delete {self.link}")
        network = self.network.readlink()
        for _ in range(3):  # a dying unit can start another process
            for link in Path("/proc").glob("[0-9]*/ns/net"):
                with suppress(OSError):
                    if link.readlink() == network:
                        os.kill(int(link.parts[2]), signal.SIGKILL)
        self.holder.wait()


def request(method: str, path: str, host: str | None = None) -> dict[str, int] | None:
    """Without a host, the request comes from a visitor."""
    if host is None:
        server = PROXIES.connection(WAIT_TIMEOUT_S)
    else:
        server = HTTPConnection(host, timeout=WAIT_TIMEOUT_S)

    with closing(server):
        server.request(method, path)
        response = server.getresponse()
        return json.load(response) if response.status == 200 else None


def shop_of(machine: Machine, item: str) -> dict[str, int] | None:
    return request("GET", f"/items/{item}", f"{machine.address}:8000")


@contextmanager
def customer(orders: list[str]) -> Iterator[None]:
    """Order through the load balancer during the block. No request may fail."""
    has_ended = threading.Event()

    def order() -> None:
        while not has_ended.wait(0.05):
            path = f"/items/tea/orders/{len(orders)}?quantity=1"
            assert request("PUT", path), path
            orders.append(path)
            assert request("GET", "/items/tea") == tea_after(orders)

    with ThreadPoolExecutor(1) as pool:
        ordering = pool.submit(order)
        try:
            yield
        finally:
            has_ended.set()
        ordering.result()


def tea_after(orders: list[str]) -> dict[str, int]:
    return {"stock": 100_000 - len(orders), "orders": len(orders)}


def write_old_database(machine: Machine) -> None:
    """Run the project as it was, on SQLite."""
    settings = (machine.project / "shop/settings.py").read_text()
    machine.write("shop/settings.py", SETTINGS + SQLITE)
    rows = "new = Item.objects.create; new(name='tea', stock=100000); new(name='milk', stock=0)"
    manage = "bin/python -B manage.py"
    machine.run(f'cd /opt/app; {manage} migrate; {manage} shell -c "{rows}"')
    machine.run("cp /opt/app/db.sqlite3 /home/app")
    machine.write("shop/settings.py", settings)


def start(machines: list[Machine], move_data: str) -> None:
    first = machines[0]
    first.paste("secret new")
    for machine in machines:
        machine.paste("chown")
    first.paste("check --deploy")
    first.paste(move_data)
    for machine in machines:
        machine.paste("systemctl enable")
    first.paste("until dqlite")
    wait_until(lambda: all(shop_of(machine, "tea") for machine in machines))


def start_load_balancer() -> None:
    PROXIES.use_one_user()
    PROXIES.run(commands("haproxy"))
    wait_until(lambda: request("GET", "/items/tea"))


def check_alerts(first: Machine) -> None:
    """Prometheus accepts its configuration, and each node answers a request with its values."""
    first.paste("alert-rules")
    root = PROXIES.root
    folder = root / "etc/prometheus"
    folder.mkdir()
    for file in ["opt/app/dqlite-ca.pem", "opt/app/dqlite.rules.yml", "etc/app/token"]:
        shutil.copy(first.root / file, folder)
    text = localized((ROOT / "deploy/prometheus.yml").read_text(), root)
    (folder / "prometheus.yml").write_text(text)
    subprocess.run([PROMTOOL, "check", "config", folder / "prometheus.yml"], check=True)

    values = dict(re.findall(r"^ +(\w+): (\S+)$", text, re.MULTILINE))
    token = Path(values["credentials_file"]).read_text().strip()
    tls = ssl.create_default_context(cafile=values["ca_file"])
    for host, port in re.findall(r'"([\d.]+):(\d+)"', text):
        with closing(HTTPConnection(host, port)) as node:
            plain = socket.create_connection((host, port))
            node.sock = tls.wrap_socket(plain, server_hostname=values["server_name"])
            node.request("GET", "/metrics", headers={"Authorization": f"Bearer {token}"})
            assert b"\ndqlite_has_leader 1\n" in node.getresponse().read()


def add_migration(machine: Machine, name: str, former: str) -> None:
    machine.write(f"shop/migrations/{name}.py", MIGRATION.format(name=name, former=former))


def deploy_twice(machines: list[Machine]) -> None:
    """The first release has a migration, and the second has another option of the node."""
    for machine in machines:
        add_migration(machine, "0002_coffee", "0001_initial")
        machine.paste("systemctl reload")
        assert shop_of(machine, "0002_coffee")

    for machine in machines:
        changed = localized(DATABASES, machine.root).replace("1024**3", "2 * 1024**3")
        machine.write("shop/settings.py", SETTINGS + changed)
        machine.paste("systemctl reload")

    def all_have_the_new_limit() -> bool:
        status = [executable(), "cluster", "status", "10.0.0.1,10.0.0.2,10.0.0.3"]
        secret = {"DQLITE_SECRET_FILE": str(machines[0].root / "etc/app/secret")}
        done = subprocess.run(status, env=secret, capture_output=True, text=True, check=False)
        return done.returncode == 0 and done.stdout.count("of 2048 MiB") == 3

    wait_until(all_have_the_new_limit)


def deploy_broken_release(machine: Machine) -> None:
    """`migrate` loads no middleware, so only the server can notice that one is missing."""
    settings = (machine.project / "shop/settings.py").read_text()
    machine.write("shop/settings.py", settings + "MIDDLEWARE = ['missing.Middleware']")
    with pytest.raises(subprocess.CalledProcessError):
        machine.paste("systemctl reload")

    assert shop_of(machine, "tea")
    machine.write("shop/settings.py", settings)


def restart_leader(machines: list[Machine]) -> None:
    """Take the steps of "Restart a machine" in docs/operations.md."""
    first = machines[0]
    machines[1].paste("cluster transfer")
    file = PROXIES.root / "etc/haproxy/haproxy.cfg"
    whole = file.read_text()

    old = Path("/proc", (PROXIES.root / "run/haproxy.pid").read_text().strip(), "exe")
    file.write_text(re.sub(r'server .*"\$H1".*', r"\g<0> disabled", whole))
    PROXIES.run("systemctl reload haproxy")
    wait_until(lambda: not old.exists())

    first.run("systemctl restart app-web@8000")
    first.paste("until dqlite")
    wait_until(lambda: shop_of(first, "tea"))
    file.write_text(whole)
    PROXIES.run("systemctl reload haproxy")


def replace_first(machines: list[Machine], orders: list[str]) -> None:
    second = machines[1]
    second.paste("cluster transfer")
    machines[0].power_off()
    # A request finds the next leader by itself, but HAProxy must first notice the loss.
    wait_until(lambda: all(request("PUT", "/items/sugar?stock=1") for _ in range(6)))

    with customer(orders):
        first = machines[0] = Machine(1)
        add_migration(first, "0002_coffee", "0001_initial")
        for name in ["secret", "token"]:
            shutil.copy(second.root / "etc/app" / name, first.root / "etc/app")
        first.paste("systemctl enable")
        first.paste("until dqlite")
        wait_until(lambda: shop_of(first, "tea"))


def main() -> None:
    shell("ip link add lan type bridge; ip address add 10.0.0.9/24 dev lan; ip link set lan up")
    (SITE / "bucket").mkdir()
    machines = [Machine(number) for number in (1, 2, 3)]
    write_old_database(machines[0])
    start(machines, "db.sqlite3")
    start_load_balancer()
    check_alerts(machines[0])

    orders: list[str] = []
    with customer(orders):
        deploy_twice(machines)
        assert not FAILED_TASK.exists(), "a deployment has ended the child process of a task"
        deploy_broken_release(machines[1])
        restart_leader(machines)
    replace_first(machines, orders)
    assert orders
    milk = shop_of(machines[0], "milk")
    wait_until(lambda: shop_of(machines[0], "milk") not in (milk, None))  # the workers go on

    # The drill restores the state of ten seconds ago, which must not lie in the gap of a failover.
    time.sleep(10)
    machines[1].paste("archive verify")

    for machine in machines:
        machine.power_off()
    machines = [Machine(n, DATABASES.replace("bucket/app", "bucket/app-2")) for n in (1, 2, 3)]
    start(machines, "--all --into")
    assert [shop_of(machine, "tea") for machine in machines] == [tea_after(orders)] * 3

    assert has_run == set(COMMANDS)


if __name__ == "__main__":
    main()
