"""The names of the package sqlalchemy-dqlite, implemented by `dqlite.sqlalchemy`.

::

    from sqlalchemydqlite import insert

    statement = insert(users).values(name="ann").on_conflict_do_nothing()

This package and sqlalchemy-dqlite 0.8 store values in the same form, but read some of them
differently:

- An aware value in ``DateTime`` or ``TIMESTAMP`` without ``timezone=True``. There: returned in UTC,
  and naive. Here: returned aware, so comparing it with a naive value raises ``TypeError``.
- An aware value in ``Time`` without ``timezone=True``. There: returned naive. Here: returned aware.
- A naive value in ``Time(timezone=True)``. There: returned aware, in UTC. Here: returned naive.
- A date, a timestamp or a boolean from ``text()``. There: ``datetime`` and ``bool``. Here: ``str``
  and ``int``, unless ``text().columns()`` names the types.
- A ``str`` as the parameter of a ``DateTime``. There: stored. Here: ``StatementError``.
- Types in new tables. There: ``DATE``, ``DATETIME``, ``TIMESTAMP``, ``BOOLEAN``. Here:
  ``DATE_CHAR``, ``DATETIME_CHAR``, ``TIMESTAMP_CHAR``, ``BOOL``; ``ddl_types=native`` keeps the
  former.
- ``supports_native_boolean``. There: true, so a condition is ``WHERE active``. Here: false, as for
  SQLite, so it is ``WHERE active = 1``. A partial index serves only its own form; create it again.
- Defaults of ``timeout`` and ``max_total_rows``. There: 10 s, 10,000,000. Here: 60 s, no limit.
- ``max_continuation_frames``, ``close_timeout``, ``trust_server_heartbeat``, ``check_same_thread``.
  There: apply. Here: ignored.

In both packages, the default ``session_mode`` is ``immediate``, or that of ``DQLITE_SESSION_MODE``.

``max_total_rows`` and ``max_message_size`` are other names of ``max_rows`` and ``max_frame_bytes``.
The latter must be at least 4096.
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
