"""Fixtures: nodes that serve SQL over HTTP, and a client that shows all of its answers."""

from __future__ import annotations

import contextlib
import http.client
import json
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest

import dqlite
from dqlite.testing import Cluster, free_addresses


class Stream:
    """A stream that follows its batons, as a driver does."""

    def __init__(self, address, database, token=None, context=None):
        self.address, self.database, self.context = address, database, context
        self.headers = {"Authorization": f"Bearer {token}"} if token else {}
        self.baton = None

    def connect(self):
        if self.context:
            return http.client.HTTPSConnection(self.address, timeout=90, context=self.context)
        return http.client.HTTPConnection(self.address, timeout=90)

    def post(self, body, path="v3/pipeline", headers=None, method="POST"):
        """Return the status and the bytes of the response."""
        body = json.dumps(body) if isinstance(body, dict) else body
        path = path if path.startswith("/") else f"/{self.database}/{path}"
        with contextlib.closing(self.connect()) as connection:
            connection.request(method, path, body, self.headers | (headers or {}))
            response = connection.getresponse()
            assert response.getheader("Content-Type") == "application/json"
            return response.status, response.read()

    def send(self, *requests):
        """Return the results of a pipeline. A text stands for its `execute`."""
        requests = [self.execute(it) if isinstance(it, str) else it for it in requests]
        status, body = self.post({"baton": self.baton, "requests": requests})
        assert status == 200, body
        answer = json.loads(body)
        self.baton = answer["baton"]
        return answer["results"]

    def codes(self, *requests):
        """Return "ok" or the code of the error, for each request."""
        return [it.get("error", {"code": "ok"})["code"] for it in self.send(*requests)]

    def result(self, sql, **fields):
        (result,) = self.send(self.execute(sql, **fields))
        assert result["type"] == "ok", result
        return result["response"]["result"]

    def column(self, sql, **fields):
        return [row[0].get("value") for row in self.result(sql, **fields)["rows"]]

    def cursor(self, *statements):
        """Return the entries of a cursor."""
        steps = [{"stmt": {"sql": sql}} for sql in statements]
        status, body = self.post({"baton": self.baton, "batch": {"steps": steps}}, "v3/cursor")
        assert status == 200, body
        head, *entries = map(json.loads, body.splitlines())
        self.baton = head["baton"]
        return entries

    def is_stored(self):
        """Return whether the leader keeps this stream. Other batons have only its counts."""
        return self.baton is not None and not self.baton.startswith("n.")

    def is_autocommit(self):
        return self.send({"type": "get_autocommit"})[0]["response"]["is_autocommit"]

    @staticmethod
    def execute(sql, **fields):
        return {"type": "execute", "stmt": {"sql": sql, **fields}}


class HttpCluster(Cluster):
    """Nodes that each have `http_address` and `admin_address`."""

    def __init__(self, directory, size=3, **options):
        self.addresses = free_addresses(size)
        self.http = dict(zip(self.addresses, free_addresses(size), strict=True))
        self.admin = dict(zip(self.addresses, free_addresses(size), strict=True))
        self.nodes = [
            dqlite.Node(
                address,
                directory / f"n{number}",
                cluster=self.addresses,
                http_address=self.http[address],
                admin_address=self.admin[address],
                **options,
            )
            for number, address in enumerate(self.addresses)
        ]

    def follower(self):
        leader = self.wait_for_leader()
        return next(node for node in self.nodes if node is not leader)

    def stream(self, database, node=None):
        """A stream through a node, by default one that does not lead."""
        node = node or (self.follower() if len(self.nodes) > 1 else self.nodes[0])
        return Stream(self.http[node.address], database)

    def metrics(self, node):
        with urllib.request.urlopen(f"http://{self.admin[node.address]}/metrics") as page:
            lines = [it for it in page.read().decode().splitlines() if not it.startswith("#")]
        return {name: float(value) for name, _, value in (it.rpartition(" ") for it in lines)}


@pytest.fixture(scope="session")
def stream_type():
    return Stream


@pytest.fixture(scope="session")
def cluster_type():
    return HttpCluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Three nodes for all tests of a module, which must not kill them."""
    with HttpCluster(tmp_path_factory.mktemp("http")) as cluster:
        yield cluster


@pytest.fixture(params=["leader", "follower"])
def stream(request, cluster, database):
    """A stream to a database with the table `t`."""
    node = cluster.wait_for_leader() if request.param == "leader" else cluster.follower()
    stream = cluster.stream(database, node)
    stream.result("CREATE TABLE t (x INTEGER UNIQUE)")
    return stream


@pytest.fixture
def threads():
    with ThreadPoolExecutor() as threads:
        yield threads
