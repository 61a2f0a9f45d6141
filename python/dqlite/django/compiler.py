# pyright: basic
"""SQL compilers that replace some of Django's expressions; see `expressions`."""

from __future__ import annotations

from typing import Any

from django.db.models.sql import compiler

from dqlite.django.expressions import compiled


class SQLCompiler(compiler.SQLCompiler):
    """Django's compiler, with plain SQL for functions that are Python code in SQLite."""

    def execute_sql(self, *args: Any, **kwargs: Any) -> Any:
        """Run the statement; select_for_update() takes the write lock first."""
        if self.query.select_for_update:
            self.connection.take_write_lock()
        return super().execute_sql(*args, **kwargs)

    def compile(self, node: Any) -> Any:
        """Return the SQL of an expression and its parameters."""
        expression = compiled(node, self, self.connection)
        return super().compile(node) if expression is None else expression


class SQLInsertCompiler(compiler.SQLInsertCompiler, SQLCompiler):
    """INSERT."""


class SQLDeleteCompiler(compiler.SQLDeleteCompiler, SQLCompiler):
    """DELETE."""


class SQLUpdateCompiler(compiler.SQLUpdateCompiler, SQLCompiler):
    """UPDATE."""


class SQLAggregateCompiler(compiler.SQLAggregateCompiler, SQLCompiler):
    """Aggregates over a subquery."""
