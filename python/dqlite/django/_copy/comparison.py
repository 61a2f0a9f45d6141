# pyright: basic
"""Compares two tables in constant memory, whatever order their rows come in."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from hashlib import blake2b
from typing import Final

from dqlite.django._copy.databases import Row
from dqlite.django._copy.table import Table

_GROUPS: Final = 1024


class Checksum:
    """The sums of the rows' hashes. The rows of a group whose sums differ fit in memory."""

    def __init__(self) -> None:
        self.sums: Counter[int] = Counter()

    def add(self, table: Table, rows: list[Row]) -> None:
        """Include rows of this table."""
        for number in _hashes(table, rows):
            self.sums[number % _GROUPS] += number


def checksum_of(table: Table) -> Checksum:
    """Read a whole table."""
    checksum = Checksum()
    for rows in table.chunks():
        checksum.add(table, rows)
    return checksum


def difference(source: Table, expected: Checksum, target: Table, found: Checksum) -> str:
    """Name a row that only one of two tables has in this form. Their checksums must differ."""
    group = next(it for it in range(_GROUPS) if expected.sums[it] != found.sums[it])
    old, new = _group(source, group), _group(target, group)

    if lost := old - new:
        return f"{min(lost)[1]} is missing or has other values in {target.database.alias!r}"
    return f"{min(new - old)[1]} is new or has other values in {target.database.alias!r}"


def _group(table: Table, group: int) -> Counter[tuple[int, str]]:
    found: Counter[tuple[int, str]] = Counter()
    for rows in table.chunks():
        for row, number in zip(rows, _hashes(table, rows), strict=True):
            if number % _GROUPS == group:
                found[number, table.describe(row)] += 1
    return found


def _hashes(table: Table, rows: list[Row]) -> Iterator[int]:
    for row in table.comparable(rows):
        yield int.from_bytes(blake2b(repr(row).encode(), digest_size=16).digest(), "big")
