# pyright: basic
"""SQL operations. Django's SQLite backend calls Python functions for many of them."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager
from typing import Any, Final, TypeAlias

from django.conf import settings
from django.db import DatabaseError, OperationalError
from django.db.backends.sqlite3 import operations as sqlite
from django.db.models.expressions import Col

from dqlite.django._sql import arithmetic, locking, temporal, time_zones
from dqlite.django._sql.expressions import Compiled, named

__all__ = ["DatabaseOperations"]

_Form: TypeAlias = Callable[[str, str], str]
"""Makes plain SQL from the name of a part or period, and from an argument."""

_BUILT_IN: Final[dict[_Form, str]] = {
    temporal.extract: "django_datetime_extract",
    temporal.truncate: "django_datetime_trunc",
    temporal.truncate_date: "django_date_trunc",
    temporal.truncate_time: "django_time_trunc",
}
"""The node's function that converts to a time zone, and then does the same."""

_ARGUMENTS: Final = ("\0a", "\0b")
"""Stand for arguments in an expression. SQL cannot contain NUL."""
_VALUE: Final = _ARGUMENTS[0]


class DatabaseOperations(sqlite.DatabaseOperations):
    """SQLite's operations, in plain SQL; a built-in function is preferred to a subquery."""

    compiler_module = "dqlite.django.compiler"
    _is_free_of_schema = False
    """Whether the date that is being compiled can have other SQL than it would in a schema."""

    @contextmanager
    def using_date_functions(self, *, is_free: bool) -> Generator[None]:
        """Return the block in which a date is compiled; see `_sql.date_functions`."""
        outer, self._is_free_of_schema = self._is_free_of_schema, is_free
        try:
            yield
        finally:
            self._is_free_of_schema = outer

    def for_update_sql(
        self, nowait: bool = False, skip_locked: bool = False, of: Any = (), no_key: bool = False
    ) -> str:
        """Return a mark, because SQLite has no such clause."""
        return locking.mark(no_key=bool(no_key), nowait=bool(nowait), skip_locked=bool(skip_locked))

    def date_extract_sql(self, lookup_type: str, sql: str, params: Any) -> Any:
        """Return a part of a date."""
        return self._part("django_date_extract", lookup_type, (sql, params))

    def date_trunc_sql(
        self, lookup_type: str, sql: str, params: Any, tzname: str | None = None
    ) -> Any:
        """Return the first day of a period."""
        return self._local_part(temporal.truncate_date, lookup_type, (sql, params), tzname)

    def time_trunc_sql(
        self, lookup_type: str, sql: str, params: Any, tzname: str | None = None
    ) -> Any:
        """Return the beginning of an hour, minute or second."""
        return self._local_part(temporal.truncate_time, lookup_type, (sql, params), tzname)

    def datetime_cast_date_sql(self, sql: str, params: Any, tzname: str | None) -> Any:
        """Return the date."""
        if zones := self._zones_for_node(tzname):
            return f"django_datetime_cast_date({sql}, {zones})", params

        plain = f"date({self._local(_VALUE, tzname)})"
        call = f"django_datetime_cast_date({_VALUE}, NULL, NULL)"
        return _filled(self._faster(call, plain, tzname), (sql, params))

    def datetime_cast_time_sql(self, sql: str, params: Any, tzname: str | None) -> Any:
        """Return the time of day with its fraction."""
        if zones := self._zones_for_node(tzname):
            return f"django_datetime_cast_time({sql}, {zones})", params

        plain = temporal.local_time(self._local(_VALUE, tzname), _VALUE)
        call = f"django_datetime_cast_time({_VALUE}, NULL, NULL)"
        return _filled(self._faster(call, plain, tzname), (sql, params))

    def datetime_extract_sql(
        self, lookup_type: str, sql: str, params: Any, tzname: str | None
    ) -> Any:
        """Return a part of a date and time."""
        return self._local_part(temporal.extract, lookup_type, (sql, params), tzname)

    def datetime_trunc_sql(
        self, lookup_type: str, sql: str, params: Any, tzname: str | None
    ) -> Any:
        """Return the beginning of a period."""
        return self._local_part(temporal.truncate, lookup_type, (sql, params), tzname)

    def time_extract_sql(self, lookup_type: str, sql: str, params: Any) -> Any:
        """Return a part of a time."""
        return self._part("django_time_extract", lookup_type, (sql, params))

    def combine_expression(self, connector: str, sub_expressions: list[str]) -> str:
        """Return the SQL of an arithmetic or bit operation."""
        if connector == "#" and not self._prefers_built_ins:
            return named("a b", "(a | b) - (a & b)", *sub_expressions)
        return super().combine_expression(connector, sub_expressions)

    def combine_duration_expression(self, connector: str, sub_expressions: list[str]) -> str:
        """Return the SQL that adds a duration to a date, or multiplies or divides a duration."""
        if connector not in {"+", "-", "*", "/"}:
            text = f"Invalid connector for timedelta: {connector}."
            raise DatabaseError(text)
        if len(sub_expressions) != 2:  # noqa: PLR2004 - two operands
            text = "Too many params for timedelta operations."
            raise ValueError(text)
        left, right = sub_expressions
        if connector in {"*", "/"}:
            return f"({left} {connector} CAST({right} AS REAL))"
        if not self._prefers_built_ins:
            return temporal.moved(connector, left, right)
        # With "-", a date minus an hour would be the same date. In plain SQL it is the day before.
        addend = right if connector == "+" else f"-({right})"
        return f"django_format_dtdelta('+', {left}, {addend})"

    def subtract_temporals(self, internal_type: str, lhs: Any, rhs: Any) -> Any:
        """Return the microseconds between two dates or times."""
        of_day = internal_type == "TimeField"
        function = "django_time_diff" if of_day else "django_timestamp_diff"

        plain = temporal.difference(*_ARGUMENTS, of_day=of_day)
        return _filled(self._faster(f"{function}({', '.join(_ARGUMENTS)})", plain), lhs, rhs)

    def get_decimalfield_converter(self, expression: Any) -> Any:
        """Return the function that makes a decimal. Django knows the places only of a column."""
        convert = super().get_decimalfield_converter(expression)
        if isinstance(expression, Col):
            return convert
        return arithmetic.with_places(convert, expression, self.connection)

    def force_group_by(self) -> list[str]:
        """Return an empty list: supported servers accept GROUP BY without a column."""
        return []

    def sql_flush(
        self, style: Any, tables: Any, *, reset_sequences: bool = False, allow_cascade: bool = False
    ) -> Any:
        """Return the statements that empty tables. Django's cascade needs REGEXP."""
        if tables and allow_cascade:
            tables = self._with_referring_tables(tables)
        return super().sql_flush(style, tables, reset_sequences=reset_sequences)

    def execute_sql_flush(self, sql_list: Any) -> None:
        """Empty the tables, and the queues of Django's tasks."""
        super().execute_sql_flush(sql_list)
        driver = self.connection.connection
        exists = "SELECT 1 FROM sqlite_master WHERE name = ?"
        with self.connection.wrap_database_errors:
            for table in "_dqlite_jobs", "_dqlite_schedules":
                if driver.execute(exists, [table]).fetchall():
                    driver.execute(f"DELETE FROM {table} WHERE queue GLOB 'django:*'")

    def _with_referring_tables(self, tables: Iterable[str]) -> list[str]:
        """Return the tables and all that refer to them, directly or indirectly."""
        with self.connection.cursor() as cursor:
            references = cursor.execute(
                'SELECT DISTINCT k."table", m.name FROM sqlite_master AS m,'
                " pragma_foreign_key_list(m.name) AS k WHERE m.type = 'table'"
            ).fetchall()
        children: defaultdict[str, list[str]] = defaultdict(list)
        for parent, child in references:
            children[parent.lower()].append(child)
        found = list(tables)
        for table in found:
            found += children.pop(table.lower(), [])
        return list(dict.fromkeys(found))

    def _quote_params_for_last_executed_query(self, params: Any) -> Any:
        return tuple(map(_quoted, params))

    def _local_part(
        self, form: _Form, lookup: str, value: Compiled, tzname: str | None
    ) -> Compiled:
        """Return a part or a period of a stored date and time, in a time zone."""
        plain = _expression(form, lookup)  # only a known name gets into the SQL
        start = f"{_BUILT_IN[form]}('{lookup.lower()}', {_VALUE}"
        if zones := self._zones_for_node(tzname):
            return _filled(f"{start}, {zones})", value)

        plain = plain.replace(_VALUE, self._local(_VALUE, tzname))
        sql = self._faster(f"{start}, NULL, NULL)", plain, tzname, is_part=form is temporal.extract)
        return _filled(sql, value)

    def _part(self, function: str, lookup: str, value: Compiled) -> Compiled:
        """Return a part of a date or of a time. `function` is the node's for that type."""
        plain = _expression(temporal.extract, lookup)
        call = f"{function}('{lookup.lower()}', {_VALUE})"
        return _filled(self._faster(call, plain, is_part=True), value)

    def _faster(
        self, call: str, plain: str, tzname: str | None = None, *, is_part: bool = False
    ) -> str:
        """Put the call of a built-in function before plain SQL with its result, if that is safe."""
        if not self._is_free_of_schema or self._converts_to(tzname) or not self._prefers_built_ins:
            return plain

        # Only plain SQL reads what another program may have stored, as `12:00:00 +00:00`.
        either = f"coalesce({call}, {plain})"
        # SQLite compares a number with the text "3" only if the number has numeric affinity.
        return f"CAST({either} AS INTEGER)" if is_part else either

    def _converts_to(self, tzname: str | None) -> bool:
        return settings.USE_TZ and tzname not in {None, self.connection.timezone_name}

    def _zones_for_node(self, tzname: str | None) -> str | None:
        """Return the last arguments of a built-in function, if plain SQL would need a subquery."""
        stored = self.connection.timezone_name
        if tzname is None or not self._converts_to(tzname):
            return None
        if all(map(time_zones.is_fixed, (tzname, stored))) or not self._prefers_built_ins:
            return None
        # An index would not match parameters.
        return f"{_quoted(tzname)}, {_quoted(stored)}"

    def _local(self, sql: str, tzname: str | None) -> str:
        """Return a stored date and time in a time zone, in plain SQL and without the fraction."""
        zone = tzname if settings.USE_TZ else None
        return temporal.shifted(sql, zone, self.connection.timezone_name)

    @property
    def _prefers_built_ins(self) -> bool:
        features: Any = self.connection.features
        return features.prefers_built_in_functions


def _expression(form: _Form, lookup: str) -> str:
    try:
        return form(lookup.lower(), _VALUE)
    except KeyError:
        text = f"Unsupported lookup type: {lookup!r}"
        raise OperationalError(text) from None


def _filled(form: str, *arguments: Compiled) -> Compiled:
    """Replace `_ARGUMENTS` in an expression; each use of an argument gets its parameters."""
    by_name: dict[str, Compiled] = dict(zip(_ARGUMENTS, arguments, strict=False))
    parts = [by_name.get(part, (part, ())) for part in re.split("(\0.)", form)]
    return "".join(sql for sql, _ in parts), tuple(value for _, values in parts for value in values)


def _quoted(value: Any) -> str:
    """Return a value as an SQL literal, for logs and for the names of time zones."""
    if value is None:
        return "NULL"
    if isinstance(value, bool):
        return str(int(value))
    if isinstance(value, (int, float)):
        return str(value)
    if isinstance(value, (bytes, bytearray, memoryview)):
        return f"X'{bytes(value).hex().upper()}'"
    text = str(value).replace("'", "''")
    return f"'{text}'"
