"""The tutorial works as written. Its machines are directories, its addresses are on loopback."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from dqlite.testing import free_addresses

TUTORIAL = Path(__file__).parents[3] / "docs/tutorial.md"


class Machine:
    """A working directory, and the tutorial as its reader on that machine would adapt it."""

    def __init__(self, directory, number, addresses, processes):
        text = TUTORIAL.read_text().replace('address = "10.0.0.1', f'address = "10.0.0.{number}')
        host, port = addresses[f"10.0.0.{number}:8000"].split(":")
        text = text.replace("--host 10.0.0.1 --port 8000", f"--host {host} --port {port}")
        for documented, real in addresses.items():
            text = text.replace(documented, real)
        self.text, self.directory, self.processes = text, directory, processes
        self.path = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "no_proxy": "*"}
        directory.mkdir()

    def blocks(self, language):
        return re.findall(rf"^```{language}\n(.*?)^```$", self.text, re.DOTALL | re.MULTILINE)

    def block(self, start):
        (found,) = (block for block in self.blocks("sh") if block.startswith(start))
        return found

    def spawn(self, script, **streams):
        command = ["sh", "-ec", self.block("export") + script]
        env = os.environ | self.path
        return subprocess.Popen(command, cwd=self.directory, env=env, text=True, **streams)

    def start(self, start):
        """Leave the command with this beginning running."""
        process = self.processes.enter_context(self.spawn(f"exec {self.block(start)}"))
        self.processes.callback(process.terminate)
        return process

    def output(self, script):
        return self.spawn(script, stdout=subprocess.PIPE).communicate()[0]

    def run(self, start):
        assert self.spawn(self.block(start)).wait() == 0, start

    def replay(self, session):
        """Each line `$ command` is followed by its output."""
        for step in re.split(r"^\$ ", session, flags=re.MULTILINE)[1:]:
            command, _, expected = step.partition("\n")
            assert self.output(command).strip() == expected.strip(), command


@pytest.mark.long
@pytest.mark.cluster
@pytest.mark.needs("curl")
def test_tutorial_survives_a_killed_leader(tmp_path, until):
    documented = [f"10.0.0.{number}:{port}" for number in (1, 2, 3) for port in (9001, 8000)]
    addresses = dict(zip(documented, free_addresses(6), strict=True))
    with ExitStack() as processes:
        machines = [Machine(tmp_path / f"m{n}", n, addresses, processes) for n in (1, 2, 3)]
        first, second, _ = machines
        before, after, restored = first.blocks("console")

        def wait_for(verdict):
            status = f"dqlite cluster status {addresses['10.0.0.2:9001']}"
            expected = rf"(?sm)(^\S+ +(leader|voter)\b.*?){{3}}^{verdict}\b"
            until(lambda: re.search(expected, second.output(status)), 60)

        first.run("dqlite secret")
        for machine in machines:
            if machine is not first:
                os.link(first.directory / "secret", machine.directory / "secret")
            (machine.directory / "node.toml").write_text(*machine.blocks("toml"))
            (machine.directory / "app.py").write_text(*machine.blocks("python"))
        nodes = [machine.start("dqlite serve") for machine in machines]
        wait_for("healthy")
        first.run("dqlite shell")

        for machine in machines:
            machine.start("uvicorn")
        for number in (1, 2, 3):
            request = f"curl -s {addresses[f'10.0.0.{number}:8000']}/notes"
            until(lambda request=request: first.output(request) == "[]", 60)
        first.replay(before)

        first.run("dqlite cluster transfer")
        nodes[0].kill()
        second.replay(after)
        wait_for("degraded")
        first.start("dqlite serve")
        wait_for("healthy")
        first.run("dqlite cluster status")

        first.run("dqlite backup")
        first.replay(restored)
