# pyright: basic
"""Gives computations with decimals the results of PostgreSQL, in queries and in schemas.

SQLite computes with binary fractions, so 0.10 + 0.20 is not equal to 0.30. But the exact result has
a known number of places, and the error lies far behind them. Rounding to those places removes it.
"""

from __future__ import annotations

import decimal
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from django.db.models import FloatField
from django.db.models import expressions as ex
from django.db.models.functions import Cast, Mod, Round

from dqlite.django._sql import numeric
from dqlite.django._sql.expressions import Compiled

_Converter = Callable[[Any, Any, Any], decimal.Decimal | None]

_EXACT: Final = decimal.Context(prec=decimal.MAX_PREC)

_MAX_SCALED_PLACES: Final = 8
"""With more places, an ordinary amount has too many units for a binary fraction."""

_RIGHT_DIGITS: Final = 6
"""So many digits behind the last place count as right if the exact places are unknown."""


def compiled(node: Any, compiler: Any, connection: Any) -> Compiled | None:
    """Return the SQL of an expression that computes a decimal, or None for Django's own SQL."""
    kind = type(node)
    if kind in {Round, Cast}:
        return _rounded(node, compiler, connection)

    if kind is Mod or (kind is ex.CombinedExpression and node.connector == node.MOD):
        return _remainder(node, compiler, connection)

    # SQLite stores 5.00 as an integer, and half of that would be 2.
    if kind is ex.CombinedExpression and node.connector == node.DIV and numeric.is_decimal(node):
        node = node.copy()
        node.lhs = ex.Func(node.lhs, template="CAST(%(expressions)s AS REAL)")
        return node.as_sqlite(compiler, connection)

    # A column of a union stands for the first part, and later parts can have more places.
    if getattr(getattr(compiler.query, "inner_query", None), "combinator", None):
        return None

    # Django calls the sum inside a window a float, so nothing comes between that call and OVER.
    is_sum = (kind is ex.Window or numeric.is_sum(node)) and numeric.has_decimal_label(node)
    places = (is_sum or kind is ex.CombinedExpression) and numeric.places(node, connection)
    if not places:
        return None

    # SQLite compares a number with a decimal's text only if the number has numeric affinity.
    sql, params = _Unrounded(node).as_sql(compiler, connection)
    return f"CAST(round({sql}, {places}) AS NUMERIC)", params


def with_places(convert: _Converter, node: Any, connection: Any) -> _Converter:
    """Return a converter that gives 23.10 where Django's gives 23.1000000000000."""
    places = numeric.places(node, connection)
    if places is None:
        return convert
    unit = decimal.Decimal(1).scaleb(-places)

    def converter(value: Any, expression: Any, connection: Any) -> decimal.Decimal | None:
        number = convert(value, expression, connection)
        if number is None or not number.is_finite():
            return number

        # The plus turns -0.00 into 0.00. A later part of a union can have more places.
        shown = _EXACT.plus(number.quantize(unit, context=_EXACT))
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
            steps = [_Unrounded(it) if _is_step(it) else it for it in sources]
            node.set_source_expressions(steps)
        return node.as_sqlite(compiler, connection)


def _is_step(node: Any) -> bool:
    return type(node) is ex.CombinedExpression and node.connector in {node.ADD, node.SUB, node.MUL}


def _rounded(node: Any, compiler: Any, connection: Any) -> Compiled | None:
    """Return the SQL of a ``Round`` or a ``Cast`` that rounds halves away from zero."""
    source = node.get_source_expressions()[0]
    wanted, exact = numeric.wanted_places(node, connection), numeric.places(source, connection)
    if wanted is None or wanted > _MAX_SCALED_PLACES or (exact is not None and exact <= wanted):
        return None

    # A text that is cast to a whole number may have more digits than a binary fraction keeps.
    if not (numeric.is_decimal(source) or (type(node) is Cast and wanted > 0)):
        return None

    # The number nearest to 0.075 is smaller, and SQLite rounds it down. But 7.5 is exact.
    digits = _RIGHT_DIGITS if exact is None else exact - wanted
    units = f"round(round((%(expressions)s) * 1e{wanted}, {digits}))"
    kind = "INTEGER" if type(node) is Cast and wanted == 0 else "NUMERIC"
    return _call(f"CAST({units} / 1e{wanted} AS {kind})", source).as_sql(compiler, connection)


def _remainder(node: Any, compiler: Any, connection: Any) -> Compiled | None:
    """Return the SQL of ``%`` or ``Mod``. With binary fractions, 10.00 is no multiple of 0.05."""
    places = numeric.places(node, connection)
    if not places or places > _MAX_SCALED_PLACES:
        return None

    in_units = partial(_call, f"round((%(expressions)s) * 1e{places})")
    template = f"CAST(mod(%(expressions)s) / 1e{places} AS NUMERIC)"
    remainder = _call(template, *map(in_units, node.get_source_expressions()))
    return remainder.as_sql(compiler, connection)


def _call(template: str, *arguments: Any) -> Any:
    """Return SQL around some expressions.

    Django's functions know that a subquery with ``kind__in=[]`` is NULL. If we compiled such an
    argument ourselves, its exception would make the whole condition around it false.
    """
    return ex.Func(*arguments, template=template, output_field=FloatField())
