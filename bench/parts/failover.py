"""Measures how long writes pause when the leader ends."""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import pairwise

from clusters import START_TIMEOUT_S, Nodes
from measure import OURS, Bench, Results, Sides, duration, latency

import dqlite
from parts.writes import ROWS

TRIALS_PER_TURN = 3
WRITE_PAUSE_S = 0.002
LOAD_S = 0.5
"""The client writes for this long before the fault, and after the cluster has a new leader."""
KILLED, FROZEN, STOPPED = "is killed", "freezes", "is stopped"
HEADLINES = {
    KILLED: "failover after the leader's process is killed",
    FROZEN: "failover after the leader's machine stops answering",
}

Fault = Callable[[dqlite.Node], Callable[[], object]]
"""Ends a leader, and returns the function that brings its node back."""


def failover(bench: Bench) -> None:
    """the longest pause of one writer when the leader is killed, freezes or is stopped"""
    bench = replace(bench, turns=TRIALS_PER_TURN * bench.turns)
    with ExitStack() as stack:
        cluster = Nodes(stack, bench, bench.executable)
        cluster.execute(ROWS)
        faults = {KILLED: kill, FROZEN: freeze, STOPPED: stop}
        sides: Sides = {(OURS, name): partial(trial, cluster, it) for name, it in faults.items()}
        taken = bench.in_turns(sides)

    rows = []
    for name in faults:
        longest_ms = max(it["median_ms"] for it in bench.results[f"{OURS}: {name}"])
        rows.append([name, latency(taken[OURS, name]), duration(longest_ms)])
    bench.table("failover", ["the leader", "writes pause for", "longest of all trials"], rows)

    for name, label in HEADLINES.items():
        bench.headlines[label] = latency(taken[OURS, name])


def trial(cluster: Nodes, fault: Fault) -> Results:
    """The longest time between two acknowledged writes. An error of a write fails the trial."""
    for node in cluster.nodes:
        node.wait_ready(START_TIMEOUT_S, survives=1)

    is_over = threading.Event()
    with ThreadPoolExecutor(1) as threads:
        writes = threads.submit(write, cluster, is_over)
        try:
            time.sleep(LOAD_S)
            repair = fault(cluster.leader())
            cluster.execute(["INSERT INTO t (v) VALUES (0)"])
            time.sleep(LOAD_S)
        finally:
            is_over.set()

    repair()
    pauses = [after - before for before, after in pairwise(writes.result())]
    return {"median_ms": max(pauses) * 1000}


def write(cluster: Nodes, is_over: threading.Event) -> list[float]:
    """Returns the times at which the writes were acknowledged."""
    times = []
    with dqlite.connect(cluster.url(), consistency="fresh") as connection:
        while True:
            # The last write begins after the fault, so that a long pause has an end.
            is_last = is_over.wait(WRITE_PAUSE_S)
            connection.execute("INSERT INTO t (v) VALUES (1)")
            times.append(time.perf_counter())
            if is_last:
                return times


def kill(node: dqlite.Node) -> Callable[[], object]:
    """The supervisor starts the node again by itself."""
    os.kill(node.pid, signal.SIGKILL)
    return lambda: None


def freeze(node: dqlite.Node) -> Callable[[], object]:
    """To the others, this looks like the loss of the machine's power or network."""
    pid = node.pid
    os.kill(pid, signal.SIGSTOP)

    # After a pause, a node has a longer election timeout, which would delay the next trial.
    def restart() -> None:
        os.kill(pid, signal.SIGCONT)
        node.stop()
        node.start()

    return restart


def stop(node: dqlite.Node) -> Callable[[], object]:
    node.stop()
    return node.start
