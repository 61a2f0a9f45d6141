"""Machines: network namespaces on one bridge, each with a Python process that takes orders."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

PROGRAM = """
import json, logging, sys, dqlite, dqlitepy
logging.basicConfig(filename=sys.argv[1], level=logging.INFO)
scope = {"dqlite": dqlite, "dqlitepy": dqlitepy}
print(flush=True)
for line in sys.stdin:
    code, values = json.loads(line)
    scope.update(values)
    *statements, last = code.strip().splitlines()
    try:
        exec("\\n".join(statements), scope)
        reply = {"value": eval(last, scope)}
    except Exception as error:
        reply = {"error": f"{type(error).__name__}: {error}"}
    print(json.dumps(reply, default=str), flush=True)
"""

_links = itertools.count()


class Machine:
    """Its first address is the one from which the system connects."""

    def __init__(self, network: Network, ips: tuple[str, ...], env: dict[str, str]) -> None:
        link = f"link{next(_links)}"
        self.ip, self.folder = ips[-1], network.folder / link
        self.address = f"[{self.ip}]:9001" if ":" in self.ip else f"{self.ip}:9001"
        self.folder.mkdir()

        script = 'mount --bind "$0" /etc/hosts; exec "$@"'
        command = [*inside(network.pid), "unshare", "--net", "--mount", "sh", "-ec", script]
        command += [network.hosts_file, sys.executable, "-c", PROGRAM, "log"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process = subprocess.Popen(
            command, cwd=self.folder, env=os.environ | env, text=True, **pipes
        )
        self.process.stdout.readline()

        peer = f"peer name eth0 netns {self.process.pid}"
        shell(network.pid, f"ip link add {link} master lan up type veth {peer}")
        for ip in ips:
            suffix = "64 nodad" if ":" in ip else "24"
            self.shell(f"ip address add {ip}/{suffix} dev eth0")
        self.shell("ip link set lo up; ip link set eth0 up")

    def shell(self, script: str) -> None:
        shell(self.process.pid, script)

    def attempt(self, code: str, **values: Any) -> dict[str, Any]:
        """Runs lines of Python. Returns the `value` of the last one, or an `error`."""
        print(json.dumps([code, values]), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def run(self, code: str, **values: Any) -> Any:
        reply = self.attempt(code, **values)
        assert "error" not in reply, reply["error"]
        return reply["value"]

    def start(self, address: str | None = None, data_dir: str = "data", **options: Any) -> None:
        """Starts `node`."""
        options |= {"address": address or self.address, "data_dir": data_dir}
        self.run("node = dqlite.Node(**options)\nnode.start()", options=options)

    def command(self, *words: str) -> tuple[int, str]:
        command = [*inside(self.process.pid), "--mount", sys.executable, "-m", "dqlite", *words]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    def log(self) -> str:
        return (self.folder / "log").read_text()

    def power_off(self) -> None:
        """Its node ends by itself, and reaches nobody meanwhile."""
        if self.process.poll() is None:
            self.shell("ip link delete eth0")
            with self.process:
                self.process.kill()


class Network:
    """A bridge in a namespace of its own."""

    def __init__(self, pid: int, folder: Path) -> None:
        self.pid, self.folder, self.machines = pid, folder, []
        self.hosts_file = folder / "hosts"
        self.set_names()
        shell(pid, "ip link add lan up type bridge")

    def machine(self, *ips: str, **env: str) -> Machine:
        self.machines.append(Machine(self, ips, env))
        return self.machines[-1]

    def set_names(self, **ips: str) -> None:
        self.hosts_file.write_text("".join(f"{ip} {name}\n" for name, ip in ips.items()))


def inside(pid: int) -> list[str]:
    return ["nsenter", f"--target={pid}", "--user", "--net", "--preserve-credentials"]


def shell(pid: int, script: str) -> None:
    subprocess.run([*inside(pid), "sh", "-ec", script], check=True)


@contextlib.contextmanager
def new_network(folder: Path) -> Iterator[Network]:
    command = ["unshare", "--map-root-user", "--net", "sh", "-c", "echo; read end"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        network = Network(holder.pid, folder)
        try:
            yield network
        finally:
            for machine in network.machines:
                machine.power_off()
                print(machine.ip, machine.log(), sep="\n")


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    with new_network(tmp_path) as created:
        yield created
