"""A copy of a cluster does not take the original's archive, and a real move does not lose it."""

from __future__ import annotations

import re
import shutil
import socket
import sqlite3
import subprocess
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

import dqlite
from dqlite._node.diagnostics import executable
from dqlite.testing import Cluster

pytestmark = pytest.mark.cluster


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(*arguments, status=0):
    done = subprocess.run(
        [executable(), *arguments], capture_output=True, text=True, check=False, timeout=50
    )
    assert status in {None, done.returncode}, done.stdout + done.stderr
    return done


def insert(node, value):
    with node.connect("app") as conn:
        conn.execute("CREATE TABLE IF NOT EXISTS t (v)")
        conn.execute("INSERT INTO t VALUES (?)", value)


def archived(place="archive"):
    if run("restore", place, "app", "-o", "out.db", "--force", status=None).returncode != 0:
        return None
    with closing(sqlite3.connect("out.db")) as file:
        return [row[0] for row in file.execute("SELECT v FROM t")]


@contextmanager
def archiver(node, place="archive"):
    command = [executable(), "archive", node.address, "-o", place]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert any("up to date" in line for line in process.stderr)
            yield
            process.terminate()
            assert process.wait() == 0
        finally:
            process.kill()


@pytest.fixture
def status(until):
    """Wait until the status of a node has these words, and return it."""

    def status(node, words):
        def found():
            text = run("cluster", "status", node.address, status=None).stdout
            return words in text and text

        return until(found)

    return status


def follow(advice, node):
    """Run the first command that a message names."""
    command = re.search(r"run `dqlite ([^`]+)`", advice)[1]
    run(*command.split(), node.address)


def copy_directory(source, name):
    shutil.copytree(source, name, ignore=shutil.ignore_patterns("*.sock", "tmp-*"))


@pytest.fixture
def original(addresses, until):
    """The address of a stopped node, which has the directory `data` and the archive `archive`."""
    (address,) = addresses(1)
    with dqlite.Node(address, "data", archive="archive") as node:
        insert(node, "real")
        until(lambda: archived() == ["real"])
    return address


@pytest.mark.parametrize("way", ["copied", "recovered", "readdressed", "recovered later"])
def test_copy_leaves_the_archive_to_its_stopped_original(original, addresses, status, until, way):
    (other,) = addresses(1)
    copy_directory("data", "copy")
    if way == "readdressed":
        run("recover", "copy", "--readdress", f"{original}={other}", "--apply")
    if way == "recovered later":
        with dqlite.Node(other, "copy"):
            pass
    if way.startswith("recovered"):
        run("recover", "copy", "--force", "--apply")

    with dqlite.Node(other, "copy", archive="archive") as copy:
        insert(copy, "test")
        assert "degraded" in status(copy, "dqlite archive claim")
        assert "archive claim" in run("archive", other, "-o", "archive", status=64).stderr
    assert archived() == ["real"]

    with dqlite.Node(original, "data", archive="archive") as node:
        insert(node, "later")
        until(lambda: archived() == ["real", "later"])


def test_original_takes_its_archive_back_from_a_copy_with_its_address(original, status, until):
    copy_directory("data", "copy")
    with dqlite.Node(original, "copy", archive="archive") as copy:
        insert(copy, "test")
        until(lambda: archived() == ["real", "test"])

    with dqlite.Node(original, "data", archive="archive") as node:
        insert(node, "later")
        advice = status(node, "does not continue the archive")
        assert "no new address to confirm" in run("archive", "claim", original, status=1).stderr

    run(*re.search(r"run `dqlite ([^`]+)`", advice)[1].replace("DIR", "data").split())
    with dqlite.Node(original, "data", archive="archive") as node:
        status(node, "healthy")
        assert archived() == ["real", "later"]


@pytest.mark.parametrize("is_restored", [False, True])
def test_new_cluster_with_the_same_settings_is_refused(original, status, is_restored):
    if is_restored:
        run("restore", "archive", "--all", "--into", "new", "--address", original)
    with dqlite.Node(original, "new", archive="archive") as node:
        insert(node, "test")
        status(node, "choose another place")
    assert archived() == ["real"]


def test_moved_node_continues_its_archive_after_the_advised_command(
    original, addresses, status, until
):
    (other,) = addresses(1)
    with dqlite.Node(other, "data", archive="archive") as node:
        insert(node, "moved")
        follow(status(node, "has got a new address"), node)
        status(node, "healthy")
        assert archived() == ["real", "moved"]

    with dqlite.Node(other, "data", archive="archive") as node:
        insert(node, "restarted")
        until(lambda: archived() == ["real", "moved", "restarted"])


def test_moved_node_needs_no_command_for_an_archive_of_its_own(original, addresses, status, until):
    (other,) = addresses(1)
    for values in ["real", 1], ["real", 1, 2]:
        with dqlite.Node(other, "data", archive="own") as node:
            insert(node, values[-1])
            until(lambda values=values: archived("own") == values)
            status(node, "healthy")


def test_recovery_at_the_same_address_needs_no_command(original, until):
    run("recover", "data", "--force", "--apply")
    with dqlite.Node(original, "data", archive="archive") as node:
        insert(node, "recovered")
        until(lambda: archived() == ["real", "recovered"])


@pytest.mark.parametrize("remedy", ["claim", "forget", "own archive"])
def test_moved_node_misses_its_separate_archiver(addresses, status, remedy):
    address, other = addresses(2)
    with dqlite.Node(address, "data") as node:
        insert(node, "real")
        with archiver(node):
            pass

    with dqlite.Node(other, "data") as node:
        insert(node, "moved")
        advice = status(node, "has not been archived since it got a new address")
        if remedy == "claim":
            follow(advice, node)
            with archiver(node):
                assert archived() == ["real", "moved"]
        elif remedy == "forget":
            run("archive", "forget", other)
            run("archive", other, "-o", "archive", status=64)
        else:
            with archiver(node, "own"):
                status(node, "healthy")
        status(node, "healthy")


def test_moved_node_without_an_archive_is_healthy(addresses, status):
    for address in addresses(2):
        with dqlite.Node(address, "data") as node:
            insert(node, 1)
            status(node, "healthy")


@pytest.mark.parametrize("is_resumed", [False, True])
def test_moved_node_misses_no_archive_that_it_has_forgotten(
    original, addresses, status, is_resumed
):
    with dqlite.Node(original, "data") as node:
        insert(node, "unarchived")
        run("archive", "forget", original)
        if is_resumed:
            with archiver(node):
                pass

    with dqlite.Node(*addresses(1), "data") as node:
        insert(node, "moved")
        status(node, "has not been archived since" if is_resumed else "healthy")


def test_cluster_without_a_database_is_healthy_only_with_a_written_archive(addresses, status):
    (address,) = addresses(1)
    Path("mount").touch()
    with dqlite.Node(address, "data", archive="mount/archive") as node:
        node.wait_ready()
        run("cluster", "status", address, status=1)
        status(node, "has a failing archive")

        Path("mount").unlink()
        status(node, "healthy")
        assert list(Path("mount/archive/recent").iterdir())


def test_leader_is_not_healthy_while_its_first_upload_hangs(addresses, monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "key")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        place = f"s3://bucket/app?endpoint=http://127.0.0.1:{silent.getsockname()[1]}"
        with dqlite.Node(addresses(1)[0], "data", archive=place) as node:
            node.wait_ready()
            assert "archive" in run("cluster", "status", node.address, status=1).stdout


@pytest.mark.long
def test_new_leader_that_cannot_write_the_archive_is_not_healthy(tmp_path, status):
    with Cluster(tmp_path / "cluster", archive="mount/archive") as cluster:
        status(cluster.wait_for_leader(), "healthy")
        Path("mount").rename("unmounted")
        Path("mount").touch()
        cluster.flip_leader()
        leader = cluster.wait_for_leader()
        assert "archive" in run("cluster", "status", leader.address, status=1).stdout
