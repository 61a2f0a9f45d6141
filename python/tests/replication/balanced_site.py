"""Runs `deploy/haproxy.cfg` in front of three machines, in the network of `tools/loopback-only`.

usage: balanced_site.py HAPROXY SCENARIO
"""

from __future__ import annotations

import multiprocessing
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import dqlite

CONFIGURATION = Path(__file__).parents[3] / "deploy/haproxy.cfg"
PORT = 8080
HOSTS = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
MEMBERS = [f"{host}:9001" for host in HOSTS]
SECRET = "secret-of-a-test-that-protects-nothing"
WAIT_TIMEOUT_S = 45


def connect() -> dqlite.Connection:
    return dqlite.connect(MEMBERS, database="shop", secret=SECRET, connect_timeout=WAIT_TIMEOUT_S)


class Shop(BaseHTTPRequestHandler):
    """Stores the path of each POST as an order, and answers with the address of its machine."""

    def do_GET(self) -> None:
        self.send_response_only(200)
        self.send_header("Machine", self.server.server_address[0])
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_POST(self) -> None:
        with connect() as conn, conn.transaction("immediate"):
            conn.execute("INSERT INTO orders VALUES (?)", [self.path])
        self.do_GET()

    def handle(self) -> None:
        # A check ends its connection with a reset.
        with suppress(ConnectionResetError):
            super().handle()


def serve(host: str) -> None:
    ThreadingHTTPServer((host, 8000), Shop).serve_forever()


def wait_until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while True:
        with suppress(ConnectionRefusedError):
            if holds():
                return
        assert time.monotonic() < deadline, "it never became true"
        time.sleep(0.02)


class Site:
    """The machines and their balancer. Each node has its admin address on one of `admin_hosts`."""

    def __init__(self, stack: ExitStack, admin_hosts: list[str]) -> None:
        self.acknowledged: list[str] = []
        self.failed: list[str] = []
        self.killing = threading.Lock()

        self.servers = {}
        for host in HOSTS:
            subprocess.run(["ip", "address", "add", host, "dev", "lo"], check=True)
            server = multiprocessing.get_context("fork").Process(target=serve, args=[host])
            server.start()
            stack.callback(server.kill)
            self.servers[host] = server

        self.nodes = {}
        options = {"cluster": MEMBERS, "secret": SECRET, "restart": "never", "ready_grace": 0}
        for host, member, admin_host in zip(HOSTS, MEMBERS, admin_hosts, strict=True):
            node = dqlite.Node(member, host, admin_address=f"{admin_host}:9100", **options)
            stack.callback(node.stop, 0)
            node.start()
            self.nodes[host] = node
        node.wait_ready(WAIT_TIMEOUT_S, survives=1)
        with connect() as conn:
            conn.execute("CREATE TABLE orders (path)")

        # The namespace has no other user, and the test writes no log of the system.
        text = re.sub(r"(?m)^ +(user|group|chroot) .*", "", CONFIGURATION.read_text())
        Path("haproxy.cfg").write_text(text.replace("/dev/log", "stderr"))
        self.balancer = stack.enter_context(
            subprocess.Popen([sys.argv[1], "-db", "-f", "haproxy.cfg"])
        )
        stack.callback(self.balancer.kill)
        wait_until(lambda: self.reached_by("GET") == set(HOSTS))

    def leaders(self) -> set[str]:
        return {host for host, node in self.nodes.items() if node.is_leader}

    def request(self, method: str) -> str | None:
        """Return the machine that has served a new request."""
        path = f"/{uuid.uuid4()}"
        with closing(HTTPConnection("127.0.0.1", PORT, timeout=WAIT_TIMEOUT_S)) as balancer:
            balancer.request(method, path)
            machine = balancer.getresponse().getheader("Machine")

        if method == "POST":
            (self.acknowledged if machine else self.failed).append(path)
        return machine

    def reached_by(self, method: str) -> set[str | None]:
        return {self.request(method) for _ in range(6)}

    def wait_for_routing(self) -> str:
        """Return the leader's machine, once it gets all writes."""
        wait_until(lambda: self.reached_by("POST") == self.leaders())
        return self.leaders().pop()

    @contextmanager
    def customer(self) -> Iterator[None]:
        """Make one order after another during the block."""
        has_ended = threading.Event()

        def order() -> None:
            while not has_ended.is_set():
                self.request("POST")
                # A dying server can reset one request, and still accept the next.
                with self.killing:
                    pass

        with ThreadPoolExecutor(1) as pool:
            ordering = pool.submit(order)
            try:
                yield
            finally:
                has_ended.set()
            ordering.result()

    def kill_server(self, host: str) -> None:
        with self.killing:
            self.servers[host].kill()
            self.servers[host].join()

    def check_orders(self, most_failures: int = 0) -> None:
        with connect() as conn:
            stored = [row[0] for row in conn.fetch("SELECT path FROM orders")]
        assert len(self.failed) <= most_failures, self.failed
        assert len(stored) == len(set(stored))
        assert set(stored) - set(self.failed) == set(self.acknowledged)


def handover_and_kill(stack: ExitStack) -> None:
    site = Site(stack, HOSTS)
    first = site.wait_for_routing()

    with site.customer():
        site.nodes[first].handover(WAIT_TIMEOUT_S)
        second = site.wait_for_routing()
    assert second != first
    site.check_orders()

    with site.customer():
        site.kill_server(second)
        os.kill(site.nodes.pop(second).pid, signal.SIGKILL)
        site.wait_for_routing()
    assert site.reached_by("GET") <= set(site.nodes)
    # The customer's request may have run on the killed machine.
    site.check_orders(most_failures=1)


def node_or_server_ends_alone(stack: ExitStack) -> None:
    site = Site(stack, HOSTS)
    leader = site.wait_for_routing()
    without_node, whole = set(HOSTS) - {leader}

    site.kill_server(leader)
    wait_until(lambda: site.reached_by("POST") == {without_node, whole})

    site.nodes[without_node].stop()
    wait_until(lambda: site.reached_by("GET") == {whole})
    site.check_orders()


def check_names_a_follower(stack: ExitStack) -> None:
    admin_hosts = dict(zip(HOSTS, [*HOSTS[1:], HOSTS[0]], strict=True))
    site = Site(stack, list(admin_hosts.values()))

    wait_until(lambda: site.reached_by("POST") == {admin_hosts[it] for it in site.leaders()})
    site.check_orders()


def check_names_nobody(stack: ExitStack) -> None:
    site = Site(stack, ["127.0.0.1", "127.0.0.2", "127.0.0.3"])

    # HAProxy trusts each machine until its first check.
    with site.customer():
        time.sleep(1)
    assert site.reached_by("POST") == site.reached_by("GET") == set(HOSTS)
    site.check_orders()


def reload_beside_kept_connection(stack: ExitStack) -> None:
    site = Site(stack, HOSTS)
    kept = stack.enter_context(closing(HTTPConnection("127.0.0.1", PORT, timeout=WAIT_TIMEOUT_S)))
    kept.request("GET", "/")
    kept.getresponse().read()

    def refuses_connections() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", PORT)) != 0

    # A reload sends this signal to the old process.
    site.balancer.send_signal(signal.SIGUSR1)
    wait_until(refuses_connections)

    kept.request("POST", "/last")
    assert kept.getresponse().status == 200
    site.balancer.wait(WAIT_TIMEOUT_S)


if __name__ == "__main__":
    with ExitStack() as processes:
        globals()[sys.argv[2]](processes)
