"""Default reads on a leader that runs, although its port refuses connections."""

from __future__ import annotations

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import dqlite
from dqlite.testing import Cluster, free_addresses

LATENCY_MS = 150


def endpoint(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)


class PortForwarder:
    """Forwards the connections to a node, as the runtime of a container does."""

    def __init__(self, address: str, target: str) -> None:
        self._listener = socket.create_server(endpoint(address))
        self._sockets: list[socket.socket] = []
        self._threads = ThreadPoolExecutor(256)
        self._accepting = self._threads.submit(self._accept, target)

    def close(self) -> None:
        """Refuse new connections, and end the others."""
        with suppress(OSError), self._listener:
            self._listener.shutdown(socket.SHUT_RDWR)
        self._accepting.exception(30)
        for connection in self._sockets:
            with suppress(OSError), connection:
                connection.shutdown(socket.SHUT_RDWR)
        self._threads.shutdown()

    def _accept(self, target: str) -> None:
        while True:
            client, _ = self._listener.accept()
            try:
                node = socket.create_connection(endpoint(target))
            except ConnectionRefusedError:
                client.close()
                continue
            self._sockets += client, node
            self._threads.submit(self._copy, client, node)
            self._threads.submit(self._copy, node, client)

    @staticmethod
    def _copy(source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
        sink.shutdown(socket.SHUT_RDWR)


def test_leader_behind_a_closed_port_gives_no_stale_answer(tmp_path):
    cluster = Cluster(tmp_path, network_latency_ms=LATENCY_MS)
    address, *others = cluster.addresses
    (hidden,) = free_addresses(1)
    old = cluster.nodes[0] = dqlite.Node(
        address,
        tmp_path / "forwarded",
        cluster=cluster.addresses,
        bind_address=hidden,
        network_latency_ms=LATENCY_MS,
    )
    with closing(PortForwarder(address, hidden)) as forwarder, cluster, old.connect("app") as near:
        for node in cluster.nodes:
            node.wait_ready(30, survives=1)
        near.execute("create table t as select 'old' as value")
        assert cluster.leader() is old
        # The pause keeps the leader's heartbeats from ending the election.
        cluster.pause(old)
        forwarder.close()
        with dqlite.connect(others, database="app", connect_timeout=30) as far:
            far.execute("update t set value = 'new'")
        cluster.resume(old)
        try:
            value = near.fetchval("select value from t", timeout=0.5)
        except dqlite.OperationalError:
            value = "refused"
        assert value in {"new", "refused"}
