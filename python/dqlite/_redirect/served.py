"""Tells the connections and cursors of a redirected path from those of a file."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from dqlite._redirect._private import ORIGINALS

_LINK_FIELDS: Final = tuple(
    (native, members["row_factory"])
    for native, members in ORIGINALS.items()
    if "row_factory" in members  # another interpreter or binding may differ, and gets no links
)
"""Where a real object of ``sqlite3`` has its link. A subclass with ``__slots__`` has no other room.

C code never calls a link as a row factory, because the object's own connection is closed.
"""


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
    fields, link_class, served_class = _LINK_FIELDS, Link, Served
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


def set_link(native: Any, instance: object, link: Link) -> None:
    """Link an instance of `native`. The ``__init__`` of that class removes the link again."""
    ORIGINALS[native]["row_factory"].__set__(instance, link)


def is_of(kind: Any, instance: object) -> bool:
    """Unlike ``isinstance``, this does not believe the ``__class__`` of our own objects."""
    return issubclass(type(instance), kind)
