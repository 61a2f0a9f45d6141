# pyright: basic
"""Plain SQL for functions that Django's SQLite backend implements in Python.

A value that is used several times is named in a subquery: it is computed once, and its parameters
are passed once. Nodes have built-in functions for these, which are preferred.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeAlias

from django.db import NotSupportedError
from django.db.models import DecimalField, Func, Window, aggregates, lookups
from django.db.models.functions import comparison, math, text

Compiled: TypeAlias = tuple[str, Any]
_Compiler: TypeAlias = Callable[[Any, Any, Any], Compiled | None]

RANDOM: Final = "((random() & 9007199254740991) / 9007199254740992.0)"

_RANDOM_DIGITS: Final = "substr(lower(hex(randomblob(8))), 1, {})"
_UUID_END: Final = (
    f"{_RANDOM_DIGITS.format(3)} || substr('89ab', 1 + (random() & 3), 1) || "
    f"{_RANDOM_DIGITS.format(15)}"
)
_UNIX_MILLISECONDS: Final = "CAST(round((julianday('now') - 2440587.5) * 86400000) AS INTEGER)"
_UUIDS: Final = {
    "UUIDV4": f"({_RANDOM_DIGITS.format(12)} || '4' || {_UUID_END})",
    "UUIDV7": f"(printf('%%012x7', {_UNIX_MILLISECONDS}) || {_UUID_END})",
}
"""The hexadecimal digits of RFC 9562. They need no subquery, so they can be a column's default."""

_BIT_AGGREGATES: Final = {"BIT_AND": "min", "BIT_OR": "max", "BIT_XOR": "sum"}
"""The aggregates that give the same result for a single bit, in the lowest bit of theirs."""
_INTEGER_BITS: Final = 64

_REPEATED: Final = "replace(hex(zeroblob(max({count}, 0))), '00', {text})"
_FUNCTIONS: Final[dict[type, tuple[str, str]]] = {
    text.LPad: (
        "a b c",
        (
            "CASE WHEN a IS NULL OR b IS NULL OR c IS NULL THEN NULL "
            "WHEN length(a) >= b THEN substr(a, 1, b) "
            f"ELSE substr({_REPEATED.format(count='b', text='c')}, 1, b - length(a)) || a END"
        ),
    ),
    text.RPad: (
        "a b c",
        (
            "CASE WHEN a IS NULL OR b IS NULL OR c IS NULL THEN NULL "
            f"ELSE substr(a || {_REPEATED.format(count='b', text='c')}, 1, b) END"
        ),
    ),
    text.Repeat: (
        "a b",
        (
            "CASE WHEN a IS NULL OR b IS NULL THEN NULL "
            f"ELSE {_REPEATED.format(count='b', text='a')} END"
        ),
    ),
}
_REVERSE: Final = (
    "(WITH RECURSIVE r(i, a, s) AS (SELECT length({a}), {a}, '' UNION ALL "
    "SELECT i - 1, a, s || substr(a, i, 1) FROM r WHERE i > 0) SELECT s FROM r WHERE i = 0)"
)
_BUILT_IN: Final[dict[type, str]] = {
    text.MD5: "MD5",
    text.SHA1: "SHA1",
    text.SHA224: "SHA224",
    text.SHA256: "SHA256",
    text.SHA384: "SHA384",
    text.SHA512: "SHA512",
    aggregates.StdDev: "STDDEV",
    aggregates.Variance: "VARIANCE",
    lookups.Regex: "the lookup regex",
    lookups.IRegex: "the lookup iregex",
}
"""What has no equivalent in plain SQL."""


def compiled(node: Any, compiler: Any, connection: Any) -> Compiled | None:
    """Return the SQL of an expression, or None for Django's own SQL.

    NotSupportedError for a function that the server lacks.
    """
    kind = type(node)
    if kind in _BUILT_IN and not connection.features.has_built_in_functions:
        connection.ops.check_expression_support(node)  # what SQLite refuses has Django's message
        message = f"{_BUILT_IN[kind]} needs a function that this server lacks; upgrade it"
        raise NotSupportedError(message)
    compile_node = _COMPILERS.get(kind) or _COMPILERS_BY_NAME.get(_function_name(node))
    if compile_node is None:
        return None
    if compile_node in _SUBSTITUTES and connection.features.prefers_built_in_functions:
        return None
    return compile_node(node, compiler, connection)


def named(names: str, body: str, *values: str) -> str:
    """Return a subquery that evaluates `body` with `values` as the columns `names`."""
    columns = ", ".join(
        f"{value} AS {name}" for name, value in zip(names.split(), values, strict=True)
    )
    return f"(SELECT {body} FROM (SELECT {columns}))"


def _function_name(node: Any) -> str:
    """Return the name of the SQL function that an expression calls, or an empty text."""
    call = node.source_expression if isinstance(node, Window) else node
    if not isinstance(call, Func):
        return ""
    return call.extra.get("function", call.function) or ""


def _renamed(call: Any, function: str) -> Any:
    """Return a copy of a call with another SQL function."""
    copy = call.copy()
    copy.extra["function"] = function
    return copy


def _function(node: Any, compiler: Any, _connection: Any) -> Compiled:
    names, body = _FUNCTIONS[type(node)]
    sources = [compiler.compile(source) for source in node.get_source_expressions()]
    params = tuple(value for _sql, values in sources for value in values)
    return named(names, body, *(sql for sql, _values in sources)), params


def _cot(node: Any, compiler: Any, _connection: Any) -> Compiled:
    (source,) = node.get_source_expressions()
    angle, params = compiler.compile(source)
    sql = f"(1.0 / tan({angle}))"
    # Decimals are bound as text. SQLite compares text with a number only if the number has
    # numeric affinity, hence the cast.
    decimal = isinstance(node.output_field, DecimalField)
    return f"CAST({sql} AS NUMERIC)" if decimal else sql, params


def _reverse(node: Any, compiler: Any, _connection: Any) -> Compiled:
    (source,) = node.get_source_expressions()
    sql, params = compiler.compile(source)
    return _REVERSE.format(a=sql), (*params, *params)


def _cast(node: Any, compiler: Any, _connection: Any) -> Compiled | None:
    form = _CASTS.get(node.output_field.get_internal_type())
    if form is None:
        return None
    (source,) = node.get_source_expressions()
    sql, params = compiler.compile(source)
    return form.format(sql), params


def _random(_node: Any, _compiler: Any, _connection: Any) -> Compiled:
    return RANDOM, ()


def _uuid(node: Any, _compiler: Any, _connection: Any) -> Compiled | None:
    if node.get_source_expressions():
        return None  # Django refuses the argument `shift`
    return _UUIDS[_function_name(node)], ()


def _any_value(node: Any, compiler: Any, _connection: Any) -> Compiled:
    return compiler.compile(_renamed(node, "min"))


def _bit_aggregate(node: Any, compiler: Any, _connection: Any) -> Compiled:
    """Aggregate each bit on its own. A subquery could not aggregate the rows of a group."""
    bits = [compiler.compile(_of_bit(node, bit)) for bit in range(_INTEGER_BITS)]
    sql = " | ".join(f"(({sql} & 1) << {bit})" for bit, (sql, _values) in enumerate(bits))
    return f"({sql})", tuple(value for _sql, values in bits for value in values)


def _of_bit(node: Any, bit: int) -> Any:
    """Return the aggregate, or the window around it, for one bit of its argument."""
    first, *others = node.get_source_expressions()
    if isinstance(node, Window):
        copy, first = node.copy(), _of_bit(first, bit)
    else:
        copy = _renamed(node, _BIT_AGGREGATES[_function_name(node)])
        first = Func(first, template=f"(((%(expressions)s) >> {bit}) & 1)")
    copy.set_source_expressions([first, *others])
    return copy


_CASTS: Final = {
    "DateField": "date({})",
    "DateTimeField": "strftime('%%Y-%%m-%%d %%H:%%M:%%f', {})",
}
_COMPILERS: Final[dict[type, _Compiler]] = {
    comparison.Cast: _cast,
    **dict.fromkeys(_FUNCTIONS, _function),
    text.Reverse: _reverse,
    math.Cot: _cot,
    math.Random: _random,
}
_COMPILERS_BY_NAME: Final[dict[str, _Compiler]] = {
    "ANY_VALUE": _any_value,
    **dict.fromkeys(_BIT_AGGREGATES, _bit_aggregate),
    **dict.fromkeys(_UUIDS, _uuid),
}
"""By the name of the SQL function, as not every supported version of Django has their classes."""
_SUBSTITUTES: Final = frozenset({_function, _reverse, _bit_aggregate})
"""Only for servers without built-in functions. The SQL of the others is simple, and every node of a
mixed cluster and every program that opens a backup can run it."""

REPLACEABLE: Final = (Func, Window, lookups.Regex)
"""`compiled` returns None for all other classes, such as the columns that most queries have."""
