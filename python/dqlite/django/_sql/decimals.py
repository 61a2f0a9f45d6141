# pyright: basic
"""Rounds what is stored in a ``DecimalField`` to its places, as PostgreSQL's columns do.

SQLite computes with binary fractions. It would store 0.30 - 0.10 as 0.19999999999999998, which
reads as 0.20, but is not equal to it in a filter. Halves round away from zero.
"""

from __future__ import annotations

import decimal
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from django.db.models import Case, Expression, Func, IntegerField, Value
from django.db.models.expressions import Col
from django.db.models.functions import Round

from dqlite.django._sql import numeric
from dqlite.django._sql.expressions import Compiled, named

_HALF_UP: Final = decimal.Context(prec=decimal.MAX_PREC, rounding=decimal.ROUND_HALF_UP)

_DIGITS: Final = "CAST(printf('%%.15g', {}) AS NUMERIC)"
"""The 15 digits of a number that are right, as the very number that a parameter with them gives."""

# A half is often computed a little too small, so two steps remove that error before the rounding.
# `_DIGITS` does it for 1.005 * 100. The error of 100.00 - 99.995 is that of its larger operands,
# hence the six digits behind the last place.
_UNITS: Final = f"round(round({_DIGITS.format('x * 1e{places}')}, 6))"

# The casts let text compare as a number. NULL stays, and so does an integer with more digits.
_ROUNDED: Final = (
    "CASE WHEN x BETWEEN CAST(-1e15 AS REAL) AND CAST(1e15 AS REAL)"
    f" THEN {_DIGITS.format(_UNITS + ' / 1e{places}')} ELSE x END"
)


def rounded(value: Any, places: int, column: Col | None = None) -> Any:
    """Round a parameter or a resolved expression that a field has prepared for the database.

    An update must name its `column`.
    """
    if isinstance(value, decimal.Decimal):
        if value.is_finite() and int(value.as_tuple().exponent) < -places:
            return value.quantize(decimal.Decimal(1).scaleb(-places), context=_HALF_UP)
        return value

    # `bulk_update` has a branch for each row. Their parameters need no SQL.
    if type(value) is Case:
        return _with_results(value, lambda it: rounded(it, places, column))

    return _Rounded(value, places, column) if hasattr(value, "as_sql") else value


def rounding(field: Any, connection: Any) -> Any:
    """Return what stands for a field in an update, where only the field sees a prepared value."""
    places = numeric.places_of(field, connection)
    return field if places is None else _RoundingField(field, places)


def whole(field: Any, value: Any) -> Any:
    """Round an expression for a column of integers, which would keep the fraction of a decimal."""
    is_expression = isinstance(field, IntegerField) and hasattr(value, "resolve_expression")
    return _Whole(value, output_field=field) if is_expression else value


def _with_results(case: Any, change: Callable[[Any], Any]) -> Any:
    """Return a copy of a ``Case`` with other results."""
    case = case.copy()
    case.cases = [when.copy() for when in case.cases]
    for when in case.cases:
        when.result = change(when.result)
    case.default = change(case.default)
    return case


class _Whole(Func):
    """Decides late, because the expression of a generated field is not resolved yet."""

    def __repr__(self) -> str:
        """Let Django's errors show the user's expression."""
        return repr(self.source_expressions[0])

    def as_sql(  # pyright: ignore[reportIncompatibleMethodOverride]
        self, compiler: Any, connection: Any
    ) -> Compiled:
        (source,) = self.source_expressions
        if not numeric.is_decimal(source) or numeric.places(source, connection) == 0:
            return compiler.compile(source)

        # The other rows of a `bulk_update` may have more digits than a binary fraction keeps.
        if type(source) is Case:
            return compiler.compile(_with_results(source, partial(whole, self.output_field)))
        return compiler.compile(Round(source))


class _RoundingField:
    def __init__(self, field: Any, places: int) -> None:
        self._field, self._places = field, places

    def __getattr__(self, name: str) -> Any:
        return getattr(self._field, name)

    def get_db_prep_save(self, value: Any, connection: Any) -> Any:
        prepared = self._field.get_db_prep_save(value, connection=connection)
        return rounded(prepared, self._places, Col(None, self._field))


class _Rounded(Expression):
    def __init__(self, source: Any, places: int, column: Col | None) -> None:
        super().__init__()
        self.source, self.places, self.column = source, places, column

    def get_source_expressions(self) -> Any:
        return [self.source]

    def set_source_expressions(self, exprs: Any) -> None:
        (self.source,) = exprs

    def as_sql(  # pyright: ignore[reportIncompatibleMethodOverride]
        self, compiler: Any, connection: Any
    ) -> Compiled:
        sql, params = compiler.compile(self.source)

        is_value = isinstance(self.source, Value)
        if is_value and all(isinstance(it, (decimal.Decimal, int)) for it in params):
            return sql, tuple(rounded(it, self.places) for it in params)

        # Without a column of the row, SQLite would run the subquery only once, and `Random()` would
        # give all rows the same number.
        column = "NULL" if self.column is None else compiler.compile(self.column)[0]
        return named("x former", _ROUNDED.format(places=self.places), sql, column), params
