# pyright: basic
"""Moves the tests of a project with ``data_dir`` to a temporary node."""

from __future__ import annotations

import atexit
import os
import shutil
import tempfile
from typing import Any, Final

from dqlite.django._settings import options_in
from dqlite.node import Node
from dqlite.testing import free_addresses

_OF_THE_CLUSTER: Final = ("data_dir", "node", "secret", "secret_file", "tls")

_nodes: Final[dict[tuple[str, ...], Node]] = {}
"""By their extensions, which are the only options of a node that a test can notice."""


def move_to_test_node(settings: dict[str, Any], alias: str) -> None:
    """Change the settings of an alias. Django passes them on to parallel workers."""
    options = options_in(settings, alias)
    extensions = tuple(map(os.fspath, options.get("node", {}).get("extensions", ())))
    if extensions not in _nodes:
        _nodes[extensions] = _start(extensions)

    _move(settings, alias, _host_of(_nodes[extensions]))


def follow_to_test_node(settings: dict[str, Any], alias: str, primary: dict[str, Any]) -> None:
    """Move a mirror to the node of its primary alias, if that alias has moved."""
    if any(primary["HOST"] == _host_of(node) for node in _nodes.values()):
        _move(settings, alias, primary["HOST"])


def _move(settings: dict[str, Any], alias: str, host: list[Any]) -> None:
    options = options_in(settings, alias)
    kept = {name: options[name] for name in options if name not in _OF_THE_CLUSTER}
    settings.update(HOST=host, PORT="", OPTIONS=kept)


def _host_of(node: Node) -> list[Any]:
    return [node.socket_path, node.address]


def _start(extensions: tuple[str, ...]) -> Node:
    folder = tempfile.mkdtemp(prefix="dqlite-test-")
    node = Node(free_addresses(1)[0], folder, extensions=list(extensions))

    def remove(owner: int) -> None:
        if os.getpid() == owner:
            node.close()
            shutil.rmtree(folder, ignore_errors=True)

    atexit.register(remove, os.getpid())
    node.start()
    node.wait_ready()
    return node
