"""Reads from SQLite's program for a statement which tables it writes, also through triggers."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from dqlite import _native

_KEEPS_ROW: Final = 0x40
"""SQLite's OPFLAG_ISNOOP, which marks the ``Delete`` of an UPDATE that keeps the row id."""
_IS_NEW: Final = 0x10
"""SQLite's OPFLAG_P2ISREG: ``OpenWrite`` names no page, because the statement creates that page."""


class Writes(NamedTuple):
    """What a statement may do to the schema ``main``."""

    root_pages: set[int]
    """Those of the tables and indexes that it writes, empties or drops."""
    removes_keys: bool
    """Whether it may remove a row id or an entry of an index, to which other rows may refer."""


def explanation(sql: str) -> tuple[str, Any]:
    """Return the query for the program of a statement, and its parameters.

    Never explain a PRAGMA: it acts when it is prepared.
    """
    names = _native.parameters(sql)
    nulls = dict.fromkeys(names) if any(names) else (None,) * len(names)
    return f"EXPLAIN {sql}", nulls


def writes_of(program: Iterable[Sequence[Any]]) -> Writes:
    """Return what a statement writes, from the rows of its `explanation`."""
    pages: set[int] = set()
    removes_keys = False
    for _, opcode, p1, p2, p3, _, p5, *_ in program:
        if opcode == "OpenWrite" and p3 == 0 and not p5 & _IS_NEW:  # 0 is the schema `main`
            pages.add(p2)
        elif (opcode == "Clear" and p2 == 0) or (opcode == "Destroy" and p3 == 0):
            pages.add(p1)
            removes_keys = True
        elif opcode == "IdxDelete" or (opcode == "Delete" and not p2 & _KEEPS_ROW):
            removes_keys = True
    return Writes(pages, removes_keys)
