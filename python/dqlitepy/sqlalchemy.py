"""The names of dqlitepy's SQLAlchemy dialect, implemented by `dqlite.sqlalchemy`.

``dqlite:///app.db`` connects to the node registered as ``"default"``, and ``?node=name`` to another
one. Such an engine has the session mode ``auto``, so a session that only reads takes no lock.
"""

from __future__ import annotations

from sqlalchemy.dialects.sqlite import JSON

import dqlite
from dqlite.sqlalchemy import DqliteCompiler as DQLiteCompiler
from dqlite.sqlalchemy import DqliteDialect as DQLiteDialect
from dqlite.sqlalchemy._url import register_node_of_dqlitepy, registered_node
from dqlite.sqlalchemy.compiler import DqliteTypeCompiler as DQLiteTypeCompiler

JSONB = JSON


def register_dqlite_node(node: dqlite.Node, name: str = "default") -> None:
    """Make URLs without a host connect to the cluster of this node."""
    register_node_of_dqlitepy(node, name)


def get_registered_node(name: str = "default") -> dqlite.Node:
    """Return the node registered under a name; ValueError if there is none."""
    node = registered_node(name)
    if not isinstance(node, dqlite.Node):
        text = f"no node was registered as {name!r}"
        raise ValueError(text)  # noqa: TRY004 - the exception of dqlitepy
    return node


__all__ = [
    "JSON",
    "JSONB",
    "DQLiteCompiler",
    "DQLiteDialect",
    "DQLiteTypeCompiler",
    "get_registered_node",
    "register_dqlite_node",
]
