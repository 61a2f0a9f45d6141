"""The dialect for asyncio, at its path in sqlalchemy-dqlite."""

from __future__ import annotations

from dqlite.sqlalchemy.aio import AdaptedConnection as AsyncAdaptedConnection
from dqlite.sqlalchemy.aio import AdaptedCursor as AsyncAdaptedCursor
from dqlite.sqlalchemy.aio import DqliteDialect_aio

__all__ = ["AsyncAdaptedConnection", "AsyncAdaptedCursor", "DqliteDialect_aio"]
