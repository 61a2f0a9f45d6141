"""The synchronous dialect, at its path in sqlalchemy-dqlite."""

from __future__ import annotations

from dqlite.sqlalchemy import DqliteCompiler, DqliteDialect
from dqlite.sqlalchemy.base import (
    _SessionMode as DqliteSessionModeCharacteristic,  # pyright: ignore[reportPrivateUsage]
)

__all__ = ["DqliteCompiler", "DqliteDialect", "DqliteSessionModeCharacteristic"]
