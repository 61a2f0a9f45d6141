# pyright: basic
"""SQL compilers that replace some of Django's expressions; see `_sql.expressions`."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from django.db import OperationalError
from django.db.models.expressions import CombinedExpression, RawSQL
from django.db.models.sql import compiler

from dqlite._frameworks.locking import Lock
from dqlite.django._sql import arithmetic, date_functions, decimals, letter_case, locking, numeric
from dqlite.django._sql.expressions import REPLACEABLE, compiled

__all__ = [
    "SQLAggregateCompiler",
    "SQLCompiler",
    "SQLDeleteCompiler",
    "SQLInsertCompiler",
    "SQLUpdateCompiler",
]

_LACKING: Final = re.compile(
    r"(no such|unknown) function: (django_\w+|[lr]pad|repeat|reverse|bitxor|bit_(and|or|xor))\b"
    r"|no such time zone",
    re.IGNORECASE,
)
"""The errors of a node that needs plain SQL in place of a built-in function."""

_OURS: Final = (*REPLACEABLE, CombinedExpression, *letter_case.LOOKUPS)
"""All other expressions keep Django's SQL."""


class SQLCompiler(compiler.SQLCompiler):
    """Django's compiler, with plain SQL for functions that are Python code in SQLite."""

    _lock: Lock | None = None
    """The rows that the query locks, at READ COMMITTED."""

    def execute_sql(self, *args: Any, **kwargs: Any) -> Any:
        """Run the statement. Without row locks, select_for_update() takes the write lock first."""
        if self._lacks_mark_of_lock():
            self.connection.take_write_lock()
        return self._run(partial(super().execute_sql, *args, **kwargs))

    def as_sql(self, *args: Any, **kwargs: Any) -> Any:
        """Return the SQL and its parameters, with the calls or the mark of a lock."""
        self._lock = None
        sql, params = super().as_sql(*args, **kwargs)

        if self._lock is not None:
            sql = locking.with_lock(sql, self._lock)
        elif self.query.subquery and self._lacks_mark_of_lock():
            sql = f"{sql} {self.connection.ops.for_update_sql()}"
        return sql, params

    def get_from_clause(self) -> Any:
        """Return the tables of the query. Afterwards, Django forgets the joins of its ordering."""
        clause = super().get_from_clause()
        if self.query.select_for_update and self.connection.features.has_select_for_update:
            self._lock = locking.lock_of(self)
        return clause

    def compile(self, node: Any) -> Any:
        """Return the SQL of an expression and its parameters."""
        if not isinstance(node, _OURS):
            return super().compile(node)

        connection = self.connection
        if isinstance(node, date_functions.EXPRESSIONS):
            # SQL that is only printed may become a view, so it is treated like that of a schema.
            is_run = connection.is_for_compiler
            is_free = is_run and not connection.indexes.may_contain(node, connection)
            with connection.ops.using_date_functions(is_free=is_free):
                return super().compile(node)

        if isinstance(node, letter_case.LOOKUPS):
            expression = letter_case.compiled(node, self, connection)
        elif isinstance(node, CombinedExpression):
            expression = arithmetic.compiled(node, self, connection)
        else:
            expression = compiled(node, self, connection)
            expression = expression or arithmetic.compiled(node, self, connection)
        return super().compile(node) if expression is None else expression

    def _run(self, execute: Callable[[], Any]) -> Any:
        """Compile and run a statement; again in plain SQL if the node lacks a built-in function.

        After a failover, the leader may be an older or upstream node. The failed statement has
        changed nothing.
        """
        features = self.connection.features
        try:
            return self._run_once(execute)
        except OperationalError as error:
            lacks_fold = letter_case.lacks_fold(error)
            lacks_other = _LACKING.search(str(error)) and features.prefers_built_in_functions
            if not (lacks_fold or lacks_other):
                raise

        # The next statement tries the function again, because its node may be upgraded by then.
        if lacks_fold:
            return letter_case.without_fold(partial(self._run, execute))
        features.prefers_built_in_functions = False
        return self._run(execute)

    def _run_once(self, execute: Callable[[], Any]) -> Any:
        """Run a statement on a cursor that converts nothing, unless it has raw columns."""
        query, connection = self.query, self.connection
        has_raw_columns = query.extra or RawSQL in map(type, query.annotations.values())

        # An update of several tables runs a query while it is compiled.
        before, connection.is_for_compiler = connection.is_for_compiler, not has_raw_columns
        try:
            return execute()
        finally:
            connection.is_for_compiler = before

    def _lacks_mark_of_lock(self) -> bool:
        """Return whether Django ignores the query's lock. At READ COMMITTED, it adds the mark."""
        return self.query.select_for_update and not self.connection.features.has_select_for_update


class SQLInsertCompiler(compiler.SQLInsertCompiler, SQLCompiler):
    """INSERT."""

    def execute_sql(self, *args: Any, **kwargs: Any) -> Any:
        """Run the statement."""
        return self._run(partial(super().execute_sql, *args, **kwargs))

    def assemble_as_sql(self, fields: Any, value_rows: Any) -> Any:
        """Return the placeholders and parameters of the rows, with rounded decimals."""
        all_places = enumerate(numeric.places_of(field, self.connection) for field in fields)
        columns = [(column, places) for column, places in all_places if places is not None]

        if columns:
            value_rows = [list(row) for row in value_rows]
        for column, places in columns:
            for row in value_rows:
                row[column] = decimals.rounded(row[column], places)
        return super().assemble_as_sql(fields, value_rows)


class SQLDeleteCompiler(compiler.SQLDeleteCompiler, SQLCompiler):
    """DELETE."""


class SQLUpdateCompiler(compiler.SQLUpdateCompiler, SQLCompiler):
    """UPDATE."""

    def as_sql(self) -> Any:
        """Return the SQL and its parameters, with rounded decimals."""
        query: Any = self.query
        values = query.values

        query.values = [
            (decimals.rounding(field, self.connection), model, decimals.whole(field, value))
            for field, model, value in values
        ]
        try:
            return super().as_sql()
        finally:
            query.values = values

    def execute_returning_sql(self, *args: Any, **kwargs: Any) -> Any:
        """Run the statement of ``save()``, since Django 6."""
        base: Any = super()
        return self._run(partial(base.execute_returning_sql, *args, **kwargs))


class SQLAggregateCompiler(compiler.SQLAggregateCompiler, SQLCompiler):
    """Aggregates over a subquery."""
