# pyright: basic
"""Decides whether a query may compute a date by the node's function, in place of plain SQL.

The functions take less CPU. But a schema has plain SQL where it can, so that each
program can write to a backup. And a query uses an index only if it has the same SQL.
"""

from __future__ import annotations

from typing import Any, Final

from django.db.models.expressions import Col, TemporalSubtraction
from django.db.models.functions.datetime import Extract, TruncBase

EXPRESSIONS: Final = (Extract, TruncBase, TemporalSubtraction)


def may_match_index(expression: Any) -> bool:
    """Return whether an index of one of its tables could contain the expression."""
    for part in expression.flatten():
        model = getattr(part.target, "model", None) if isinstance(part, Col) else None
        if model is not None and _has_index_with_sql(model._meta):  # noqa: SLF001 - documented
            return True
    return False


def _has_index_with_sql(meta: Any) -> bool:
    """Return whether an index of a table may be partial, or on an expression or computed column."""
    if not meta.managed:
        return True  # Django does not know its indexes

    for index in (*meta.indexes, *meta.constraints):
        is_index = hasattr(index, "contains_expressions")  # a CheckConstraint is none
        if is_index and (index.contains_expressions or index.condition is not None):
            return True
    return any(getattr(field, "generated", False) for field in meta.local_fields)
