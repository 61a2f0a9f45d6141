# pyright: basic, reportMissingImports=false
"""An engine for Tortoise ORM. Importing this module lets Tortoise accept URLs of clusters::

    await Tortoise.init(db_url="dqlite://h1:9001,h2:9001/app", modules={"models": ["app.models"]})

As with ``sqlite://``, the parameters of the URL are PRAGMAs.
"""

from __future__ import annotations

import sqlite3
from functools import partial
from typing import Any

import aiosqlite
import tortoise
from tortoise.backends.base.config_generator import DB_LOOKUP
from tortoise.backends.sqlite.client import SqliteClient, SqliteClientWithRegexpSupport

from dqlite import exceptions
from dqlite.dbapi import _standard

__all__ = ["DqliteClient", "get_client_class"]

_ROWS_PER_FETCH = 64


class DqliteClient(SqliteClient):
    """Tortoise's SQLite client on a cluster."""

    def __init__(self, target: str, scheme: str = "dqlite", **pragmas: Any) -> None:
        """Store the arguments; `target` has the addresses and the database, without the scheme."""
        super().__init__(f"{scheme}://{target}", **pragmas)

        # An assignment to a renamed attribute would succeed, and Tortoise would not see it.
        for name in ("_connection", "_post_connect"):
            if not hasattr(self, name):
                text = (
                    f"dqlite needs SqliteClient.{name}, which Tortoise {tortoise.__version__} has "
                    "changed or removed. Upgrade dqlite, or install a version of Tortoise that it "
                    "supports"
                )
                raise exceptions.NotSupportedError(text)

    async def create_connection(self, with_db: bool) -> None:  # noqa: ARG002 - Tortoise's signature
        """Find the leader and open the database."""
        if self._connection:
            return
        connect: Any = partial(_standard.connect, self.filename, isolation_level=None)
        self._connection = await aiosqlite.Connection(connect, _ROWS_PER_FETCH)
        self._connection.row_factory = sqlite3.Row
        for name, value in self.pragmas.items():
            await self._connection.execute_fetchall(f"PRAGMA {name} = {value}")
        await self._post_connect()

    async def db_delete(self) -> None:
        """Raise NotSupportedError: there is no file to remove."""
        text = f"Tortoise cannot drop {self.filename}; use the command `dqlite` for that"
        raise exceptions.NotSupportedError(text)


class _ClientWithRegexp(SqliteClientWithRegexpSupport, DqliteClient):
    """Adds Tortoise's own functions for regular expressions."""


def get_client_class(db_info: dict[str, Any]) -> type[DqliteClient]:
    """Return the client for the settings of a connection. Tortoise calls this."""
    has_regexp = db_info.get("credentials", {}).get("install_regexp_functions")
    return _ClientWithRegexp if has_regexp else DqliteClient


for _scheme in ("dqlite", "dqlites"):
    DB_LOOKUP[_scheme] = {
        **DB_LOOKUP["sqlite"],
        "engine": __name__,
        "vmap": {"path": "target"},
        "defaults": {"scheme": _scheme},
    }
