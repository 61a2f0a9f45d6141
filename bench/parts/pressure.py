"""Measures a cluster whose machines are all short of CPU or disk, beside etcd."""

from __future__ import annotations

import os
import random
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count, pairwise
from pathlib import Path
from typing import Protocol

from clusters import DATABASE, START_TIMEOUT_S, Nodes, child, wait_for
from control_groups import CpuGroup
from etcd import Etcd
from measure import OURS, Bench, Results, Sides, duration

import dqlite

TURNS = 3
CORES = 0.2
"""What each of the three machines has."""
WORKERS, WORKERS_S = 32, 20.0
SYNC_S = 0.4
WRITE_PAUSE_S = 0.1
PEAK_S, AFTER_PEAK_S, REQUEST_TIMEOUT_S = 8, 30, 5.0
USUAL_LOAD, PEAK_LOAD = 0.55, 2.5
"""As parts of the capacity."""
POOL_SIZE = 32

BUSY = f"{WORKERS} busy workers on each machine for {WORKERS_S:.0f} s"
SLOW = f"syncs of {SYNC_S} s, and the leader is killed"
PEAK = f"fresh reads at {PEAK_LOAD} times the capacity for {PEAK_S} s"
ITEMS = """CREATE TABLE items AS
    WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 50000)
    SELECT 'item ' || i AS name FROM n"""
SEARCH = "SELECT count(*) FROM items WHERE name LIKE '%77%'"


class System(Protocol):
    """A cluster of three processes that stores numbers."""

    def pids(self) -> list[int]: ...
    def leader_pid(self) -> int: ...
    def term(self) -> int: ...
    def numbers(self) -> set[int]: ...
    def write(self, number: int) -> bool:
        """Returns whether the write was acknowledged."""
        ...


class Ours:
    """Three nodes with TLS, which are not restarted."""

    def __init__(self, stack: ExitStack, bench: Bench, executable: Path) -> None:
        self.cluster = Nodes(stack, bench, executable, options={"restart": "never"})
        self.connection = stack.enter_context(self.connect())
        self.connection.execute("CREATE TABLE numbers (n INTEGER PRIMARY KEY)")

    def connect(self) -> dqlite.Connection:
        return dqlite.connect(self.cluster.url())

    def pids(self) -> list[int]:
        return [node.pid for node in self.cluster.nodes if node.pid]

    def leader_pid(self) -> int:
        return self.cluster.leader().pid

    def term(self) -> int:
        running = [node for node in self.cluster.nodes if node.is_running]
        return max(node.status(START_TIMEOUT_S)["raft"]["term"] for node in running)

    def numbers(self) -> set[int]:
        with self.connect() as connection:
            return {row[0] for row in connection.fetch("SELECT n FROM numbers")}

    def write(self, number: int) -> bool:
        try:
            self.connection.execute("INSERT INTO numbers VALUES (?)", number)
        except dqlite.OperationalError:
            return False
        return True


Start = Callable[[ExitStack], System]


def pressure(bench: Bench) -> None:
    """elections and pauses when all machines are short of CPU or disk (as root)"""
    if os.geteuid() != 0:
        print("pressure is skipped: control groups need root", file=sys.stderr)
        return

    systems: dict[str, Start] = {}
    sides: Sides = {}
    for name, executable in bench.versions.items():
        systems[name] = partial(Ours, bench=bench, executable=executable)
        sides[name, PEAK] = partial(peak, bench, executable)
    if shutil.which("etcd"):
        systems["etcd"] = Etcd
    else:
        print("etcd is skipped: it is not on the PATH", file=sys.stderr)

    for name, start in systems.items():
        sides[name, BUSY] = partial(busy_workers, start)
        sides[name, SLOW] = partial(slow_disks, start)
    taken = bench.in_turns(dict(sorted(sides.items(), key=lambda it: it[0][1])), TURNS)

    def cell(results: Results) -> str:
        return f"{duration(results['median_ms'])}, elections: {results['elections']:.0f}"

    bench.grid("pressure", "", dict(taken), cell)
    for case, most_s in ((BUSY, 10), (SLOW, 6), (PEAK, 15)):
        seconds = taken[OURS, case]["median_ms"] / 1000
        bench.target(f"{case}: seconds", seconds, most_s, at_most=True)
    for case, most in ((BUSY, 3), (PEAK, 0)):
        bench.target(f"{case}: elections", taken[OURS, case]["elections"], most, at_most=True)


def busy_workers(start: Start) -> Results:
    with ExitStack() as stack:
        groups = [CpuGroup(stack, CORES) for _ in range(3)]
        system = start(stack)
        with writing(system) as results, ExitStack() as workers:
            for group, pid in zip(groups, system.pids(), strict=True):
                group.add(pid)
                for _ in range(WORKERS):
                    worker = child(workers, ["sh", "-c", "read line; while :; do :; done"])
                    group.add(worker.pid)
                    print(file=worker.stdin, flush=True)
            time.sleep(WORKERS_S)

            # The workers would need long to end within their quota.
            for group in groups:
                group.lift_limit()
        return results


def slow_disks(start: Start) -> Results:
    with ExitStack() as stack:
        system = start(stack)
        leader = system.leader_pid()
        delay = f"inject=fsync,fdatasync:delay_exit={SYNC_S * 1000:.0f}ms"
        with writing(system) as results, ExitStack() as tracers:
            for pid in system.pids():
                strace = ["strace", "-qq", "-f", "-o", os.devnull, "-e", "trace=fsync,fdatasync"]
                command = [*strace, "-e", delay, "-p", pid]
                child(tracers, command, signal.SIGTERM, stderr=subprocess.DEVNULL)
            time.sleep(3)
            os.kill(leader, signal.SIGKILL)
            time.sleep(12)
        return results


@contextmanager
def writing(system: System) -> Iterator[dict[str, float]]:
    """Counts the elections and the longest pause of a writer. A lost write fails the trial."""
    acknowledged: dict[int, float] = {}
    results: dict[str, float] = {}
    is_over = threading.Event()

    def write() -> None:
        for number in count():
            if is_over.wait(WRITE_PAUSE_S):
                return
            if system.write(number):
                acknowledged[number] = time.monotonic()

    first_term, began = system.term(), time.monotonic()
    with ThreadPoolExecutor(1) as threads:
        writer = threads.submit(write)
        try:
            yield results
            times = [began, *list(acknowledged.values()), time.monotonic()]
        finally:
            is_over.set()
    writer.result()

    wait_for(lambda: system.write(-random.getrandbits(60)), "no write succeeds")
    if lost := acknowledged.keys() - system.numbers():
        text = f"{len(lost)} acknowledged writes are lost"
        raise RuntimeError(text)
    results["elections"] = system.term() - first_term
    results["median_ms"] = max(after - before for before, after in pairwise(times)) * 1000


def peak(bench: Bench, executable: Path) -> Results:
    """The time from the end of the peak to the last request that fails or takes a second."""
    with ExitStack() as stack:
        groups = [CpuGroup(stack, CORES) for _ in range(3)]
        system = Ours(stack, bench, executable)
        system.connection.execute(ITEMS)
        for group, pid in zip(groups, system.pids(), strict=True):
            group.add(pid)

        machines = [Machine(stack, node) for node in system.cluster.nodes]
        with ThreadPoolExecutor(2 * len(machines)) as threads:
            capacity = sum(threads.map(Machine.best_rate, machines * 2))

        with writing(system) as results:
            offer(machines, capacity * PEAK_LOAD, PEAK_S)
            ended = time.monotonic()
            offer(machines, capacity * USUAL_LOAD, AFTER_PEAK_S)
            for machine in machines:
                machine.threads.shutdown()

        last_slow = max(machine.last_slow for machine in machines)
        return results | {"median_ms": max(last_slow - ended, 0.001) * 1000}


class Machine:
    """The application beside a node. Its requests wait in a queue for a connection."""

    def __init__(self, stack: ExitStack, node: dqlite.Node) -> None:
        options = {"database": DATABASE, "max_size": POOL_SIZE, "consistency": "fresh"}
        self.pool = stack.enter_context(dqlite.ConnectionPool(node, **options))
        self.threads = stack.enter_context(ThreadPoolExecutor(POOL_SIZE))
        self.last_slow = 0.0
        """When the last request has arrived that has failed, or has taken a second."""

    def best_rate(self) -> float:
        began, answers = time.monotonic(), 0
        while time.monotonic() < began + 4:
            self.pool.fetchval(SEARCH)
            answers += 1
        return answers / (time.monotonic() - began)

    def serve(self, arrived: float) -> None:
        left = arrived + REQUEST_TIMEOUT_S - time.monotonic()
        with suppress(dqlite.OperationalError):
            is_answered = left > 0 and self.pool.fetchval(SEARCH, timeout=left)
            if is_answered and time.monotonic() < arrived + 1:
                return
        self.last_slow = max(self.last_slow, arrived)


def offer(machines: list[Machine], rate: float, seconds: float) -> None:
    """Requests arrive at this rate, whether or not the earlier ones have ended."""
    began = time.monotonic()
    for number in range(int(rate * seconds)):
        arrival = began + number / rate
        time.sleep(max(arrival - time.monotonic(), 0))
        machine = machines[number % len(machines)]
        machine.threads.submit(machine.serve, arrival)
