"""Runs each scenario of the text files here through all drivers, at each level, with each call.

    == the name of a scenario
    begin immediate
    write 1
    ! kill the leader
    commit                      -> error not_sent transaction
        rust: error refused no  # why this difference is intended
    stored                      -> ok

A line is a call, and what follows `->` is its result: `ok` with the first value of each row, or
`error` with the outcome and the advice. Without `->`, the call must succeed. `a|b` allows both
words. An indented line has the result of the clients to which all its words apply. Its comment
says why the difference is intended.

| call | meaning |
|---|---|
| `read` | reads the table `t`; one client by a query, another by a stream |
| `write N` | inserts N; by `execute`, with RETURNING, by `executemany`, or as a batch |
| `query SQL`, `execute SQL` | runs this statement |
| `hurry SQL` | the same with a timeout of 200 ms |
| `begin MODE`, `commit`, `rollback` | a block of the API; a savepoint inside another block |
| `borrow`, `return` | a loan; a scenario that has one uses a pool of one connection |
| `stored` | the values in `t`, as another connection reads them |

Lines with `!` are events; see `Run`. All clients of a scenario take each step together, each in its
own database, so one event serves all of them.

`DQLITE_SQLX_CLIENT` names the program for sqlx, which then runs in place of the other drivers.
"""

from __future__ import annotations

import itertools
import os
import queue
import runpy
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

import pytest

import dqlite
from dqlite.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long]

HERE = Path(__file__).parent
RUST_CLIENT = HERE.parents[2] / "target/debug/scenario-client"
SQLX_CLIENT = os.environ.get("DQLITE_SQLX_CLIENT")
run_python_client = runpy.run_path(str(HERE / "scenario_client.py"))["run"]

WAIT_TIMEOUT_S = 90
LANGUAGES = {"threads": "python", "asyncio": "python", "blocking": "rust", "tokio": "rust"}
LEVELS = ["leader", "fresh", "linearizable"]
READ = "SELECT a FROM t ORDER BY a"
KINDS = {
    "execute": ("query", "execute INSERT INTO t VALUES ({})"),
    "returning": ("stream", "execute INSERT INTO t VALUES ({}) RETURNING a"),
    "many": ("query", "many INSERT INTO t VALUES ({})"),
    "batch": ("stream", "batch INSERT INTO t VALUES ({})"),
}
"""How a client reads, and how it writes."""

if SQLX_CLIENT:
    LANGUAGES = {"sqlx": "rust"}
    del KINDS["many"], KINDS["batch"]


@dataclass
class Step:
    place: str
    call: str
    results: list[tuple[list[str], str]] = field(default_factory=list)
    """The words of some clients, and their result. The last match counts."""

    def expected_of(self, words):
        def applies(selector):
            return all(words & set(word.split("|")) for word in selector)

        return [result for selector, result in self.results if applies(selector)][-1]


def parse(file):
    """Yield the name and the steps of each scenario."""
    name, steps = None, []
    for number, whole in enumerate(file.read_text().splitlines(), 1):
        line, _, reason = whole.partition("#")
        place = f"{file.name}:{number}"

        if line.startswith("=="):
            if name is not None:
                yield name, steps
            name, steps = line.strip("= "), []
        elif line.startswith(" ") and line.strip():
            assert reason.strip(), f"{place}: a difference needs its reason"
            selector, _, result = line.partition(":")
            steps[-1].results.append((selector.split(), result.strip()))
        elif line.strip():
            call, _, result = line.partition("->")
            steps.append(Step(place, call.strip(), [([], result.strip() or "ok")]))
    yield name, steps


def matches(expected, result):
    wanted, words = expected.split(), result.partition(":")[0].split()
    return len(wanted) == len(words) and all(
        word in choices.split("|") for choices, word in zip(wanted, words, strict=True)
    )


class Client:
    """A connection or a pool: in a thread for Python, and in a process for Rust."""

    def __init__(self, driver, level, kind):
        self.driver, self.level, self.kind = driver, level, kind
        self.words = {driver, LANGUAGES[driver], level, kind}
        self.database = f"{driver}_{level}_{kind}"
        self.relay = None

    def start(self, owner, url, stack):
        if "python" in self.words:
            calls, results = queue.Queue(), queue.Queue()
            arguments = (self.driver, owner, url, calls, results)
            thread = threading.Thread(target=run_python_client, args=arguments)
            thread.start()
            stack.callback(thread.join)
            stack.callback(calls.put, "")
            self.send, self.receive = calls.put, lambda: results.get(timeout=WAIT_TIMEOUT_S)
        else:
            command = [SQLX_CLIENT or RUST_CLIENT, self.driver, owner, url]
            pipe = subprocess.PIPE
            process = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, bufsize=1)
            stack.enter_context(process)
            stack.callback(process.kill)
            self.send = lambda line: process.stdin.write(f"{line}\n")
            self.receive = lambda: process.stdout.readline().strip()

    def line_for(self, call):
        read, write = KINDS[self.kind]
        verb, _, value = call.partition(" ")
        if verb == "read":
            return f"{read} {READ}"
        return write.format(value) if verb == "write" else call


class Run:
    """One scenario on its own cluster. The first host of each client is its near node."""

    def __init__(self, cluster, folder, relay_of, stack):
        self.cluster, self.folder, self.relay_of, self.stack = cluster, folder, relay_of, stack
        self.leader = cluster.wait_for_leader()
        self.near = next(node for node in cluster.nodes if node is not self.leader)
        self.threads = stack.enter_context(ThreadPoolExecutor(8))

        combinations = itertools.product(LANGUAGES, LEVELS, KINDS)
        self.clients = [Client(*combination) for combination in combinations]
        self.losses = threading.Barrier(len(self.clients), self.kill_the_leader, WAIT_TIMEOUT_S)

    def start(self, steps):
        def create(client):
            with dqlite.connect(self.cluster.url(client.database)) as conn:
                conn.execute("CREATE TABLE t (a INTEGER UNIQUE)")

        list(self.threads.map(create, self.clients))

        owner = "pool" if any(step.call == "borrow" for step in steps) else "connection"
        has_relay = any(step.call.startswith("! lose") for step in steps)
        for client in self.clients:
            url = self.url_with_relay(client) if has_relay else self.url(client)
            client.start(owner, f"{url}consistency={client.level}", self.stack)
        assert {client.receive() for client in self.clients} == {"ok"}

    def url(self, client):
        others = [node.address for node in self.cluster.nodes if node is not self.near]
        return f"dqlite://{','.join([self.near.address, *others])}/{client.database}?"

    def url_with_relay(self, client):
        client.relay = self.relay_of(self.folder / client.database, self.leader.address)
        client.relay.passes_barriers = True
        client.relay.before_loss = self.losses.wait
        self.stack.callback(client.relay.close)
        return f"{client.relay.url(client.database)}&"

    def take(self, step):
        """Take a step, and return the unexpected results."""
        if step.call.startswith("!"):
            event, _, text = step.call.strip("! ").partition(" with ")
            getattr(self, event.replace(" ", "_"))(*[text.encode()] if text else [])
            return []

        if step.call == "stored":
            results = list(self.threads.map(self.stored, self.clients))
        else:
            for client in self.clients:
                client.send(client.line_for(step.call))
            results = [client.receive() for client in self.clients]

        return [
            f"{step.place} {step.call}: {client.database}: {result}"
            for client, result in zip(self.clients, results, strict=True)
            if not matches(step.expected_of(client.words), result)
        ]

    def stored(self, client):
        with dqlite.connect(self.cluster.url(client.database)) as conn:
            return " ".join(["ok", *(str(row[0]) for row in conn.fetch(READ))])

    def hand_over(self):
        """Make the third node the leader. The former one keeps running."""
        third = next(node for node in self.cluster.nodes if node not in (self.leader, self.near))
        with self.cluster.client() as admin:
            admin.transfer(third.id)
        self.leader = self.cluster.wait_for_leader(other_than=self.leader)

    def kill_the_leader(self):
        self.cluster.kill(self.leader)
        self.leader = self.cluster.wait_for_leader()

    def kill_the_near_node(self):
        self.cluster.kill(self.near)

    def lose_the_reply(self, text):
        """Kill the leader when it has answered the next request with this text."""
        for client in self.clients:
            client.relay.lose(text, arrives=True)

    def lose_the_request(self, text):
        """Kill the leader while the next request with this text is on its way."""
        for client in self.clients:
            client.relay.lose(text, arrives=False)


SCENARIOS = [
    pytest.param(steps, id=f"{file.stem}: {name}")
    for file in sorted(HERE.glob("*.txt"))
    for name, steps in parse(file)
]


@pytest.mark.parametrize("steps", SCENARIOS)
def test_drivers_agree(steps, tmp_path, relay_of):
    # The timeouts keep the leader on a busy machine, and a handover from waiting long for writers.
    options = {"network_latency_ms": 100, "handover_timeout": 3.0}
    with Cluster(tmp_path, **options) as cluster, ExitStack() as stack:
        run = Run(cluster, tmp_path, relay_of, stack)
        run.start(steps)

        surprises = [surprise for step in steps for surprise in run.take(step)]
        if surprises:
            pytest.fail("\n".join(surprises), pytrace=False)
