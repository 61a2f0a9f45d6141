# pyright: basic
"""Reads and writes the rows of a table in chunks, in the common form of `values`.

It uses no manager and makes no object. So no manager hides a row, no ``auto_now`` or ``pre_save``
changes a value, and no signal is sent.
"""

from __future__ import annotations

import reprlib
from collections.abc import Iterator, Sequence
from typing import Any, Final, Literal, NamedTuple

from django.core.management.base import CommandError
from django.db import DataError, IntegrityError
from django.db.models import AutoField

from dqlite.django._copy.databases import Database, Row
from dqlite.django._copy.values import Codec

_MAX_CHUNK_ROWS: Final = 1000
_MAX_CHUNK_BYTES: Final = 4 << 20
_SMALL_ROW_BYTES: Final = _MAX_CHUNK_BYTES // _MAX_CHUNK_ROWS

_OF_ANY_SIZE: Final = {"BinaryField", "CharField", "JSONField", "TextField", "custom"}

_REFUSALS: Final = (DataError, IntegrityError, OverflowError, ValueError)
"""The last two come from drivers, for a large integer and for a NUL."""

_MEND: Final = "Change that row in the source"

_shown: Final = reprlib.Repr()
_shown.maxstring = _shown.maxother = 80


class Column(NamedTuple):
    """The column of a field in one database."""

    name: str
    field: Any
    kind: str
    """See `values.kind_of`."""
    codec: Codec


class Table:
    """The table of a model in one database."""

    def __init__(self, database: Database, model: Any, name: str, columns: list[Column]) -> None:
        self.database, self.model, self.name, self.columns = database, model, name, columns
        self.quoted_name = database.quoted(name)

    def count(self) -> int:
        """Return the number of rows."""
        return self.database.execute(f"SELECT count(*) FROM {self.quoted_name}")[0][0]

    def chunks(self) -> Iterator[list[Row]]:
        """Yield all rows, in any order."""
        database = self.database
        selected = [
            database.selected(it.name, is_json=it.kind == "JSONField") for it in self.columns
        ]
        query = f"SELECT {', '.join(selected)} FROM {self.quoted_name}"

        try:
            for condition, size in self._parts():
                for rows in database.chunks(query + condition, size):
                    yield self._converted(rows, "read")
        except DataError as error:  # such as the date 'infinity'
            text = f"cannot read a value of {self.name} in {database.alias!r}: {error}"
            raise CommandError(text) from error

    def _parts(self) -> list[tuple[str, int]]:
        """Return conditions that divide the rows by size, each with the rows of its chunks.

        So a thousand photos in a row do not fill the memory, and one photo slows no other row.
        """
        sizes = [self.database.size_of(it.name) for it in self.columns if it.kind in _OF_ANY_SIZE]
        size = " + ".join(f"coalesce({it}, 0)" for it in sizes)
        query = f"SELECT max({size}) FROM {self.quoted_name}"

        largest = (self.database.execute(query)[0][0] or 0) if sizes else 0
        if largest <= _SMALL_ROW_BYTES:
            return [("", _MAX_CHUNK_ROWS)]
        return [
            (f" WHERE {size} <= {_SMALL_ROW_BYTES}", _MAX_CHUNK_ROWS),
            (f" WHERE {size} > {_SMALL_ROW_BYTES}", max(1, _MAX_CHUNK_BYTES // largest)),
        ]

    def comparable(self, rows: list[Row]) -> list[Row]:
        """Return rows whose ``repr`` is the same in each database."""
        return self._converted(rows, "comparable")

    def insert(self, rows: list[Row]) -> None:
        """Insert rows; the error names the one that the database refuses."""
        database, names = self.database, [column.name for column in self.columns]
        prepared = self._converted(rows, "write")

        database.execute("SAVEPOINT chunk")
        try:
            database.insert(self.name, names, prepared)
        except _REFUSALS:
            database.execute("ROLLBACK TO SAVEPOINT chunk")
            for row, params in zip(rows, prepared, strict=True):
                try:
                    database.insert(self.name, names, [params])
                except _REFUSALS as error:
                    reason = str(error).partition("\n")[0]
                    text = f"{database.alias!r} refuses {self.describe(row)}: {reason}. {_MEND}"
                    raise CommandError(text) from error
        database.execute("RELEASE SAVEPOINT chunk")

    def continue_sequence(self, source: Table) -> None:
        """Let new rows get no id that the source has given out, also to a row that is deleted."""
        for column, old in zip(self.columns, source.columns, strict=True):
            if not isinstance(column.field, AutoField):
                continue

            query = f"SELECT max({self.database.quoted(column.name)}) FROM {self.quoted_name}"
            largest = self.database.execute(query)[0][0] or 0
            last = max(largest, source.database.last_id(source.name, old.name))
            if last > self.database.last_id(self.name, column.name):
                self.database.set_last_id(self.name, column.name, last)

    def describe(self, row: Row) -> str:
        """Name a row by its primary key."""
        key = self.model._meta.pk_fields  # noqa: SLF001 - documented
        pairs = zip(self.columns, row, strict=True)
        parts = [f"{column.name}={value}" for column, value in pairs if column.field in key]
        return f"the row {', '.join(parts)} of {self.name}"

    def _converted(
        self, rows: Sequence[Row], step: Literal["read", "write", "comparable"]
    ) -> list[Row]:
        steps = [getattr(column.codec, step) for column in self.columns]
        needed = [(index, convert) for index, convert in enumerate(steps) if convert is not None]

        converted: list[Row] = []
        for row in rows:
            values = list(row)
            for index, convert in needed:
                if values[index] is None:
                    continue
                try:
                    values[index] = convert(values[index])
                except Exception as error:  # a custom field may raise anything
                    text = (
                        f"cannot copy {_shown.repr(row[index])} in the column "
                        f"{self.columns[index].name} of {self.describe(row)}: "
                        f"{type(error).__name__}: {error}. {_MEND}"
                    )
                    raise CommandError(text) from error
            converted.append(values)
        return converted
