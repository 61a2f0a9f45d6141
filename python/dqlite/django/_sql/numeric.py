# pyright: basic
"""Tells which expressions are decimals in PostgreSQL, and how many places they have. No I/O.

The columns and values of an expression decide that. Its ``output_field`` is only a label: Django
finds none for ``Coalesce("price", 0)``, and a project may call a sum of prices a float.
"""

from __future__ import annotations

import decimal
from typing import Any, Final

from django.core.exceptions import FieldError
from django.db.models import DecimalField, ForeignKey, IntegerField, aggregates, functions
from django.db.models import expressions as ex
from django.db.models.sql import Query

_MAX_PLACES: Final = 290
"""With more, the SQL that rounds would overflow."""

_KEEPING_PLACES: Final = frozenset(
    {
        *(aggregates.Min, aggregates.Max, functions.Greatest, functions.Least),
        *(functions.Abs, functions.Mod, functions.Coalesce, functions.NullIf),
        *(functions.FirstValue, functions.LastValue, functions.Lag, functions.Lead),
    }
)
"""The functions whose result has no more places than their arguments."""


def places_of(field: Any, connection: Any) -> int | None:
    """Return the decimal places of a field's column, or None if it is not rounded."""
    while isinstance(field, ForeignKey):
        field = field.target_field

    if not isinstance(field, DecimalField) or field.decimal_places is None:
        return None

    # A subclass may keep more digits in a column of another type, such as text.
    if field.db_type(connection) != connection.data_types["DecimalField"]:
        return None

    places = int(field.decimal_places)
    return places if places <= _MAX_PLACES else None


def is_decimal(node: Any) -> bool:
    """Return whether PostgreSQL computes an expression with decimals."""
    if type(node) is ex.Value and isinstance(node.value, decimal.Decimal):
        return True
    if operands := _operands(node):
        return any(map(is_decimal, operands))
    return has_decimal_label(node)


def has_decimal_label(node: Any) -> bool:
    """Return whether Django takes an expression for a decimal."""
    try:
        field = node.output_field
    except (FieldError, AttributeError):  # mixed types, or a stray OuterRef
        return False

    # The column of a generated field has that field as its label.
    return isinstance(getattr(field, "output_field", field), DecimalField)


def places(node: Any, connection: Any) -> int | None:
    """Return the most places that the exact value of an expression has, if that is known."""
    if isinstance(node, ex.Col):
        return _places_of_column(node.target, connection)
    if type(node) is ex.Value:
        return _places_of_value(node.value)
    if type(node) is aggregates.Count:
        return 0
    if type(node) in {functions.Round, functions.Cast}:
        return wanted_places(node, connection)

    connector = node.connector if type(node) is ex.CombinedExpression else None
    operands = [places(it, connection) for it in _operands(node)]
    known = [it for it in operands if it is not None]
    if not known or len(known) < len(operands) or connector == ex.Combinable.DIV:
        return None
    return sum(known) if connector == ex.Combinable.MUL else max(known)


def wanted_places(node: Any, connection: Any) -> int | None:
    """Return the places to which a ``Round`` or a ``Cast`` rounds, if they are the same always."""
    if node.extra:
        return None
    if type(node) is functions.Cast:
        return places_of(node.output_field, connection)

    precision = node.get_source_expressions()[-1]
    is_constant = type(precision) is ex.Value and isinstance(precision.value, int)
    return precision.value if is_constant and 0 <= precision.value <= _MAX_PLACES else None


def is_sum(node: Any) -> bool:
    """Return whether an expression calls SQL's own SUM."""
    # A subquery calls the function by its name, because `Sum` would add a GROUP BY.
    if type(node) is ex.Func:
        return node.extra.keys() == {"function"} and node.extra["function"].upper() == "SUM"
    return type(node) is aggregates.Sum and not node.extra


def _places_of_column(target: Any, connection: Any) -> int | None:
    field = target.output_field if target.generated else target
    if isinstance(field, IntegerField):
        return 0

    # A view, or the table of another program, can have more places than its model says.
    model = getattr(target, "model", None)
    is_managed = model is None or model._meta.managed  # noqa: SLF001 - documented
    return places_of(field, connection) if is_managed else None


def _places_of_value(value: Any) -> int | None:
    if value is None or isinstance(value, int):
        return 0
    if isinstance(value, decimal.Decimal) and value.is_finite():
        return max(-int(value.as_tuple().exponent), 0)
    return None


def _operands(node: Any) -> list[Any]:
    """Return the expressions that decide the type of a result, or none if they are unknown."""
    kind = type(node)
    if kind is ex.Subquery and not node.extra:
        return [node.query]
    if isinstance(node, Query):
        is_plain = not (node.combinator or node.default_cols or node.extra_select)
        return [*node.select, *node.annotation_select.values()] if is_plain else []
    if kind is ex.Case:
        return [node.default, *(case.result for case in node.cases)]
    if kind is ex.CombinedExpression:
        is_arithmetic = node.connector in {node.ADD, node.SUB, node.MUL, node.DIV, node.MOD}
        return [node.lhs, node.rhs] if is_arithmetic else []
    if kind in {ex.Ref, ex.ExpressionWrapper, ex.Window, functions.Round}:
        return node.get_source_expressions()[:1]

    is_known_function = is_sum(node) or (kind in _KEEPING_PLACES and not node.extra)
    return node.source_expressions if is_known_function else []
