# pyright: basic
"""Tells the rows that ``migrate`` has made from all others, which a copy must not replace.

No database records who has made a row, and any migration or receiver of ``post_migrate`` may make
some. So this module asks ``migrate`` itself, by a `trial`, and compares the rows. It ignores ids
and times, and what differs between two trials, such as a random token.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import cached_property
from typing import Final

from django.core.management.base import CommandError
from django.db import DEFAULT_DB_ALIAS, router

from dqlite.django._copy import trial
from dqlite.django._copy.plan import Catalog, table_in
from dqlite.django._copy.table import Table

Counts = dict[Table, int]
Rows = list[tuple[str, ...]]
"""The values that a run of ``migrate`` would repeat, as text."""

_VARYING: Final = {
    *("AutoField", "BigAutoField", "SmallAutoField", "UUIDField"),
    *("DateField", "DateTimeField", "TimeField"),
}


class _TrialError(Exception):
    """``migrate`` has failed in memory."""


class MigratedRows:
    """What ``migrate`` makes in the tables of the target. Each trial runs once at most."""

    def __init__(self, tables: Sequence[Table], of_source: Sequence[Table]) -> None:
        self._tables, self._of_source = tables, of_source

    def refuse_others(self) -> None:
        """Raise unless ``migrate`` makes each row of the tables."""
        alias = self._tables[0].database.alias
        counts = {table: count for table in self._tables if (count := table.count())}

        try:
            others = self._with_other_rows(counts)
        except _TrialError as error:
            text = (
                f"cannot tell whether `migrate` has made the rows of {alias!r}, because it fails "
                f"on an SQLite database in memory: {error}. {self._advice(counts)}"
            )
            raise CommandError(text) from error

        if others:
            text = (
                f"{alias!r} has rows that `migrate` does not make, in {', '.join(others)}. "
                f"{self._advice(counts)}"
            )
            raise CommandError(text)

    def _with_other_rows(self, counts: Counts) -> list[str]:
        """Each trial clears some tables, and the next one runs only if others remain."""
        if counts:
            counts = _other_rows(counts, self._after_flush)
        if counts:
            counts = _other_rows(counts, self._made)
        if counts and all(count <= len(self._made[table]) for table, count in counts.items()):
            counts = _other_rows(counts, self._made, self._made_again)
        return [table.name for table in counts]

    def _advice(self, counts: Counts) -> str:
        """Offer no command that deletes the real data of a user who has swapped the aliases."""
        source, target = self._of_source[0].database.alias, self._tables[0].database.alias
        old, new = sum(table.count() for table in self._of_source), sum(counts.values())

        if new > old:
            return (
                f"The target {target!r} has {new:,} rows, and the source {source!r} only {old:,}. "
                "Check the order of the aliases: the source comes first, and the target must be new"
            )
        return (
            f"If all rows of {target!r} may be deleted, run `manage.py flush --database {target}`, "
            "and empty the tables of unmanaged models yourself"
        )

    @cached_property
    def _after_flush(self) -> dict[Table, Rows]:
        """Many projects have only content types and permissions, and migrations take minutes."""
        try:
            return _trial(self._tables, runs_migrations=False)
        except _TrialError:  # a receiver of `post_migrate` may need the rows of a migration
            return {table: [] for table in self._tables}

    @cached_property
    def _made(self) -> dict[Table, Rows]:
        return _trial(self._tables, runs_migrations=True)

    @cached_property
    def _made_again(self) -> dict[Table, Rows]:
        return _trial(self._tables, runs_migrations=True)


def _trial(tables: Sequence[Table], *, runs_migrations: bool) -> dict[Table, Rows]:
    """Return the rows that ``migrate`` makes in each of the tables."""
    target = tables[0].database.alias

    # Some data migrations skip other aliases than the default one, and some fail on them.
    fits_default = all(router.allow_migrate_model(DEFAULT_DB_ALIAS, it.model) for it in tables)
    alias = DEFAULT_DB_ALIAS if fits_default else target

    made: dict[Table, Rows] = {table: [] for table in tables}
    try:
        with trial.migrated(alias, runs_migrations=runs_migrations) as scratch:
            catalog = Catalog(scratch)
            for table in tables:
                if stored := catalog.find(table.model):
                    kinds = {column.field: column.kind for column in table.columns}
                    made[table] = _rows(table_in(scratch, table.model, stored, kinds))
    except Exception as error:  # a migration may raise anything
        text = f"{type(error).__name__}: {error}"
        raise _TrialError(text) from error
    return made


def _other_rows(
    counts: Counts, made: dict[Table, Rows], again: dict[Table, Rows] | None = None
) -> Counts:
    """Keep the tables with a row that is not among those of the trial."""
    return {
        table: count
        for table, count in counts.items()
        if count > len(made[table])
        or not _are_among(_rows(table), made[table], (again or made)[table])
    }


def _are_among(rows: Rows, made: Rows, again: Rows) -> bool:
    """Return whether each row is one of `made`, in the columns in which two trials agree."""
    stable = [
        index
        for index in range(len(made[0]))
        if Counter(row[index] for row in made) == Counter(row[index] for row in again)
    ]

    found = Counter(tuple(row[index] for index in stable) for row in rows)
    expected = Counter(tuple(row[index] for index in stable) for row in made)
    return found <= expected


def _rows(table: Table) -> Rows:
    kept = [
        index
        for index, column in enumerate(table.columns)
        if column.kind not in _VARYING and not column.field.is_relation
    ]
    return [
        tuple(repr(row[index]) for index in kept)
        for chunk in table.chunks()
        for row in table.comparable(chunk)
    ]
