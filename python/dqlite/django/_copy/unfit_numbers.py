# pyright: basic
"""Finds the numbers in PostgreSQL that SQLite would change, before a copy begins."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from django.core.management.base import CommandError

from dqlite.django._copy.table import Table
from dqlite.django._copy.values import SQLITE_DIGITS

_DIGITS: Final = "length(trim(BOTH '0' FROM translate({0}::text, '-.', '')))"
_IS_UNFIT: Final = {
    "DecimalField": f"{{0}} = 'NaN' OR {_DIGITS} > {SQLITE_DIGITS}",
    "FloatField": "{0} = 'NaN'",
}


def refuse_unfit_numbers(tables: Sequence[Table]) -> None:
    """Raise an error that names each column with such numbers."""
    found = [line for table in tables for line in _unfit_columns(table)]
    if found:
        text = (
            f"SQLite keeps {SQLITE_DIGITS} digits of a decimal, and no NaN. Change these values in "
            f"the source, or give their columns another type: {'; '.join(found)}"
        )
        raise CommandError(text)


def _unfit_columns(table: Table) -> list[str]:
    columns = [column for column in table.columns if column.kind in _IS_UNFIT]
    if not columns:
        return []

    aggregates = []
    for column in columns:
        name = table.database.quoted(column.name)
        only_unfit = f"FILTER (WHERE {_IS_UNFIT[column.kind].format(name)})"
        aggregates += f"count(*) {only_unfit}", f"min({name}) {only_unfit}::text"
    (row,) = table.database.execute(f"SELECT {', '.join(aggregates)} FROM {table.quoted_name}")

    return [
        f"{table.name}.{column.name} has {count:,}, such as {example}"
        for column, count, example in zip(columns, row[::2], row[1::2], strict=True)
        if count
    ]
