"""The locks of ``with_for_update()``.

An engine compiles a statement once, but each connection has its own isolation level. So the
compiler only ends each such query with a numbered mark. Before the statement runs, the marks become
calls that lock rows, or are removed, and the transaction takes the write lock.
"""

from __future__ import annotations

from typing import Any, Final, cast

from sqlalchemy import sql
from sqlalchemy.sql import expression
from sqlalchemy.sql.selectable import FromGrouping
from sqlalchemy.sql.util import surface_selectables_only

from dqlite._frameworks.locking import Lock, Strength, Table, with_lock
from dqlite.sqlalchemy import _private

_STRENGTHS: Final[dict[tuple[bool, bool], Strength]] = {
    (False, False): "update",
    (False, True): "no key update",
    (True, False): "share",
    (True, True): "key share",
}
"""By the arguments ``read`` and ``key_share``, as on PostgreSQL."""

_WITHOUT_OWN_ROWS: Final = (
    expression.Join,
    FromGrouping,
    expression.CTE,
    expression.FunctionElement,
    expression.TableValuedAlias,
    expression.Values,
)
"""PostgreSQL locks nothing for these. The tables of a join count for themselves."""


def mark(number: int) -> str:
    """Return the text that ends the query with this lock."""
    return f" /* dqlite: FOR UPDATE {number} */"


def without_marks(statement: str, locks: tuple[Lock, ...]) -> str:
    """Return the text that SQLite's own dialect has."""
    for number in range(len(locks)):
        statement = statement.replace(mark(number), "")
    return statement


def with_locks(statement: str, locks: tuple[Lock, ...]) -> str:
    """Return the text that locks the rows."""
    for number, lock in enumerate(locks):
        # SQLAlchemy repeats the compiled text of an operand, as for a type's `bind_expression`.
        for _ in range(statement.count(mark(number))):
            statement = with_lock(statement, mark(number).strip(), lock)
    return statement


def lock_of(compiler: Any, select: Any) -> Lock:
    """Return the lock of the query that is being compiled."""
    options = _private.lock_options(select)
    sources = _private.current_sources(compiler)
    if options.of:
        sources = {source for one in options.of for source in _surface(one)}

    # All statements lock the tables of a join in one order.
    tables = {_table_of(compiler, source) for source in sources if _has_rows_to_lock(source)}
    return Lock(
        tuple(sorted(tables)),
        _STRENGTHS[bool(options.read), bool(options.key_share)],
        is_nowait=bool(options.nowait),
        skips_locked=bool(options.skip_locked),
    )


def _surface(element: Any) -> Any:
    """Return the tables of an entity, or the table of a column."""
    find: Any = surface_selectables_only
    return find(element)


def _has_rows_to_lock(source: Any) -> bool:
    if isinstance(source, _WITHOUT_OWN_ROWS):
        return False

    # With `joinedload` and a limit, the ORM repeats the clause around its subquery.
    inner = getattr(source, "element", None)
    return not (isinstance(inner, sql.Select) and _private.lock_options(inner) is not None)


def _table_of(compiler: Any, source: Any) -> Table:
    table: Any = source
    while isinstance(table, expression.Alias):
        table = cast("Any", table).element

    if not isinstance(table, expression.TableClause) or table.schema not in {None, "main"}:
        return Table("", "", ())

    alias = compiler.process(source, ashint=True, use_schema=False)
    return Table(str(table.name), alias, tuple(str(column.name) for column in table.primary_key))
