"""Tells the connections and cursors of a redirected path from those of a file."""

from __future__ import annotations

from typing import Any


def served_by(instance: object) -> Any:
    """Return our connection or cursor that does the work of an object; None for a file."""
    # The class is asked first: a program's `__getattr__` may answer any name.
    if not hasattr(type(instance), "_dqlite_served"):
        return None
    return object.__getattribute__(instance, "_dqlite_served")
