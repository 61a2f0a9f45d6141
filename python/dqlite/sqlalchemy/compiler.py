"""SQL and DDL where dqlite differs from a local SQLite."""

from __future__ import annotations

from typing import Any, Literal, NoReturn

from sqlalchemy import exc
from sqlalchemy.dialects.sqlite import base as sqlite


class DqliteCompiler(sqlite.SQLiteCompiler):
    """SQLite's compiler, without the functions that need Python code in the database."""

    is_for_update = False

    def for_update_clause(self, select: Any, **kw: Any) -> Literal[""]:
        """Note that the statement needs the write lock; SQLite has no FOR UPDATE."""
        self.is_for_update = True
        return ""

    def visit_regexp_match_op_binary(self, binary: Any, operator: Any, **kw: Any) -> NoReturn:
        """Raise CompileError for REGEXP."""
        _no_regexp("regexp_match")

    def visit_not_regexp_match_op_binary(self, binary: Any, operator: Any, **kw: Any) -> NoReturn:
        """Raise CompileError for NOT REGEXP."""
        _no_regexp("regexp_match")

    def visit_regexp_replace_op_binary(self, binary: Any, operator: Any, **kw: Any) -> NoReturn:
        """Raise CompileError for REGEXP_REPLACE."""
        _no_regexp("regexp_replace")


class DqliteTypeCompiler(sqlite.SQLiteTypeCompiler):
    """SQLite's column types, with names that are safe on every server.

    The engine converts values of columns declared BOOLEAN, DATE, DATETIME or TIMESTAMP. Released
    engines return wrong values for NULL in them, and an upstream node can crash on a value of
    another type.
    """

    def visit_BOOLEAN(self, type_: Any, **kw: Any) -> str:  # noqa: N802 - SQLAlchemy's name
        """Declare ``BOOL``."""
        return "BOOL" if self._safe() else super().visit_BOOLEAN(type_, **kw)

    def visit_DATE(self, type_: Any, **kw: Any) -> str:  # noqa: N802 - SQLAlchemy's name
        """Declare ``DATE_CHAR``."""
        return "DATE_CHAR" if self._safe() else super().visit_DATE(type_, **kw)

    def visit_DATETIME(self, type_: Any, **kw: Any) -> str:  # noqa: N802 - SQLAlchemy's name
        """Declare ``DATETIME_CHAR``."""
        return "DATETIME_CHAR" if self._safe() else super().visit_DATETIME(type_, **kw)

    def visit_TIMESTAMP(self, type_: Any, **kw: Any) -> str:  # noqa: N802 - SQLAlchemy's name
        """Declare ``TIMESTAMP_CHAR``."""
        return "TIMESTAMP_CHAR" if self._safe() else super().visit_TIMESTAMP(type_, **kw)

    def _safe(self) -> bool:
        return getattr(self.dialect, "ddl_types", "safe") == "safe"


def _no_regexp(name: str) -> NoReturn:
    text = f"{name}: REGEXP is a user function in SQLite, which dqlite cannot run"
    raise exc.CompileError(text)
