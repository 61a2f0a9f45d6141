# pyright: basic
"""Tells the expressions of a schema from those of a query.

Schemas keep Django's SQL. Each rebuild of a table compiles its constraints, indexes and generated
columns again, and must not change which rows they accept.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final

_IS_FOR_SCHEMA: Final = ContextVar("is_for_schema", default=False)


def is_for_schema(compiler: Any) -> bool:
    """Return whether the compiler's SQL is part of a schema, or must agree with such a part."""
    # Django compiles the parts of a schema without the names of tables.
    return not compiler.query.alias_cols or _IS_FOR_SCHEMA.get()


def for_schema(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call a function whose expressions must agree with those of schemas."""
    token = _IS_FOR_SCHEMA.set(True)
    try:
        return function(*args, **kwargs)
    finally:
        _IS_FOR_SCHEMA.reset(token)
