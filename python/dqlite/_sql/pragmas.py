"""PRAGMAs that applications send to SQLite and that a dqlite server refuses.

Nodes accept the everyday ones. For upstream servers, the client runs the same
substitutes. `busy_timeout` sets an option of the client.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from dqlite import _native
from dqlite._sql.text import pragma


class Replacement(NamedTuple):
    """A statement that has the effect of an accepted PRAGMA."""

    sql: str
    busy_timeout: float | None = None
    """The new busy timeout of the connection in seconds, if the PRAGMA sets it."""


def explain(sql: str, refusal: str) -> str:
    """Return the error text of a PRAGMA that is not accepted. Our nodes give the reason."""
    name, _ = _parse(sql)
    return f"PRAGMA {name} is {refusal}"


def replace(sql: str, busy_timeout: float) -> Replacement | None:
    """Return the replacement of a refused PRAGMA, or None if it cannot be accepted."""
    name, value = _parse(sql)
    if name == "busy_timeout":
        return _busy_timeout(value, busy_timeout)
    substitute = _native.pragma_substitute(sql)
    return None if substitute is None else Replacement(substitute)


def _parse(sql: str) -> tuple[str, str | None]:
    """Return name and value of a PRAGMA in lower case."""
    found = pragma(sql)
    return ("", None) if found is None else (found.name, found.value)


def _busy_timeout(value: str | None, seconds: float) -> Replacement:
    """Read or set the busy timeout, which is in milliseconds in SQL."""
    milliseconds = round(seconds * 1000)
    if value is None:
        return Replacement(f"SELECT {milliseconds} AS timeout")
    number = re.match(r"[+-]?\d+", value)
    milliseconds = max(int(number[0]), 0) if number is not None else 0
    return Replacement(f"SELECT {milliseconds} AS timeout", milliseconds / 1000)
