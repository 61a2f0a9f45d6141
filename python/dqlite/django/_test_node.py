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

    node = _nodes[extensions]
    kept = {name: options[name] for name in options if name not in _OF_THE_CLUSTER}
    settings.update(HOST=[node.socket_path, node.address], PORT="", OPTIONS=kept)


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
