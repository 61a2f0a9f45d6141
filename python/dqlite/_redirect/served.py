"""Tells the connections and cursors of a redirected path from those of a file."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from dqlite._redirect._private import LINK_FIELDS


class Served:
    """The base of our own connections and cursors for a redirected path."""

    __slots__ = ()


class Link(NamedTuple):
    """Leads from an instance of a program's subclass to the object that does its work."""

    served: Any
    connection: Any = None
    """For a cursor, the connection that the program has given."""


def _lookups() -> tuple[Callable[[object], Link | None], Callable[[object], Any]]:
    """Return functions that use no global and no builtin; `members` gives the reason."""
    fields, link_class, served_class = LINK_FIELDS, Link, Served
    type_of, is_subclass = type, issubclass

    def link_of(instance: object) -> Link | None:
        """Return the link of a real object of ``sqlite3``, if it has one."""
        for native, field in fields:
            if is_subclass(type_of(instance), native):
                link = field.__get__(instance)
                return link if type_of(link) is link_class else None
        return None

    def served_by(instance: object) -> Any:
        """Return our connection or cursor that does the work of an object; None for a file."""
        if (link := link_of(instance)) is not None:
            return link.served
        return instance if is_subclass(type_of(instance), served_class) else None

    return link_of, served_by


link_of, served_by = _lookups()


def is_of(kind: Any, instance: object) -> bool:
    """Unlike ``isinstance``, this does not believe the ``__class__`` of our own objects."""
    return issubclass(type(instance), kind)
