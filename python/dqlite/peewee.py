# pyright: basic, reportMissingModuleSource=false, reportAttributeAccessIssue=false
"""A database class for peewee::

    db = DqliteDatabase("dqlite://h1:9001,h2:9001/app")

Importing this module also lets ``playhouse.db_url.connect`` accept such a URL with one address.
"""

from __future__ import annotations

from typing import Any

import peewee
from peewee import SqliteDatabase
from playhouse import db_url

from dqlite.dbapi import _standard

__all__ = ["DqliteDatabase"]

# The override of a renamed method would never be called, and peewee would open a file.
for _name in ("_connect", "_add_conn_hooks"):
    if not hasattr(SqliteDatabase, _name):
        _text = (
            f"dqlite needs SqliteDatabase.{_name}, which peewee {peewee.__version__} has changed "
            "or removed. Upgrade dqlite, or install a version of peewee that it supports"
        )
        raise ImportError(_text)


class DqliteDatabase(SqliteDatabase):
    """peewee's ``SqliteDatabase`` on a cluster.

    It takes a target in place of the path, and also the options of `dqlite.dbapi.connect`.
    ``atomic()`` takes the write lock at once, unless ``lock_type`` is given.
    """

    def __init__(self, database: Any, *args: Any, **options: Any) -> None:
        """Store the arguments; nothing is sent."""
        super().__init__(database, *args, **{"lock_type": "IMMEDIATE", **options})

    def _connect(self) -> Any:
        connection = _standard.connect(
            self.database, timeout=self._timeout, isolation_level=None, **self.connect_params
        )
        try:
            self._add_conn_hooks(connection)
        except BaseException:
            connection.close()
            raise
        return connection


def _register(scheme: str) -> None:
    def from_parts(database: str, host: str, port: int = 9001, **options: Any) -> DqliteDatabase:
        host = f"[{host}]" if ":" in host else host
        return DqliteDatabase(f"{scheme}://{host}:{port}/{database}", **options)

    db_url.register_database(from_parts, scheme)


_register("dqlite")
_register("dqlites")
