"""Resets objects in a forked child process, before any other code runs there."""

from __future__ import annotations

import weakref
from typing import Final, Protocol

from dqlite._core import platform


class Resettable(Protocol):
    """An object that must not use the sockets of the parent process."""

    def after_fork(self) -> None:
        """Drop everything that belongs to the parent."""
        ...


_objects: Final[weakref.WeakSet[Resettable]] = weakref.WeakSet()


def register(resettable: Resettable) -> None:
    """Call `after_fork` of an object in each child process, as long as the object exists."""
    _objects.add(resettable)


def _reset_all() -> None:
    for resettable in list(_objects):
        resettable.after_fork()


platform.call_after_fork(_reset_all)
