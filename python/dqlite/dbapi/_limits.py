"""The limits that `Connection.getlimit` reports. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dqlite import exceptions
from dqlite.dbapi._adapters import MAX_VARIABLES

_NAMES: Final = """
    LENGTH SQL_LENGTH COLUMN EXPR_DEPTH COMPOUND_SELECT VDBE_OP FUNCTION_ARG ATTACHED
    LIKE_PATTERN_LENGTH VARIABLE_NUMBER TRIGGER_DEPTH WORKER_THREADS
""".split()  # noqa: SIM905 - a table of words
"""SQLite's limits, in the order of their numbers."""

_LOWER: Final = {
    "LENGTH": 480 << 20,
    "SQL_LENGTH": 4 << 20,
    "VARIABLE_NUMBER": MAX_VARIABLES,
    "WORKER_THREADS": 0,
}
"""What nodes and this package allow, where that is less than SQLite does."""


def limit(category: int, compile_options: Iterable[str]) -> int:
    """Return a limit of a server whose SQLite has these options."""
    if category not in range(len(_NAMES)):
        text = "'category' is out of bounds"
        raise exceptions.ProgrammingError(text, outcome="not_sent")
    name = _NAMES[category]
    values = dict(option.split("=", 1) for option in compile_options if "=" in option)
    built_in = int(values[f"MAX_{name}"], 0)
    return min(built_in, _LOWER.get(name, built_in))
