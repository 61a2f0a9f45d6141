# pyright: basic
"""The locks of ``select_for_update()``.

Django ends such a query with a mark. At READ COMMITTED, the compiler turns the mark into calls that
lock the rows. For any other mark, as in raw SQL, a cursor takes the write lock.
"""

from __future__ import annotations

from typing import Any, Final

from dqlite import _native
from dqlite._frameworks import locking
from dqlite._frameworks.locking import Lock, Table
from dqlite._sql.text import unquoted

FOR_UPDATE: Final = "/* FOR UPDATE */"
"""The mark. It stays before the calls, because the tests of packages look for it."""

_WITH_CALLS: Final = f"{FOR_UPDATE} {_native.LOCK}"


def has_mark(sql: str) -> bool:
    """Return whether a statement asks for a lock, and has no calls that take it."""
    return FOR_UPDATE in sql and sql.count(FOR_UPDATE) > sql.count(_WITH_CALLS)


def with_lock(sql: str, lock: Lock) -> str:
    """Return a query that locks its rows. Its own mark follows those of its subqueries."""
    return locking.with_lock(sql, FOR_UPDATE, lock, f"{FOR_UPDATE} ")


def lock_of(compiler: Any) -> Lock:
    """Return the lock of the query that is being compiled. Without ``of``, it has all tables."""
    query, quote = compiler.query, compiler.connection.ops.quote_name
    named = compiler.get_select_for_update_of_arguments() if query.select_for_update_of else []
    wanted = {quote(alias) for alias in named}

    tables = [
        Table(unquoted(source.table_name), quote(alias), _primary_key(query, source))
        for alias, source in query.alias_map.items()
        if query.alias_refcount[alias] and (not wanted or quote(alias) in wanted)
    ]
    if not wanted:
        tables += [Table(unquoted(name), quote(name), ()) for name in query.extra_tables]

    return Lock(
        tuple(tables),
        "no key update" if query.select_for_no_key_update else "update",
        is_nowait=query.select_for_update_nowait,
        skips_locked=query.select_for_update_skip_locked,
    )


def _primary_key(query: Any, source: Any) -> tuple[str, ...]:
    """Return the columns of a table or a join in the query; none if no model has that table."""
    field = getattr(source, "join_field", None)
    for model in getattr(field, "related_model", None), getattr(field, "model", None), query.model:
        meta = None if model is None else model._meta  # noqa: SLF001 - documented
        if meta is not None and meta.db_table == source.table_name:
            return tuple(unquoted(part.column) for part in meta.pk_fields)
    return ()
