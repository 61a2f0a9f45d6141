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
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from clusters import LOAD_TIMEOUT_S, START_TIMEOUT_S, child, directory, relay, wait_for
from control_groups import MemoryGroup, evict
from measure import POSTGRES, Bench, Results, p99

from dqlite.testing import free_addresses

OLDEST_VERSION = 15
USER = "nobody" if os.geteuid() == 0 else None
"""The servers do not run as root."""
NEW_CLUSTER = ["-U", "postgres", "-A", "trust", "--no-sync", "--encoding=UTF8", "--locale=C"]
"""The options of `initdb`. With this locale, texts compare byte by byte, as in SQLite."""
NEW_CERTIFICATE = ["-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
CONNECT_S = 0.02
"""pgbench counts the time in which it connects, so it gets this much more for each client."""
WARM_UP_S = 0.3
"""New sessions load the catalog and plan their statements."""


class Postgres:
    """A primary and two standbys. Only replication and TLS differ from the defaults.

    With `round_trip_us`, the standbys and the clients of `url` reach the primary through a relay.
    With `groups`, there is one server in each. `load` runs before the standbys are copied.
    """

    def __init__(
        self,
        stack: ExitStack,
        bench: Bench,
        *,
        round_trip_us: int = 0,
        load: Sequence[str] = (),
        groups: Sequence[MemoryGroup] = (),
    ) -> None:
        self.bench, self.home, self.groups = bench, directory(stack), iter(groups)
        if USER:
            shutil.chown(self.home, USER)

        primary, *standbys, relayed = free_addresses(4)
        self.port = port_of(primary)
        self.standby_ports = [port_of(standby) for standby in standbys]
        self.distant_port = port_of(relayed) if round_trip_us else self.port
        self.pid_by_port: dict[str, int] = {}
        """The main process of each server."""
        if round_trip_us:
            relay(stack, bench, relayed, primary, round_trip_us)

        self.create_primary()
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
            self.start(stack, port, f"primary_conninfo={self.url()}")
        count = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
        wait_for(lambda: self.psql(count).stdout == f"{len(standbys)}\n", "a standby is missing")

    def url(self, port: str | None = None) -> str:
        """By default, the URL of a client on another machine than the primary's."""
        address = f"127.0.0.1:{port or self.distant_port}"
        return f"postgresql://postgres@{address}/postgres?sslmode=require"

    def pids(self) -> list[int]:
        return list(self.pid_by_port.values())

    def execute(self, statements: Iterable[str]) -> None:
        """Runs statements that were written for SQLite."""
        for sql in statements:
            self.value(sql.replace("INTEGER PRIMARY KEY", "bigserial PRIMARY KEY"))

    def value(self, sql: str, port: str | None = None) -> str:
        """The result of a statement, by default on the primary."""
        done = self.psql(sql, port, LOAD_TIMEOUT_S)
        if done.returncode:
            raise RuntimeError(done.stderr)
        return done.stdout.strip()

    def pgbench(self, text: str, clients: int, measured_s: float | None = None) -> Results:
        """Clients that repeat a script, as prepared statements."""
        url, measured_s = self.url(), measured_s or self.bench.seconds
        seconds = math.ceil(clients * CONNECT_S + WARM_UP_S + measured_s)
        with tempfile.TemporaryDirectory(prefix="bench-") as name:
            script = Path(name, "script.sql")
            script.write_text(text)
            options = ["--no-vacuum", "--protocol=prepared", f"--file={script}", "--log"]
            numbers = ["--client", clients, "--jobs", os.cpu_count(), "--time", seconds]
            program = self.bench.postgres / "pgbench"
            self.bench.output([program, *options, *numbers, f"--log-prefix={name}/log", url])
            logs = "".join(log.read_text() for log in Path(name).glob("log.*"))
        return results_of_log(logs, measured_s)

    def create_primary(self) -> None:
        self.as_server(self.bench.postgres / "initdb", *NEW_CLUSTER, self.port)

        files = ["-keyout", f"{self.port}/server.key", "-out", f"{self.port}/server.crt"]
        self.as_server("openssl", "req", *NEW_CERTIFICATE, "-subj", "/CN=bench", *files)

    def start(self, stack: ExitStack, port: str, setting: str) -> None:
        command = [self.bench.postgres / "postgres", "-D", port, "-p", port, "-k", self.home]
        log = stack.enter_context((self.home / f"{port}.log").open("w"))
        # A standby looks for a client certificate in HOME, and fails if it may not read there.
        env = os.environ | {"HOME": str(self.home)}
        options = {"user": USER, "cwd": self.home, "env": env, "stderr": log}
        server = child(stack, [*command, "-c", "ssl=on", "-c", setting], signal.SIGQUIT, **options)
        self.pid_by_port[port] = server.pid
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
        done = subprocess.run(
            command, input=text, text=True, capture_output=True, check=False, **options
        )
        if done.returncode:
            raise RuntimeError(done.stderr)

    def psql(
        self, sql: str, port: str | None = None, timeout: float = START_TIMEOUT_S
    ) -> subprocess.CompletedProcess[str]:
        command = [self.bench.postgres / "psql", "-XAt", "-c", sql, self.url(port or self.port)]
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=timeout)


def results_of_log(log: str, measured_s: float) -> Results:
    """Counts the transactions of pgbench from the time at which all its clients are warm."""
    ends: list[tuple[float, float]] = []
    first_ends: dict[int, float] = {}
    for line in log.splitlines():
        client, _, latency_us, _, end_s, end_us = map(int, line.split())
        ends.append((end_s + end_us / 1e6, latency_us / 1000))
        first_ends.setdefault(client, ends[-1][0])

    begin = max(first_ends.values(), default=0) + WARM_UP_S
    times = [time for end, time in ends if begin < end <= begin + measured_s]
    if not times:
        text = "pgbench has needed all its time to connect; raise --seconds"
        raise RuntimeError(text)

    return {
        "per_second": len(times) / min(measured_s, max(ends)[0] - begin),
        "median_ms": median(times),
        "p99_ms": p99(times),
        "operations": len(ends),
    }


def postgres_nodes(
    stack: ExitStack, bench: Bench, tables: Sequence[str], *, round_trip_us: int = 0
) -> dict[str, Postgres]:
    if not is_installed(bench):
        return {}
    with bench.attempt(POSTGRES):
        cluster = Postgres(stack, bench, round_trip_us=round_trip_us)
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
