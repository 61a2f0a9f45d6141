"""A cluster remembers its archive, so a leader that does not write it is a problem."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack

import pytest

import dqlite

pytestmark = [pytest.mark.long, pytest.mark.cluster]


@pytest.fixture
def members(addresses):
    return addresses(3)


@pytest.fixture
def start(tmp_path, members):
    """Start the nodes with an archive for each, or restart them."""
    with ExitStack() as stack:

        def start(*archives):
            stack.close()
            nodes = []
            for address, name in zip(members, archives, strict=True):
                archive = None if name is None else tmp_path / name
                node = dqlite.Node(address, tmp_path / address, cluster=members, archive=archive)
                nodes.append(stack.enter_context(node))
            nodes[0].wait_ready(60, survives=1)
            return nodes

        yield start


def run(members, *words):
    command = [dqlite.node.EXECUTABLE, *words, ",".join(members)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def lead(node):
    with dqlite.Client(node) as client:
        client.transfer(node.id)


def test_leader_without_the_archive_is_a_problem_until_an_operator_forgets_it(
    start, members, tmp_path, until
):
    first, *_ = start("a", "a", "a")
    lead(first)
    until(lambda: first.status()["archive"]["recorded"])
    assert "the leader still writes" in run(members, "archive", "forget")

    _, second, _ = start(None, None, None)
    until(lambda: "lacks the option archive" in run(members, "cluster", "status"))
    assert "degraded" in run(members, "cluster", "status")

    assert "no longer expects" in run(members, "archive", "forget")
    until(lambda: "healthy" in run(members, "cluster", "status"))

    lead(second)
    until(lambda: set(second.status()["archive"]["given_up"]) == {"", str(tmp_path / "a")})


def test_archive_moves_only_when_all_members_name_the_new_one(start, members, tmp_path, until):
    first, second, _ = start("a", "b", "a")
    lead(first)
    until(lambda: first.status()["archive"]["recorded"] == str(tmp_path / "a"))

    lead(second)
    until(lambda: "and not the cluster's archive" in run(members, "cluster", "status"))
    first_record = second.status()["archive"]["given_up"]
    assert set(first_record) == {""}

    first, second, _ = start("c", "c", "c")
    lead(first)
    until(lambda: first.status()["archive"]["recorded"] == str(tmp_path / "c"))
    until(lambda: "healthy" in run(members, "cluster", "status"))

    lead(second)
    until(lambda: set(second.status()["archive"]["given_up"]) == {"", str(tmp_path / "a")})
    assert second.status()["archive"]["given_up"][""] == first_record[""]
