# pyright: basic
"""Refuses a target in which a copy would replace or harm rows of the user's."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from django.core.management.base import CommandError

from dqlite.django._copy.databases import Database
from dqlite.django._copy.plan import Pairs
from dqlite.django._migrations import made_rows

_MAX_NAMED_TABLES: Final = 5


def refuse_other_rows(source: Database, target: Database, pairs: Pairs) -> None:
    """Raise unless each table of the target is empty, or as ``migrate`` has left it."""
    tables = sorted(made_rows.with_other_rows(target.connection, [new.name for _, new in pairs]))
    if not tables:
        return

    named = ", ".join(tables[:_MAX_NAMED_TABLES])
    if len(tables) > _MAX_NAMED_TABLES:
        named += f" and {len(tables) - _MAX_NAMED_TABLES} more"

    text = (
        f"{target.alias!r} has rows that may be yours, in {named}. The copy replaces only what "
        f"`migrate` has recorded as its own. {_advice(source, target, pairs, tables)}"
    )
    raise CommandError(text)


def _advice(source: Database, target: Database, pairs: Pairs, tables: Sequence[str]) -> str:
    """Offer no command that deletes the real data of a user who has swapped the aliases."""
    start_anew = f"{target.alias!r} a new database, and run `manage.py migrate` on it"
    check_order = f"Check that the source comes first. If it does, give {start_anew}"

    if not any(made_rows.with_other_rows(source.connection, [old.name for old, _ in pairs])):
        return f"The source {source.alias!r} has only the rows of `migrate`. {check_order}"

    in_source = sum(old.count() for old, _ in pairs)
    in_target = sum(new.count() for _, new in pairs)
    if in_target > in_source:
        return (
            f"The target has {in_target:,} rows, and the source {source.alias!r} only "
            f"{in_source:,}. {check_order}"
        )

    emptying = f"run `manage.py flush --database {target.alias}`"
    if kept := sorted(set(tables) - made_rows.flushed_tables(target.connection)):
        emptying += f", and then delete the rows of {', '.join(kept)}, which `flush` leaves"
    return f"Give {start_anew}. Or, if all its rows may be deleted, {emptying}"


def refuse_references(target: Database, names: Sequence[str]) -> None:
    """Protect the rows of other tables: a cascade would delete them, or their ids would mislead."""
    for table in target.referring_tables(names):
        if target.execute(f"SELECT 1 FROM {table} LIMIT 1"):
            text = (
                f"{target.alias!r} has rows in {table}, which is not copied, but refers to a table "
                "that is. Move these rows elsewhere until the copy is done"
            )
            raise CommandError(text)
