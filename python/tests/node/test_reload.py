"""SIGHUP to `dqlite serve`: a reload is never dropped."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import dqlite


class Service:
    def __init__(self, directory, address, more):
        self.address, self.file = address, directory / "node.toml"
        self.options = f"address = '{address}'\ndata_dir = '{directory}/n'\n{more}\n"
        self.file.write_text(self.options)
        self.log = directory / "log"
        with self.log.open("w") as log:
            words = [sys.executable, "-m", "dqlite", "serve", self.file]
            self.process = subprocess.Popen(words, stderr=log)

    def reload(self, line):
        self.file.write_text(f"{self.options}{line}\n")
        self.process.send_signal(signal.SIGHUP)

    def crash(self):
        lists = Path(f"/proc/{self.process.pid}/task").glob("*/children")
        (node,) = [int(pid) for file in lists for pid in file.read_text().split()]
        os.kill(node, signal.SIGKILL)

    def traces(self, marker):
        """Return whether the node logs statements, as it does with `trace_sql`."""
        with dqlite.connect(self.address) as conn:
            conn.execute(f"SELECT 1 AS {marker}")
        return marker in self.log.read_text()


@pytest.fixture
def serve(tmp_path):
    services = []

    def serve(address, more=""):
        services.append(Service(tmp_path, address, more))
        return services[-1]

    yield serve
    for service in services:
        service.process.terminate()
        service.process.wait()


def test_reloaded_option_survives_a_crash_and_a_reload_during_the_restart_counts(
    serve, addresses, until
):
    service = serve(*addresses(1))
    assert until(lambda: not service.traces("at_first"))
    service.reload("trace_sql = 'info'")
    until(lambda: service.traces("after_reload"))

    service.crash()
    until(lambda: service.traces("after_crash"))

    service.crash()
    service.reload("statement_timeout = 0.1")
    endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n"

    def times_out():
        with dqlite.connect(service.address) as conn, pytest.raises(dqlite.Error) as caught:
            conn.fetch(endless, timeout=2)
        return "statement_timeout" in str(caught.value)

    until(times_out)
    assert not service.traces("after_removal")


def test_reload_during_the_start_counts(serve, addresses, tmp_path, until):
    address, peer = hosts = addresses(2)
    # The start lasts until the peer has come.
    service = serve(address, f"cluster = {hosts}\nready_grace = 60")
    live = [sys.executable, "-m", "dqlite", "healthcheck", address, "--live"]
    until(lambda: subprocess.run(live, capture_output=True, check=False).returncode == 0)
    service.reload("trace_sql = 'info'")

    with dqlite.Node(peer, tmp_path / "peer", cluster=hosts):
        until(lambda: "reloaded" in service.log.read_text())
        until(lambda: service.traces("after_start"))
