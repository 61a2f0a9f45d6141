"""The image, and a network without a way out. `make test-containers` runs these tests."""

from __future__ import annotations

import os
import socket
import sys
import threading
from pathlib import Path

import pytest
from names import Names
from runtime import GATEWAY, Image, run
from stateful_set import SEARCH

from dqlite._node.diagnostics import executable

BUILD_IMAGE = Path(__file__).parents[2] / "tools/build-image"


@pytest.fixture(scope="session", autouse=True)
def network(tmp_path_factory):
    is_alone = os.getpid() == 1 and [name for _, name in socket.if_nameindex()] == ["lo"]
    assert is_alone, "these tests change the network and mounts: use `make test-containers`"
    Path("/run/netns").mkdir(exist_ok=True)
    run("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", "bridge0", "up", "address", "02:00:00:00:00:01", "type", "bridge")
    run("ip", "address", "add", f"{GATEWAY}/16", "dev", "bridge0")
    resolver = tmp_path_factory.mktemp("etc") / "resolv.conf"
    resolver.write_text(f"nameserver {GATEWAY}\nsearch {SEARCH}\noptions ndots:5\n")
    run("mount", "--bind", resolver, "/etc/resolv.conf")


@pytest.fixture
def names():
    with Names() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="session")
def build_image(tmp_path_factory):
    """Returns the path of a new archive each time, from a new copy of the executable."""

    def build():
        folder = tmp_path_factory.mktemp("archive")
        run("strip", "-o", folder / "dqlite", executable())
        run(sys.executable, BUILD_IMAGE, folder / "dqlite", folder / "image.tar")
        return folder / "image.tar"

    return build


@pytest.fixture(scope="session")
def archive(build_image):
    return build_image()


@pytest.fixture(scope="session")
def image(archive, tmp_path_factory):
    return Image(archive, tmp_path_factory.mktemp("root"))
