# pyright: basic
"""The locks of ``select_for_update()``.

Django ends such a query with a mark. At READ COMMITTED, the compiler turns the mark into calls that
lock the rows. A cursor does so for raw SQL on the table of one model. For any other mark, it takes
the write lock.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from django.apps import apps

from dqlite import _native
from dqlite._frameworks import locking
from dqlite._frameworks.locking import Lock, Table
from dqlite._sql.text import unquoted

FOR_UPDATE: Final = "/* FOR UPDATE */"
"""The mark. It stays before the calls, because the tests of packages look for it."""

_WITH_CALLS: Final = f"{FOR_UPDATE} {_native.LOCK}"
_NO_KEY, _NOWAIT, _SKIP_LOCKED = "/* NO KEY */ ", "/* NOWAIT */ ", "/* SKIP LOCKED */ "


def mark(*, no_key: bool, nowait: bool, skip_locked: bool) -> str:
    """Return the mark, after the comments for these options."""
    return _NO_KEY * no_key + _NOWAIT * nowait + _SKIP_LOCKED * skip_locked + FOR_UPDATE


def has_mark(sql: str) -> bool:
    """Return whether a statement asks for a lock, and has no calls that take it."""
    return FOR_UPDATE in sql and sql.count(FOR_UPDATE) > sql.count(_WITH_CALLS)


def with_lock(sql: str, lock: Lock) -> str:
    """Return a query that locks its rows. Its own mark follows those of its subqueries."""
    no_key = lock.strength == "no key update"
    comment = mark(no_key=no_key, nowait=lock.is_nowait, skip_locked=lock.skips_locked)
    return locking.with_lock(sql, FOR_UPDATE, lock, f"{comment} ")


def raw_with_lock(sql: str) -> str:
    """Return raw SQL that locks its rows, if it reads one model's table; else the same text."""
    table = locking.only_table(sql, FOR_UPDATE)
    if table is None:
        return sql

    key = _primary_key(table.name, apps.get_models(include_auto_created=True))
    comments = {f"{token.strip()} " for token in _native.spaced_tokens(sql)}
    lock = Lock(
        (table._replace(key=key),),
        "no key update" if _NO_KEY in comments else "update",
        is_nowait=_NOWAIT in comments,
        skips_locked=_SKIP_LOCKED in comments,
    )
    return with_lock(sql, lock) if key else sql


def lock_of(compiler: Any) -> Lock:
    """Return the lock of the query that is being compiled. Without ``of``, it has all tables."""
    query, quote = compiler.query, compiler.connection.ops.quote_name
    named = compiler.get_select_for_update_of_arguments() if query.select_for_update_of else []
    wanted = {quote(alias) for alias in named}

    tables = [
        Table(unquoted(source.table_name), quote(alias), _key_of_source(query, source))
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


def _key_of_source(query: Any, source: Any) -> tuple[str, ...]:
    """Return the primary key of a table or a join in the query."""
    field = getattr(source, "join_field", None)
    models = getattr(field, "related_model", None), getattr(field, "model", None), query.model
    return _primary_key(source.table_name, models)


def _primary_key(table: str, models: Iterable[Any]) -> tuple[str, ...]:
    """Return the columns of a table's key; none if none of these models has that table."""
    for model in models:
        meta = None if model is None else model._meta  # noqa: SLF001 - documented
        if meta is not None and meta.db_table == table:
            return tuple(unquoted(part.column) for part in meta.pk_fields)
    return ()
