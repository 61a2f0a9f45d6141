"""The tutorial works as written. Its machines are directories, its addresses are on loopback."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from dqlite.testing import free_addresses

TUTORIAL = Path(__file__).parents[3] / "docs/tutorial.md"
# A program inherits that SIGINT is ignored if the tests run in the background.
CTRL_C = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)\n"


class Machine:
    """A working directory, and the tutorial as its reader on that machine would adapt it."""

    def __init__(self, directory, number, ports, processes):
        # The steps of "On a single machine", with free ports.
        text = TUTORIAL.read_text()
        (own,) = re.findall(r"`(&node\.address=.*?)`", text)
        own = own.replace("127.0.1.1", f"127.0.1.{number}")
        text = text.replace("&secret_file=secret", f"&secret_file=secret{own}")
        text = text.replace("--host 10.0.0.1", f"--host 10.0.0.{number}")
        text = text.replace("10.0.0.3/notes?", "10.0.0.3:9001/notes?").replace(
            "10.0.0.", "127.0.1."
        )
        text = re.sub(r"(?<=[: ])(9001|8000)\b", lambda port: ports[port[0]], text)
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

    def start(self, start, **streams):
        """Leave the command with this beginning running."""
        process = self.processes.enter_context(self.spawn(f"exec {self.block(start)}", **streams))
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
            assert steady(self.output(command)) == steady(expected), command


def steady(output):
    """Leave out what differs between runs: the node that a backup has read, and times."""
    return re.sub(r"from \S+, (a follower|the leader)|in [\d.]+ s", "", output.strip())


@pytest.mark.long
@pytest.mark.cluster
@pytest.mark.needs("curl")
def test_tutorial_survives_a_lost_machine_and_deploys_without_an_error(tmp_path, until):
    free = [address.rpartition(":")[2] for address in free_addresses(2)]
    ports = dict(zip(["9001", "8000"], free, strict=True))
    with ExitStack() as processes:
        machines = [Machine(tmp_path / f"m{n}", n, ports, processes) for n in (1, 2, 3)]
        first, second, _ = machines
        before, after, backup = first.blocks("console")
        _, users, migrations = first.blocks("python")
        healthy, _ = first.blocks("text")

        def wait_for(verdict):
            until(lambda: f"\n{verdict}" in second.output("dqlite cluster status"), 60)

        def wait_for_server(number):
            request = f"curl -s 127.0.1.{number}:{ports['8000']}/notes"
            until(lambda: first.output(request).startswith("["), 60)
            wait_for(healthy)

        def count(condition="true"):
            query = f"SELECT count(*) FROM notes WHERE text = 'hi' AND {condition}"
            return int(first.output(f'dqlite shell notes -e "{query}"'))

        first.run("dqlite secret")
        for machine in machines:
            if machine is not first:
                os.link(first.directory / "secret", machine.directory / "secret")
            (machine.directory / "app.py").write_text(machine.blocks("python")[0])
        servers = [machine.start("uvicorn") for machine in machines]
        for number in (1, 2, 3):
            wait_for_server(number)
        first.replay(before)

        first.run("dqlite cluster transfer")
        servers[0].kill()
        second.replay(after)
        wait_for("degraded")
        servers[0] = first.start("uvicorn")
        wait_for_server(1)
        first.replay(backup)

        (first.directory / "users.py").write_text(CTRL_C + users)
        load = first.start("python users.py", stdout=subprocess.PIPE)
        for index, machine in enumerate(machines):
            stored = count()
            until(lambda stored=stored: count() > stored, 60)
            application = machine.directory / "app.py"
            deployed = re.sub(r"(?s)MIGRATIONS = .*?\n]\n", migrations, application.read_text())
            application.write_text(deployed)
            servers[index].send_signal(signal.SIGINT)
            servers[index].wait()
            servers[index] = machine.start("uvicorn")
            wait_for_server(index + 1)

        load.send_signal(signal.SIGINT)
        result = re.fullmatch(r"(\d+) notes stored, 0 errors\n", load.communicate()[0])
        assert result
        # Ctrl-C can come between a request and its count.
        assert count("done = 0") - int(result[1]) in {0, 1}
