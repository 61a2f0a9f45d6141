# pyright: basic
"""Gives sums, differences and products of decimals the results of PostgreSQL.

SQLite computes with binary fractions, so 0.10 + 0.20 is not equal to 0.30. But the exact result has
a known number of places, and the error lies far behind them. Rounding to those places removes it.
"""

from __future__ import annotations

import decimal
from collections.abc import Callable
from typing import Any, Final

from django.core.exceptions import FieldError
from django.db.models import DecimalField, IntegerField, aggregates, functions
from django.db.models import expressions as ex
from django.db.models.sql import Query

from dqlite.django._sql.decimals import places_of
from dqlite.django._sql.expressions import Compiled
from dqlite.django._sql.schemas import is_for_schema

_Converter = Callable[[Any, Any, Any], decimal.Decimal | None]

_EXACT: Final = decimal.Context(prec=decimal.MAX_PREC)

_CHOICES: Final = frozenset(
    {
        *(aggregates.Min, aggregates.Max, functions.Greatest, functions.Least),
        *(functions.Abs, functions.Coalesce, functions.NullIf),
        *(functions.FirstValue, functions.LastValue, functions.Lag, functions.Lead),
    }
)
"""The functions whose result has the digits of one of their arguments."""


def compiled(node: Any, compiler: Any, connection: Any) -> Compiled | None:
    """Return the SQL of an expression that computes a decimal, or None for Django's own SQL."""
    is_operation = type(node) is ex.CombinedExpression
    if not (is_operation or _is_sum(node) or type(node) is ex.Window) or is_for_schema(compiler):
        return None

    # SQLite stores 5.00 as an integer, and half of that would be 2.
    if is_operation and node.connector == node.DIV and any(map(_is_decimal, (node.lhs, node.rhs))):
        node = node.copy()
        node.lhs = ex.Func(node.lhs, template="CAST(%(expressions)s AS REAL)")
        return node.as_sqlite(compiler, connection)

    # The call inside a window is no decimal for Django, so nothing comes between it and OVER.
    places = _is_decimal(node) and _places(node, connection)
    if not places:
        return None

    # SQLite compares a number with a decimal's text only if the number has numeric affinity.
    sql, params = _Unrounded(node).as_sql(compiler, connection)
    return f"CAST(round({sql}, {places}) AS NUMERIC)", params


def with_places(convert: _Converter, node: Any, connection: Any) -> _Converter:
    """Return a converter that gives 23.10 where Django's gives 23.1000000000000."""
    places = _places(node, connection)
    if places is None:
        return convert
    unit = decimal.Decimal(1).scaleb(-places)

    def converter(value: Any, expression: Any, connection: Any) -> decimal.Decimal | None:
        number = convert(value, expression, connection)
        if number is None or not number.is_finite():
            return number

        # A later part of a union can have more places.
        shown = number.quantize(unit, context=_EXACT)
        return shown if shown == number else number

    return converter


class _Unrounded(ex.Expression):
    """A step of a computation whose result is rounded. A sum so rounds once, not in each row."""

    def __init__(self, source: Any) -> None:
        super().__init__()
        self.source = source

    def get_source_expressions(self) -> Any:
        return [self.source]

    def set_source_expressions(self, exprs: Any) -> None:
        (self.source,) = exprs

    def as_sql(  # pyright: ignore[reportIncompatibleMethodOverride]
        self, compiler: Any, connection: Any
    ) -> Compiled:
        node = self.source.copy()
        if not getattr(node, "distinct", False):
            sources = node.get_source_expressions()
            steps = [_Unrounded(it) if type(it) is ex.CombinedExpression else it for it in sources]
            node.set_source_expressions(steps)
        return node.as_sqlite(compiler, connection)


def _places(node: Any, connection: Any) -> int | None:
    """Return the most places that the exact value of an expression has, if that is known."""
    if isinstance(node, ex.Col):
        return 0 if isinstance(node.target, IntegerField) else places_of(node.target, connection)
    if type(node) is ex.Value:
        return _places_of_value(node.value)
    if type(node) is aggregates.Count:
        return 0
    if type(node) is functions.Round:
        precision: Any = node.get_source_expressions()[-1]
        return max(precision.value, 0) if _is_whole_number(precision) else None

    operands = [_places(it, connection) for it in _operands(node)]
    known = [it for it in operands if it is not None]
    if not known or len(known) < len(operands):
        return None

    is_product = type(node) is ex.CombinedExpression and node.connector == node.MUL
    return sum(known) if is_product else max(known)


def _places_of_value(value: Any) -> int | None:
    if value is None or isinstance(value, int):
        return 0
    if isinstance(value, decimal.Decimal) and value.is_finite():
        return max(-int(value.as_tuple().exponent), 0)
    return None


def _operands(node: Any) -> list[Any]:
    """Return the expressions that decide the places of a result, or none if others do."""
    kind = type(node)
    if kind is ex.Subquery and not node.extra:
        return [node.query]
    if isinstance(node, Query):
        is_plain = not (node.combinator or node.default_cols or node.extra_select)
        return [*node.select, *node.annotation_select.values()] if is_plain else []
    if kind is ex.Case:
        return [node.default, *(case.result for case in node.cases)]
    if kind is ex.CombinedExpression:
        return [node.lhs, node.rhs] if node.connector in {node.ADD, node.SUB, node.MUL} else []
    if kind in {ex.Ref, ex.ExpressionWrapper, ex.Window}:
        return node.get_source_expressions()[:1]

    is_known_function = _is_sum(node) or (kind in _CHOICES and not node.extra)
    return node.source_expressions if is_known_function else []


def _is_sum(node: Any) -> bool:
    # A subquery calls the function by its name, because `Sum` would add a GROUP BY.
    if type(node) is ex.Func:
        return node.extra.keys() == {"function"} and node.extra["function"].upper() == "SUM"
    return type(node) is aggregates.Sum and not node.extra


def _is_whole_number(node: Any) -> bool:
    return type(node) is ex.Value and isinstance(node.value, int)


def _is_decimal(node: Any) -> bool:
    try:
        return isinstance(node.output_field, DecimalField)
    except (FieldError, AttributeError):  # a decimal times a float, or a stray OuterRef
        return False
