"""SQLAlchemy 2.0 and 2.1: ``sqlite+dqlite://``, ``dqlite://`` and ``dqlite+aio://``.

::

    engine = sqlalchemy.create_engine("sqlite+dqlite://h1:9001/app?host=h2:9001&host=h3:9001")
    engine = create_async_engine("sqlite+dqlite://h1:9001/app")

``sqlite+dqlite://`` is SQLite's dialect: its name, types, stored formats and defaults.
``dqlite://`` has a name of its own, enforces foreign keys, stores the UTC offset of times, and
declares Date, DateTime and Boolean columns as ``DATE_CHAR``, ``DATETIME_CHAR`` and ``BOOL``.

A transaction begins with the first write, as with ``sqlite3``. Reads before it are not part of it.
With ``isolation_level="SERIALIZABLE"`` they are. A session that reads a row in order to change it
can also lock first, with ``with_for_update()``, or use `run_transaction`, which retries the work
after a failover.
"""

from __future__ import annotations

from contextlib import suppress

from sqlalchemy.dialects.sqlite import Insert, insert

from dqlite.sqlalchemy._connection import async_driver_connection, driver_connection
from dqlite.sqlalchemy._url import register_node, url
from dqlite.sqlalchemy.aio import DqliteDialect_aio
from dqlite.sqlalchemy.base import DqliteDialect
from dqlite.sqlalchemy.compiler import DqliteCompiler
from dqlite.sqlalchemy.retry import run_async_transaction, run_transaction
from dqlite.sqlalchemy.sqlite import SQLiteDialect_dqlite

with suppress(ImportError):  # only where Alembic is installed
    from dqlite.sqlalchemy import _alembic as _alembic

dialect = DqliteDialect
dialect_aio = DqliteDialect_aio

__all__ = [
    "DqliteCompiler",
    "DqliteDialect",
    "DqliteDialect_aio",
    "Insert",
    "SQLiteDialect_dqlite",
    "async_driver_connection",
    "dialect",
    "dialect_aio",
    "driver_connection",
    "insert",
    "register_node",
    "run_async_transaction",
    "run_transaction",
    "url",
]
