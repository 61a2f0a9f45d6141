"""PostgreSQL with two standbys, of which one must have a commit on disk, and its client pgbench."""

from __future__ import annotations

import math
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from clusters import DELAY_US, START_TIMEOUT_S, child, directory, relay, wait_for
from control_groups import MemoryGroup, evict
from measure import Bench, Results

from dqlite.testing import free_addresses

POSTGRES = "PostgreSQL"
OLDEST_VERSION = 15
USER = "nobody" if os.geteuid() == 0 else None
"""The servers do not run as root."""
ORDER_SCRIPT = r"""
\set key random(1, 100000)
BEGIN;
INSERT INTO orders (customer) VALUES (:key) RETURNING id \gset
INSERT INTO lines (order_id, article) VALUES (:id, 'tea');
COMMIT;
"""
LOAD_TIMEOUT_S = 1800
WARM_UP_S = 0.3
"""New sessions load the catalog and plan their statements."""


class Postgres:
    """A primary and two standbys. Only replication differs from the default configuration.

    With `groups`, there is one server in each. `load` runs before the standbys are copied.
    """

    def __init__(
        self,
        stack: ExitStack,
        bench: Bench,
        *,
        delayed: bool,
        delay_us: int = DELAY_US,
        load: Sequence[str] = (),
        groups: Sequence[MemoryGroup] = (),
    ) -> None:
        self.bench, self.home, self.groups = bench, directory(stack), iter(groups)
        if USER:
            shutil.chown(self.home, USER)
        primary, *standbys, relayed = free_addresses((len(groups) or 3) + 1)
        self.port = port_of(primary)
        self.standby_ports = [port_of(standby) for standby in standbys]
        self.pids: dict[str, int] = {}
        """The main process of each server, by its port."""
        if delayed:
            relay(stack, bench, relayed, primary, delay_us)
        source = f"host=127.0.0.1 port={port_of(relayed if delayed else primary)} user=postgres"
        self.as_server(bench.postgres / "initdb", "-U", "postgres", "-A", "trust", "-N", self.port)
        if load:
            self.load(load)
        for port in self.standby_ports:
            self.as_server("cp", "-a", self.port, port)
            self.as_server("touch", f"{port}/standby.signal")
        evict(self.home) if groups else os.sync()
        self.start(stack, self.port, "synchronous_standby_names=ANY 1 (*)")
        # A standby that comes too early waits for seconds before it tries again.
        wait_for(lambda: self.psql("SELECT 1").returncode == 0, "the primary does not respond")
        for port in self.standby_ports:
            self.start(stack, port, f"primary_conninfo={source}")
        count = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
        wait_for(lambda: self.psql(count).stdout == f"{len(standbys)}\n", "a standby is missing")

    def url(self, port: str | None = None) -> str:
        return f"postgresql://postgres@127.0.0.1:{port or self.port}/postgres"

    def unix_url(self) -> str:
        return f"postgresql://postgres@/postgres?host={self.home}&port={self.port}"

    def distant_url(self, stack: ExitStack, bench: Bench, round_trip_us: int) -> str:
        """The URL of a relay in front of the primary."""
        home, primary = directory(stack), f"127.0.0.1:{self.port}"
        relay(stack, bench, home / f".s.PGSQL.{self.port}", primary, round_trip_us // 2)
        return f"postgresql://postgres@/postgres?host={home}&port={self.port}"

    def execute(self, statements: Sequence[str]) -> None:
        """Runs statements that were written for SQLite."""
        for sql in statements:
            self.value(sql.replace("INTEGER PRIMARY KEY", "bigserial PRIMARY KEY"))

    def value(self, sql: str, port: str | None = None) -> str:
        """The result of a statement, by default on the primary."""
        done = self.psql(sql, port, LOAD_TIMEOUT_S)
        if done.returncode:
            raise RuntimeError(done.stderr)
        return done.stdout.strip()

    def orders(self, clients: int, url: str | None = None) -> Results:
        """BEGIN, two inserts and COMMIT, as prepared statements over TCP."""
        return self.pgbench(ORDER_SCRIPT, clients, self.bench.seconds, url)

    def pgbench(
        self, text: str, clients: int, measured_s: float, url: str | None = None
    ) -> Results:
        url = url or self.url()
        seconds = math.ceil(measured_s + WARM_UP_S)
        with tempfile.TemporaryDirectory(prefix="bench-") as name:
            script = Path(name, "script.sql")
            script.write_text(text)
            options = ["--no-vacuum", "--protocol=prepared", f"--file={script}", "--log"]
            numbers = ["--client", clients, "--jobs", os.cpu_count(), "--time", seconds]
            program = self.bench.postgres / "pgbench"
            self.bench.output([program, *options, *numbers, f"--log-prefix={name}/log", url])
            logs = "".join(log.read_text() for log in Path(name).glob("log.*"))
        # A line has the client, a number, the latency, the script, and the end in seconds and µs.
        lines = [list(map(int, line.split())) for line in logs.splitlines()]
        ends = [(line[4] + line[5] / 1e6, line[2] / 1000) for line in lines]
        begin = min(ends)[0] + WARM_UP_S
        took = min(measured_s, max(ends)[0] - begin)
        times = sorted(time for end, time in ends if begin < end <= begin + took)
        return {
            "per_second": len(times) / took,
            "median_ms": times[len(times) // 2],
            "p99_ms": times[(len(times) - 1) * 99 // 100],
            "operations": len(lines),
        }

    def start(self, stack: ExitStack, port: str, setting: str) -> None:
        command = [self.bench.postgres / "postgres", "-D", port, "-p", port, "-k", self.home]
        log = stack.enter_context((self.home / f"{port}.log").open("w"))
        options = {"user": USER, "cwd": self.home, "stderr": log}
        server = child(stack, [*command, "-c", setting], signal.SIGQUIT, **options)
        self.pids[port] = server.pid
        if group := next(self.groups, None):
            group.add(server.pid)

    def load(self, statements: Sequence[str]) -> None:
        """Runs statements in one transaction, without a WAL. A second start turns the WAL on."""
        single = [self.bench.postgres / "postgres", "--single", "-D", self.port, "-F"]
        minimal = ["-c", "wal_level=minimal", "-c", "max_wal_senders=0"]
        self.as_server(*single, *minimal, "postgres", text="; ".join(statements) + "\n")
        self.as_server(*single, "postgres")

    def as_server(self, *command: str | Path, text: str = "") -> None:
        options = {"user": USER, "cwd": self.home, "timeout": LOAD_TIMEOUT_S}
        subprocess.check_output(command, input=text.encode(), **options)

    def psql(
        self, sql: str, port: str | None = None, timeout: float = START_TIMEOUT_S
    ) -> subprocess.CompletedProcess[str]:
        command = [self.bench.postgres / "psql", "-XAt", "-c", sql, self.url(port)]
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=timeout)


def postgres_nodes(
    stack: ExitStack, bench: Bench, tables: Sequence[str], *, delayed: bool = False
) -> dict[str, Postgres]:
    if not is_installed(bench):
        return {}
    with bench.attempt(POSTGRES):
        cluster = Postgres(stack, bench, delayed=delayed)
        cluster.execute(tables)
        return {POSTGRES: cluster}
    return {}


def is_installed(bench: Bench) -> bool:
    """Also says so if it is not."""
    if version(bench) is None:
        text = f"PostgreSQL is skipped: {bench.postgres} has no version {OLDEST_VERSION} or newer"
        print(text, file=sys.stderr)
        return False
    return True


def version(bench: Bench) -> str | None:
    """The version of PostgreSQL, if it is installed and new enough."""
    program = bench.postgres / "postgres"
    found = program.exists() and re.search(r"(\d+)[.\w]*", bench.output([program, "--version"]))
    return found[0] if found and int(found[1]) >= OLDEST_VERSION else None


def port_of(address: str) -> str:
    return address.rpartition(":")[2]
