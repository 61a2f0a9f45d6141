"""SQL and DDL where dqlite differs from a local SQLite."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from sqlalchemy import exc, types
from sqlalchemy.dialects.sqlite import base as sqlite

from dqlite._frameworks.locking import Lock
from dqlite.sqlalchemy import _inserts, _locking, _private

__all__ = ["DqliteCompiler", "DqliteTypeCompiler"]


class DqliteCompiler(sqlite.SQLiteCompiler):
    """SQLite's compiler, with the regular expressions that are built into nodes."""

    locks: tuple[Lock, ...] = ()
    """What each FOR UPDATE asks for, in the order of their marks' numbers."""

    def for_update_clause(  # pyright: ignore[reportIncompatibleMethodOverride]
        self, select: Any, **kw: Any
    ) -> str:
        """Return a mark. The text is shared by connections of all levels; see `_locking`."""
        self.locks += (_locking.lock_of(self, select),)
        return _locking.mark(len(self.locks) - 1)

    def __str__(self) -> str:
        """Return the SQL without the marks of FOR UPDATE."""
        return _locking.without_marks(super().__str__(), self.locks)

    def _deliver_insertmanyvalues_batches(self, *args: Any, **kw: Any) -> Iterator[Any]:
        return _inserts.statements(self, _private.InsertOfRows(self, args, kw))

    def visit_regexp_match_op_binary(self, binary: Any, operator: Any, **kw: Any) -> str:
        """Return REGEXP, or a call of ``regexp_like`` if there are flags."""
        if binary.modifiers.get("flags"):
            return self._regexp_call("regexp_like", binary, kw)
        self._require_regexp()
        return f"{self.process(binary.left, **kw)} REGEXP {self.process(binary.right, **kw)}"

    def visit_not_regexp_match_op_binary(self, binary: Any, operator: Any, **kw: Any) -> str:
        """Return the negation of a match."""
        return f"(NOT {self.visit_regexp_match_op_binary(binary, operator, **kw)})"

    def visit_regexp_replace_op_binary(self, binary: Any, operator: Any, **kw: Any) -> str:
        """Return a call of ``regexp_replace``."""
        return self._regexp_call("regexp_replace", binary, kw)

    def _regexp_call(self, function: str, binary: Any, kw: dict[str, Any]) -> str:
        self._require_regexp()
        arguments = [self.process(binary.left, **kw), self.process(binary.right, **kw)]
        if flags := binary.modifiers.get("flags"):
            arguments.append(self.render_literal_value(flags, types.String()))
        return f"{function}({', '.join(arguments)})"

    def _require_regexp(self) -> None:
        if not getattr(self.dialect, "has_built_in_functions", True):
            text = "REGEXP is a user function in SQLite, and this server lacks it; upgrade it"
            raise exc.CompileError(text)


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
