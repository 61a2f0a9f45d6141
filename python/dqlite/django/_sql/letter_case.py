# pyright: basic
"""Lets ``iexact``, ``icontains``, ``istartswith`` and ``iendswith`` know the case of all letters.

SQLite's LIKE knows only that of ASCII.

| the right side | SQL |
|---|---|
| a value whose other letters have no case | Django's LIKE |
| any other value | GLOB with all cases of each letter, which every server runs |
| an expression, or a value that is too long for GLOB | both sides pass through the node's `FOLD` |

Schemas keep Django's LIKE. Each rebuild of a table compiles its constraints, indexes and generated
columns again, and must not change which rows they accept.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Generator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from typing import Any, Final

from django.db.models import Value, lookups
from django.db.models.expressions import Col
from django.db.models.fields.json import KeyTransformIExact

from dqlite.django._sql.expressions import Compiled

LOOKUPS: Final = (lookups.IExact, lookups.IContains, lookups.IStartsWith, lookups.IEndsWith)

FOLD: Final = "dqlite_fold_case"
"""The built-in function that applies `_folded` to a text. Nodes of version 0.4.0 lack it."""

_IS_FOR_SCHEMA: Final = ContextVar("is_for_schema", default=False)
_LACKS_FOLD: Final = ContextVar("lacks_fold", default=False)

_PART_OF_LIKE: Final = re.compile(r"\\?.", re.DOTALL)
_ESCAPED: Final = re.compile(r"\\(.)", re.DOTALL)
_WILDCARDS: Final = {"%": "*", "_": "?"}

_COMPARISONS: Final = (lookups.BuiltinLookup.as_sql, KeyTransformIExact.as_sql)
"""In Django 6.1, the second differs from the first, but only for None, which keeps Django's SQL."""
_OPERATORS: Final = (lookups.BuiltinLookup.get_rhs_op, lookups.PatternLookup.get_rhs_op)

_MAX_PATTERN_BYTES: Final = 50_000
"""SQLite's limit for LIKE and GLOB."""
_MAX_BEGINNINGS: Final = 8

_LETTERS_END: Final = 0x20000
"""Unicode's later planes have no letters with a case."""


def compiled(lookup: Any, compiler: Any, connection: Any) -> Compiled | None:
    """Return the SQL of one of the `LOOKUPS`, or None for Django's own SQL."""
    # Django compiles the parts of a schema without the names of tables.
    if not compiler.query.alias_cols or _IS_FOR_SCHEMA.get():
        return None

    kind = type(lookup)
    if kind.as_sql not in _COMPARISONS or kind.get_rhs_op not in _OPERATORS:
        return None  # a package's own SQL
    if hasattr(lookup, "as_sqlite") or isinstance(lookup, lookups.UUIDTextMixin):
        return None

    # Only `iexact` sends a `Value` as the whole pattern.
    is_pattern = isinstance(lookup, lookups.IExact) and isinstance(lookup.rhs, Value)
    if (is_pattern or lookup.rhs_is_direct_value()) and not lookup.bilateral_transforms:
        return _with_value(lookup, compiler, connection)
    return None if _LACKS_FOLD.get() else _with_expression(lookup, compiler, connection)


def for_schema(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call a function whose lookups must agree with those of schemas."""
    with _setting(_IS_FOR_SCHEMA):
        return function(*args, **kwargs)


def lacks_fold(error: Exception) -> bool:
    """Return whether a statement that has failed with this error should run `without_fold`."""
    return f"no such function: {FOLD}" in str(error) and not _LACKS_FOLD.get()


def without_fold(function: Callable[[], Any]) -> Any:
    """Call a function whose statement is for a node without `FOLD`."""
    with _setting(_LACKS_FOLD):
        return function()


@contextmanager
def _setting(flag: ContextVar[bool]) -> Generator[None]:
    token = flag.set(True)
    try:
        yield
    finally:
        flag.reset(token)


def _with_value(lookup: Any, compiler: Any, connection: Any) -> Compiled | None:
    rhs, rhs_params = lookup.process_rhs(compiler, connection)
    pattern = str(rhs_params[0]) if rhs == "%s" else ""
    if pattern.isascii() or not any(map(_is_beyond_like, pattern)):
        return None

    lhs, params = lookup.process_lhs(compiler, connection)
    parts = _PART_OF_LIKE.findall(pattern)
    glob = "".join(map(_in_glob, parts))

    if len(glob.encode(errors="replace")) > _MAX_PATTERN_BYTES:
        like = lookup.get_rhs_op(connection, f"{FOLD}(%s)")
        sql = f"{FOLD}(CAST({lhs} AS TEXT)) {like}"
        return None if _LACKS_FOLD.get() else (sql, (*params, pattern))

    if params or not isinstance(lookup.lhs, Col) or parts[0] in _WILDCARDS:
        return f"{lhs} GLOB %s", (*params, glob)

    # Unlike this GLOB, LIKE can find the first letters in an index with the collation NOCASE.
    beginnings = _beginnings(parts)
    likes = " OR ".join([f"{lhs} {connection.operators['istartswith']}"] * len(beginnings))
    return f"(({likes}) AND {lhs} GLOB %s)", (*beginnings, glob)


def _beginnings(parts: list[str]) -> list[str]:
    """Return a few patterns for LIKE, of which each match has one: ``Öl%`` and ``öl%``."""
    found = [""]
    for part in parts:
        cases = _cases_of(part[-1]) if _is_beyond_like(part[-1]) else [part]
        if part in _WILDCARDS or len(found) * len(cases) > _MAX_BEGINNINGS:
            break
        found = [beginning + case for beginning in found for case in cases]
    return [f"{beginning}%" for beginning in found]


def _with_expression(lookup: Any, compiler: Any, connection: Any) -> Compiled:
    lhs, lhs_params = lookup.process_lhs(compiler, connection)
    rhs, rhs_params = lookup.process_rhs(compiler, connection)
    lhs, rhs = (f"{FOLD}(CAST({side} AS TEXT))" for side in (lhs, rhs))

    if not isinstance(lookup, lookups.IExact):
        return f"{lhs} {lookup.get_rhs_op(connection, rhs)}", (*lhs_params, *rhs_params)

    # With LIKE, the `_` in a column's "a_b" would be a wildcard. Django has escaped the first
    # parameter for it.
    first = [_ESCAPED.sub(r"\1", it) for it in rhs_params[:1]]
    return f"{lhs} = {rhs}", (*lhs_params, *first, *rhs_params[1:])


def _in_glob(part: str) -> str:
    """Translate a wildcard of LIKE, or one character with its escape."""
    if part in _WILDCARDS:
        return _WILDCARDS[part]

    cases = _cases_of(part[-1])
    return f"[{cases}]" if len(cases) > 1 or cases in "*?[" else cases


def _is_beyond_like(letter: str) -> bool:
    return not letter.isascii() and len(_cases_of(letter)) > 1


def _cases_of(letter: str) -> str:
    return _cases().get(_folded(letter), letter)


@cache
def _cases() -> dict[str, str]:
    """Return all cases of each letter that has several, by the letter's `_folded` form."""
    cases: defaultdict[str, str] = defaultdict(str)
    for letter in map(chr, range(_LETTERS_END)):
        if letter.upper() != letter.lower():
            cases[_folded(letter)] += letter
    return dict(cases)


def _folded(letter: str) -> str:
    """Return the same character for all cases of a letter, by the rule of the node's `FOLD`."""
    # The upper case of both small and capital alpha with iota has two letters.
    other = letter.upper() if len(letter.upper()) == 1 else letter.lower()

    # As for LIKE, Turkish dotless i is no case of I.
    return other if len(other) == 1 and other.isascii() == letter.isascii() else letter
