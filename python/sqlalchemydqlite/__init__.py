"""The names of the package sqlalchemy-dqlite, implemented by `dqlite.sqlalchemy`.

::

    from sqlalchemydqlite import insert

    statement = insert(users).values(name="ann").on_conflict_do_nothing()
"""

from __future__ import annotations

from typing import Final

from sqlalchemy.dialects.sqlite import (
    BLOB,
    BOOLEAN,
    CHAR,
    DATE,
    DATETIME,
    DECIMAL,
    FLOAT,
    INTEGER,
    JSON,
    NUMERIC,
    REAL,
    SMALLINT,
    TEXT,
    TIME,
    TIMESTAMP,
    VARCHAR,
)

from dqlite import __version__ as _version
from dqlite.sqlalchemy import (
    DqliteCompiler,
    DqliteDialect,
    DqliteDialect_aio,
    Insert,
    dialect,
    dialect_aio,
    insert,
)
from sqlalchemydqlite import aio as aio
from sqlalchemydqlite import base as base

__version__: Final = f"0.8.0+dqlite.{_version}"

__all__ = [
    "BLOB",
    "BOOLEAN",
    "CHAR",
    "DATE",
    "DATETIME",
    "DECIMAL",
    "FLOAT",
    "INTEGER",
    "JSON",
    "NUMERIC",
    "REAL",
    "SMALLINT",
    "TEXT",
    "TIME",
    "TIMESTAMP",
    "VARCHAR",
    "DqliteCompiler",
    "DqliteDialect",
    "DqliteDialect_aio",
    "Insert",
    "__version__",
    "dialect",
    "dialect_aio",
    "insert",
]
