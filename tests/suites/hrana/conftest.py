"""Three nodes with a secret, behind a balancer that sends each request to the next node."""

from __future__ import annotations

import contextlib
import http.client
import itertools
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import dqlite
from dqlite.testing import Cluster, free_addresses

SECRET = "b7e4a90c52d1436f8e0b6fd93c7a1258"  # noqa: S105 - for a cluster on loopback


class HttpCluster(Cluster):
    """Nodes that each have `http_address`."""

    def __init__(self, directory):
        """Choose the addresses."""
        self.addresses, self.http_addresses = free_addresses(3), free_addresses(3)
        options = {"cluster": self.addresses, "secret": SECRET, "http_drops_keep_rows": True}
        self.nodes = [
            dqlite.Node(address, directory / http.replace(":", "-"), http_address=http, **options)
            for address, http in zip(self.addresses, self.http_addresses, strict=True)
        ]

    def client(self):
        """Return a client that has the secret."""
        return dqlite.Client(self.addresses, secret=SECRET)


class Balancer(BaseHTTPRequestHandler):
    """Passes a request on. A POST to `/fail-over` moves the leadership instead."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        """Answer one request."""
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.path == "/fail-over":
            self.fail_over()
            return self.answer(200, b"{}")

        node = http.client.HTTPConnection(next(self.server.nodes), timeout=90)
        with contextlib.closing(node):
            node.request(self.command, self.path, body, dict(self.headers))
            response = node.getresponse()
            return self.answer(response.status, response.read())

    do_GET = do_POST  # noqa: N815

    def fail_over(self):
        """End all streams, as a new leader does."""
        with self.server.cluster.client() as client:
            leader = client.leader().id
            client.transfer(next(it.id for it in client.cluster() if it.id != leader))

    def answer(self, status, body):
        """Send a response."""
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture(scope="session")
def balancer(tmp_path_factory):
    """Return the URL of the balancer."""
    with (
        HttpCluster(tmp_path_factory.mktemp("nodes")) as cluster,
        ThreadingHTTPServer(("127.0.0.1", 0), Balancer) as server,
    ):
        server.cluster, server.nodes = cluster, itertools.cycle(cluster.http_addresses)
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture
def access(balancer, tmp_path):
    """Return the URL of an empty database, and a token for it."""
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text(SECRET)
    words = ["secret", "issue", secret, "--name", "web", "--database", tmp_path.name]
    token = subprocess.check_output([sys.executable, "-m", "dqlite", *words], text=True)
    return f"{balancer}/{tmp_path.name}/", token.strip()
