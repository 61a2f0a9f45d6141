"""Further statements in the documents of the drop-in packages."""

from __future__ import annotations

from importlib import metadata

import pytest

import dqlitepy
from dqlitepy import Client, Node

pytestmark = pytest.mark.cluster


def test_generated_ids_are_unique_and_stable(addresses, tmp_path, until) -> None:
    """The engine accepts two ids for the first node of a cluster."""
    three = addresses(3)
    nodes = [Node(address, tmp_path / str(i), cluster=three) for i, address in enumerate(three)]
    try:
        for node in nodes:
            node.start()
        with Client(three) as client:
            until(lambda: len(client.cluster()) == 3)
        ids = [node.id for node in nodes]
        assert len(set(ids)) == 3
        assert ids[0] in {1, 0x2DC171858C3155BE}
        assert all(0 < generated < 2**64 for generated in ids)
        nodes[2].stop()
        nodes[2].start()
        assert nodes[2].id == ids[2]
        assert Node(three[1], tmp_path / "1").id == ids[1]
    finally:
        for node in nodes:
            node.close()


def test_explicit_ids_are_used(addresses, tmp_path) -> None:
    one, two = addresses(2)
    with (
        Node(one, tmp_path / "1", node_id=1),
        Node(two, tmp_path / "2", node_id=2),
        Client([one]) as client,
    ):
        client.add(2, two)
        lines = [f"Node {node.id}: {node.address} - {node.role_name}" for node in client.cluster()]
    assert lines == [f"Node 1: {one} - Voter", f"Node 2: {two} - Voter"]


@pytest.mark.long
def test_client_reports_stopped_cluster(addresses, tmp_path) -> None:
    """Each call raises the documented exception, and `close` succeeds."""
    with Node(addresses(1)[0], tmp_path / "n") as node:
        client = Client([node.address])
    for call in (client.cluster, lambda: client.remove(7)):
        with pytest.raises(dqlitepy.ClientError) as caught:
            call()
        assert isinstance(caught.value, dqlitepy.NoLeaderError)
    client.close()
    client.close()


def test_package_supports_python_3_10() -> None:
    """dqlite-client itself needs Python 3.13."""
    about = metadata.metadata("dqlite")
    assert about["Requires-Python"] == ">=3.10"
    assert "MIT" in (about["License-Expression"] or about["License"])


def test_connections_use_separate_databases(node) -> None:
    """`exec` uses the database that was opened last; `connect` has an argument for it."""
    node.open_db("one.db")
    node.open_db("two.db")
    node.exec("CREATE TABLE t (a)")
    with node.connect("one.db") as other:
        assert other.fetchval("SELECT count(*) FROM sqlite_master") == 0
    with node.connect("two.db") as same:
        assert same.fetchval("SELECT count(*) FROM sqlite_master") == 1
