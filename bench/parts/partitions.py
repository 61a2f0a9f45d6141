"""Measures how soon the calls of a machine go on after that machine was cut off."""

from __future__ import annotations

import json
import secrets
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

from clusters import START_TIMEOUT_S, child, directory, read
from measure import Bench, duration

CUTS_S = (1, 2, 4, 7, 8, 20)
CALM_S = 2.0
"""The time between two cuts, in which the nodes and the programs open their connections again."""
ONE_WAY_S = 0.1
"""Packets are lost in one direction first. That decides whether a request or its reply is lost."""
HOSTS = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
PROGRAM = Path(__file__).with_name("partitioned_program.py")

Cut = Callable[["Machine", Sequence["Machine"]], Callable[[], None]]
"""Cuts a machine off from the others, and returns the function that heals that."""


def partitions(bench: Bench) -> None:
    """the time from the end of a partition to the next answer, on the machine that was cut off"""
    cuts = {"requests": lose_requests, "replies": lose_replies, "its link": lose_link}
    rows = []
    with ExitStack() as stack:
        machines = start(stack, bench.executable)
        for role in ("follower", "leader"):
            for name, cut in cuts.items():
                trials = [trial(machines, role, cut, seconds) for seconds in CUTS_S]
                waits_ms = [wait * 1000 for waits in trials for wait in waits.values()]
                rows.append(
                    [f"a {role}", name, duration(median(waits_ms)), duration(max(waits_ms))]
                )
    bench.table("partitions", ["the machine of", "loses", "median", "longest"], rows)


class Machine:
    """A network namespace with a program and its node."""

    def __init__(self, stack: ExitStack, host: str, executable: Path, secret: Path) -> None:
        self.host, self.link = host, f"link{HOSTS.index(host)}"
        arguments = [host, ",".join(HOSTS), directory(stack), secret, executable]
        self.program = child(stack, ["unshare", "--net", sys.executable, PROGRAM, *arguments])
        stack.callback(self.ask, "stop")

        # The program answers from within its namespace, so that exists now.
        read(self.program, START_TIMEOUT_S)
        run(f"ip link add {self.link} type veth peer name eth0 netns {self.program.pid}")
        run(f"ip link set {self.link} master lan up")
        self.run(f"ip address add {host}/24 dev eth0; ip link set eth0 up; ip link set lo up")
        self.run(
            "nft 'add table ip cut; add chain ip cut input { type filter hook input priority 0; }'"
        )

    def run(self, script: str) -> None:
        run(script, "nsenter", f"--net=/proc/{self.program.pid}/ns/net")

    def tell(self, command: str) -> None:
        print(command, file=self.program.stdin, flush=True)

    def ask(self, command: str) -> Any:
        self.tell(command)
        return json.loads(read(self.program, START_TIMEOUT_S))

    def drop_from(self, others: Sequence[Machine]) -> None:
        """The receiver drops the packets, because a sender's TCP would learn of its own drops."""
        hosts = ",".join(other.host for other in others)
        self.run(f"nft 'add rule ip cut input ip saddr {{ {hosts} }} drop'")


def start(stack: ExitStack, executable: Path) -> list[Machine]:
    run("ip link add lan type bridge; ip link set lan up")
    stack.callback(run, "ip link delete lan")
    secret = directory(stack) / "secret"
    secret.touch(0o600)
    secret.write_text(secrets.token_hex(32))

    machines = [Machine(stack, host, executable, secret) for host in HOSTS]
    for machine in machines:
        machine.tell("start")
    for machine in machines:
        read(machine.program, START_TIMEOUT_S)
    return machines


def trial(machines: Sequence[Machine], role: str, cut: Cut, seconds: float) -> dict[str, float]:
    """Returns the seconds from the healing to the first success of each kind of call."""
    time.sleep(CALM_S)
    machine = next(it for it in machines if it.ask("role") == role)
    machine.ask("call")

    heal = cut(machine, [other for other in machines if other is not machine])
    time.sleep(seconds)
    heal()
    return machine.ask("healed")


def lose_requests(machine: Machine, others: Sequence[Machine]) -> Callable[[], None]:
    for other in others:
        other.drop_from([machine])
    time.sleep(ONE_WAY_S)
    machine.drop_from(others)
    return lambda: drop_nothing([*others, machine])


def lose_replies(machine: Machine, others: Sequence[Machine]) -> Callable[[], None]:
    machine.drop_from(others)
    time.sleep(ONE_WAY_S)
    for other in others:
        other.drop_from([machine])
    return lambda: drop_nothing([*others, machine])


def lose_link(machine: Machine, _others: Sequence[Machine]) -> Callable[[], None]:
    run(f"ip link set {machine.link} down")
    return lambda: run(f"ip link set {machine.link} up")


def drop_nothing(machines: Sequence[Machine]) -> None:
    for machine in machines:
        machine.run("nft flush chain ip cut input")


def run(script: str, *prefix: str) -> None:
    subprocess.run([*prefix, "sh", "-ec", script], check=True)
