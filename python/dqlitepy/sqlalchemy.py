"""The names of dqlitepy's SQLAlchemy dialect, implemented by `dqlite.sqlalchemy`.

``dqlite:///app.db`` connects to the node registered as ``"default"``, and ``?node=name`` to another
one. Such an engine has the session mode ``auto``, so a session that only reads takes no lock.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from typing import Any

from sqlalchemy import Dialect, TypeDecorator
from sqlalchemy.dialects import sqlite

import dqlite
from dqlite.sqlalchemy import DqliteCompiler as DQLiteCompiler
from dqlite.sqlalchemy import DqliteDialect as DQLiteDialect
from dqlite.sqlalchemy._url import register_node_of_dqlitepy, registered_node
from dqlite.sqlalchemy.compiler import DqliteTypeCompiler as DQLiteTypeCompiler


class JSON(TypeDecorator[Any]):
    """SQLite's JSON type with the two methods that subclasses of dqlitepy's type override.

    These methods convert between a value and its JSON text, so no other conversion follows.
    """

    impl = sqlite.JSON
    cache_ok = True
    hashable = False
    NULL = sqlite.JSON.NULL

    def __init__(self, none_as_null: bool = True) -> None:
        """Store None as NULL, as dqlitepy does; without `none_as_null`, as JSON's ``null``."""
        super().__init__(none_as_null=none_as_null)
        self.none_as_null = none_as_null
        self.should_evaluate_none = not none_as_null

    def process_bind_param(self, value: Any, dialect: Dialect) -> Any:
        """Return the JSON text of a value."""
        serialize = self.impl_instance.bind_processor(dialect)
        return value if serialize is None else serialize(value)

    def process_result_value(self, value: Any, dialect: Dialect) -> Any:
        """Return the value of a JSON text."""
        deserialize = self.impl_instance.result_processor(dialect, None)
        return value if deserialize is None else deserialize(value)

    def bind_processor(self, dialect: Dialect) -> Callable[..., Any]:
        """Return `process_bind_param` alone."""
        return partial(self.process_bind_param, dialect=dialect)

    def result_processor(self, dialect: Dialect, coltype: Any) -> Callable[..., Any]:
        """Return `process_result_value` alone."""
        del coltype

        def process(value: Any) -> Any:
            # SQLite stores the text of a number as a number in a column of the type JSON.
            text = json.dumps(value) if isinstance(value, (int, float)) else value
            return self.process_result_value(text, dialect)

        return process

    def coerce_compared_value(self, op: Any, value: Any) -> Any:
        """Return the type of a value that is compared with a column, as SQLite's type does."""
        coerced = self.impl_instance.coerce_compared_value(op, value)
        return self if coerced is self.impl_instance else coerced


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
