"""The options for orchestrators. tests/containers rehearses them with the Kubernetes manifest."""

from __future__ import annotations

import pytest

import dqlite

pytestmark = pytest.mark.cluster


def members(address):
    with dqlite.Client([address]) as client:
        return {member.address: member.id for member in client.cluster()}


def test_unlisted_node_is_a_member_while_it_runs(tmp_path, addresses):
    first, second = addresses(2)
    ids = set()
    with dqlite.Node(first, tmp_path / "first"):
        for _ in range(2):
            options = {"cluster": [first], "elastic": True, "stop_timeout": 120}
            with dqlite.Node(second, tmp_path / "second", **options) as node:
                node.wait_ready(60)
                ids.add(members(first)[second])
            assert list(members(first)) == [first]
    assert len(ids) == 2


def test_first_node_joins_the_cluster_behind_the_discovery_address(tmp_path, addresses):
    running, *listed = addresses(3)
    options = {"cluster": listed, "discovery_address": running}
    with (
        dqlite.Node(running, tmp_path / "running") as node,
        dqlite.Node(listed[1], tmp_path / "second", **options, ready_grace=0),
        dqlite.Node(listed[0], tmp_path / "first", **options),
    ):
        node.wait_ready(60, survives=1)
        assert set(members(running)) == {running, *listed}


@pytest.mark.parametrize("option", [{"elastic": True}, {"discovery_address": "all:9001"}])
def test_options_need_other_nodes(tmp_path, option):
    with pytest.raises(dqlite.Error, match="needs the addresses of other nodes in cluster"):
        dqlite.Node("127.0.0.1:9001", tmp_path, **option)
