"""Makes the query of an ORM lock its rows, because SQLite has no FOR UPDATE. No I/O.

::

    SELECT dqlite_0 AS "name" FROM (
        SELECT name AS dqlite_0, job.id AS dqlite_key_0 FROM job
        WHERE NOT dqlite_is_locked('update', 'job', 'id', job.id)  -- only for SKIP LOCKED
        ORDER BY id LIMIT 1 OFFSET 0
    ) WHERE dqlite_lock('update', 'job', 'id', dqlite_key_0)

OFFSET keeps SQLite from merging the two queries. So only the returned rows are locked, in the order
of the result. Parameters keep their order, and columns keep their names and declared types.

A query with DISTINCT, groups or unnamed columns such as ``*`` cannot have more columns. It gets the
calls in its own WHERE, and so may also lock rows that it examines and does not return.
"""

from __future__ import annotations

import re
from functools import lru_cache
from itertools import count
from typing import Final, Literal, NamedTuple, TypeAlias

from dqlite import _native
from dqlite._sql.text import folded, unquoted, words

Strength: TypeAlias = Literal["update", "no key update", "share", "key share"]

_NESTING: Final = {"(": 1, ")": -1}
_AFTER_WHERE: Final = ("group", "having", "order", "limit")
_AGGREGATE: Final = re.compile(
    r"avg|count|max|min|sum|total|group_concat|string_agg|jsonb?_group_(array|object)"
)
_NAME: Final = re.compile(r'[^\W\d][\w$]*|["`\[].*', re.DOTALL)


class Table(NamedTuple):
    """A table whose rows a query locks."""

    name: str
    alias: str
    """What the query calls it, in quotes if it needs them."""
    key: tuple[str, ...]
    """The columns of its primary key. Without any, the transaction takes the write lock."""


class Lock(NamedTuple):
    """A clause FOR UPDATE."""

    tables: tuple[Table, ...]
    strength: Strength
    is_nowait: bool
    skips_locked: bool


class _Piece(NamedTuple):
    """A token, or all that a pair of parentheses encloses."""

    text: str
    """It begins with the blanks and comments before it."""
    token: str

    @property
    def word(self) -> str:
        return self.token.lower()


class _Query(NamedTuple):
    columns: list[list[_Piece]]
    source: list[_Piece]
    """It begins with FROM."""
    condition: list[_Piece]
    rest: list[_Piece]
    """It begins with GROUP, HAVING, ORDER or LIMIT."""


@lru_cache(maxsize=512)
def with_lock(sql: str, mark: str, lock: Lock, comment: str = "") -> str:
    """Return a statement in which the query that ends with the comment `mark` locks its rows.

    The last such comment counts, and is removed. `comment` precedes the calls.
    """
    tokens = _native.spaced_tokens(sql)
    marks = [at for at, token in enumerate(tokens) if token.strip() == mark]
    if not marks:
        return sql

    end = marks[-1]
    start = _start_of_query(tokens, end)
    before, after = "".join(tokens[:start]), "".join(tokens[end + 1 :])
    if not lock.tables:
        return "".join(tokens[:end]) + after

    query = _parsed(_pieces(tokens[start + 1 : end]))
    rewrite = _wrapped if _can_have_more_columns(query) else _with_calls_in_condition
    return f"{before}{tokens[start]}{rewrite(query, lock, comment)}{after}"


def only_table(sql: str, mark: str) -> Table | None:
    """Return the table, without its key, if the query before the one `mark` has no other."""
    tokens = _native.spaced_tokens(sql)
    marks = [at for at, token in enumerate(tokens) if token.strip() == mark]
    if len(marks) != 1 or words(sql, 1) != ["select"]:
        return None

    start = _start_of_query(tokens, marks[0])
    source = _parsed(_pieces(tokens[start + 1 : marks[0]])).source
    names = [piece.token for piece in source[1:] if piece.word != "as"]
    if len(names) not in {1, 2} or not all(map(_NAME.fullmatch, names)):
        return None
    return Table(unquoted(names[0]), names[-1], ())


def _wrapped(query: _Query, lock: Lock, comment: str) -> str:
    """Return the text after the first SELECT."""
    inner, outer = _labelled(query.columns)

    numbers, calls = count(), list[str]()
    for table in lock.tables:
        labels = [f"dqlite_key_{next(numbers)}" for _ in table.key]
        inner += map(" {} AS {}".format, _key_of(table), labels)
        calls.append(_call(_function_of(lock), lock, table, labels))

    rest = [piece.word for piece in query.rest]
    if "limit" not in rest:
        barrier = " LIMIT -1 OFFSET 0"
    else:
        barrier = "" if "offset" in rest[rest.index("limit") :] else " OFFSET 0"

    where = _where(query, _skipping_terms(lock))
    subquery = f"SELECT{','.join(inner)}{_text(query.source)}{where}{_text(query.rest)}{barrier}"
    return f" {', '.join(outer)} FROM ({subquery}) WHERE {comment}{' AND '.join(calls)}"


def _with_calls_in_condition(query: _Query, lock: Lock, comment: str) -> str:
    """Return the text after the first SELECT."""
    calls = [_call(_function_of(lock), lock, table, _key_of(table)) for table in lock.tables]
    term = comment + " AND ".join(calls)

    # SQLite tests the terms of an AND in any order.
    if skipping := _skipping_terms(lock):
        term = f"CASE WHEN {' AND '.join(skipping)} THEN {term} END"

    columns = ",".join(map(_text, query.columns))
    return f"{columns}{_text(query.source)}{_where(query, [term])}{_text(query.rest)}"


def _labelled(columns: list[list[_Piece]]) -> tuple[list[str], list[str]]:
    """Return the columns of the inner query with unique names, and those of the outer query."""
    # SQLite renames a column of a subquery that has one of these names.
    inner, outer, aliases = list[str](), list[str](), {"true", "false"}
    for number, column in enumerate(columns):
        name = unquoted(column[-1].token)
        quoted = _native.quote_identifier(name)

        # ORDER BY may use an alias, and then means the first column that has it.
        if _has_alias(column) and folded(name) not in aliases:
            aliases.add(folded(name))
            inner.append(_text(column))
            outer.append(f"{quoted} AS {quoted}")
        else:
            value = column[:-2] if _has_alias(column) else column
            inner.append(f"{_text(value)} AS dqlite_{number}")
            outer.append(f"dqlite_{number} AS {quoted}")
    return inner, outer


def _where(query: _Query, terms: list[str]) -> str:
    if query.condition:
        terms = [f"({_text(query.condition).lstrip()})", *terms]
    return f" WHERE {' AND '.join(terms)}" if terms else ""


def _skipping_terms(lock: Lock) -> list[str]:
    tables = [table for table in lock.tables if table.key and lock.skips_locked]
    return [f"NOT {_call(_native.IS_LOCKED, lock, table, _key_of(table))}" for table in tables]


def _function_of(lock: Lock) -> str:
    return _native.LOCK_NOWAIT if lock.is_nowait else _native.LOCK


def _key_of(table: Table) -> list[str]:
    return [f"{table.alias}.{_native.quote_identifier(column)}" for column in table.key]


def _call(function: str, lock: Lock, table: Table, values: list[str]) -> str:
    arguments = [_literal(lock.strength), _literal(table.name)]
    for column, value in zip(table.key, values, strict=True):
        arguments += [_literal(column), value]
    return f"{function}({', '.join(arguments)})"


def _literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def _text(pieces: list[_Piece]) -> str:
    return "".join(piece.text for piece in pieces)


# Reading a query.


def _start_of_query(tokens: list[str], end: int) -> int:
    """Return the place of the SELECT whose query ends before this place."""
    depth = 0
    for at in reversed(range(end)):
        word = tokens[at].strip().lower()
        depth -= _NESTING.get(word, 0)
        if depth == 0 and word == "select":
            return at

    text = f"FOR UPDATE follows no SELECT in {''.join(tokens)!r}"
    raise ValueError(text)


def _pieces(tokens: list[str]) -> list[_Piece]:
    """Group the tokens. Comments after the last one are left out."""
    pieces, gathered, depth = list[_Piece](), list[str](), 0
    for spaced in tokens:
        token = spaced.strip()
        gathered.append(spaced)
        depth += _NESTING.get(token, 0)
        if depth == 0 and not token.startswith(("--", "/*")):
            pieces.append(_Piece("".join(gathered), token))
            gathered.clear()
    return pieces


def _parsed(pieces: list[_Piece]) -> _Query:
    """Split what follows a SELECT into its clauses."""
    lower = [piece.word for piece in pieces]

    def find(wanted: tuple[str, ...], end: int) -> int:
        # `IS DISTINCT FROM` begins no clause.
        places = (at for at in range(1, end) if lower[at] in wanted and lower[at - 1] != "distinct")
        return next(places, end)

    rest = find(_AFTER_WHERE, len(pieces))
    where = find(("where",), rest)
    source = find(("from",), where)

    columns: list[list[_Piece]] = [[]]
    for piece in pieces[:source]:
        if piece.word == ",":
            columns.append([])
        else:
            columns[-1].append(piece)
    return _Query(columns, pieces[source:where], pieces[where + 1 : rest], pieces[rest:])


def _can_have_more_columns(query: _Query) -> bool:
    """Return whether each row of the result is one of its tables, and each column has a name."""
    is_grouped = any(piece.word in {"group", "having"} for piece in query.rest)
    if is_grouped or query.columns[0][0].word in {"distinct", "all"}:
        return False
    return all(_has_name(column) and not _has_aggregate(column) for column in query.columns)


def _has_name(column: list[_Piece]) -> bool:
    is_column = all(piece.word == "." for piece in column[1::2])
    return _has_alias(column) or (is_column and _NAME.fullmatch(column[-1].token) is not None)


def _has_alias(column: list[_Piece]) -> bool:
    return len(column) > 1 and column[-2].word == "as"


def _has_aggregate(column: list[_Piece]) -> bool:
    """Return whether an aggregate function is called outside of a subquery."""
    tokens = words(_text(column))
    depth, subquery_depth = 0, None
    for at, word in enumerate(tokens):
        depth += _NESTING.get(word, 0)
        if subquery_depth is not None and depth >= subquery_depth:
            continue

        subquery_depth = depth if word in {"select", "with"} else None
        if _AGGREGATE.fullmatch(word) and tokens[at + 1 : at + 2] == ["("]:
            # With several arguments, these are PostgreSQL's GREATEST and LEAST.
            is_scalar = word in {"max", "min"} and _has_several_arguments(tokens[at + 1 :])
            if not is_scalar:
                return True
    return False


def _has_several_arguments(tokens: list[str]) -> bool:
    """Return whether the call has them whose opening parenthesis is the first token."""
    depth = 0
    for token in tokens:
        depth += _NESTING.get(token, 0)
        if depth == 0:
            break
        if depth == 1 and token == ",":  # noqa: S105 - no password
            return True
    return False
