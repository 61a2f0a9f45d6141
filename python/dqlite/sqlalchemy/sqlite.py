"""The dialect ``sqlite+dqlite://``: SQLite's own, on the drivers of this package."""

from __future__ import annotations

from typing import Any, ClassVar, Final

from sqlalchemy import exc, types
from sqlalchemy.dialects.sqlite import base as sqlite
from sqlalchemy.engine import URL

from dqlite._core.transaction_control import LEGACY_TRANSACTION_CONTROL
from dqlite.sqlalchemy.aio import AsyncioDriver
from dqlite.sqlalchemy.base import BaseDialect

__all__ = ["SQLiteDialect_dqlite", "SQLiteDialect_dqlite_aio"]

_STATEMENT_TIMEOUT: Final = 60.0
"""The seconds that a statement may take in addition to its wait for the write lock."""


class _NativeDate(sqlite.DATE):
    def bind_processor(self, dialect: Any) -> Any:
        return None if dialect.native_datetime else super().bind_processor(dialect)


class _NativeTimestamp(sqlite.DATETIME):
    def bind_processor(self, dialect: Any) -> Any:
        return None if dialect.native_datetime else super().bind_processor(dialect)


class SQLiteDialect_dqlite(BaseDialect):  # noqa: N801 - SQLAlchemy's naming scheme
    """The name, types, stored formats and transactions of ``sqlite://``."""

    driver = "dqlite"
    supports_statement_cache = True
    default_autocommit = LEGACY_TRANSACTION_CONTROL
    # With `native_datetime`, the driver formats these values as ``sqlite3`` does, but returns text.
    colspecs: ClassVar[Any] = {
        **BaseDialect.colspecs,
        types.Date: _NativeDate,
        types.TIMESTAMP: _NativeTimestamp,
    }

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> type[SQLiteDialect_dqlite]:
        """Return the dialect for ``create_async_engine``."""
        return SQLiteDialect_dqlite_aio

    def driver_options(self, given: dict[str, Any]) -> dict[str, Any]:
        """Give `timeout` the meaning that it has in SQLite."""
        options = dict(given)
        if options.pop("ddl_types", "native") != "native":
            text = "sqlite+dqlite:// declares the types of SQLite; ddl_types belongs to dqlite://"
            raise exc.ArgumentError(text)
        if isinstance(wait := options.pop("timeout", None), int | float):
            options.setdefault("busy_timeout", wait)
            options["default_timeout"] = wait + _STATEMENT_TIMEOUT
        elif "timeout" in given:
            text = f"timeout is the wait for the write lock and must be in seconds, got {wait!r}"
            raise exc.ArgumentError(text)
        return options

    def get_isolation_level_values(self, dbapi_connection: Any) -> Any:
        """Return the supported isolation levels, and the one that only SQLite has."""
        return ["READ UNCOMMITTED", *super().get_isolation_level_values(dbapi_connection)]


class SQLiteDialect_dqlite_aio(AsyncioDriver, SQLiteDialect_dqlite):  # noqa: N801 - as above
    """The same for asyncio."""

    supports_statement_cache = True
