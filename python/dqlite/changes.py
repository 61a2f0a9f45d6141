# Generated from python/dqlite/aio/changes.py by tools/generate-python. Do not edit.
"""The change feed."""

from __future__ import annotations

from dqlite import exceptions
from dqlite._blocking.executor import finish
from dqlite._change_set import ChangeSet
from dqlite._core.changes import FeedReader

__all__ = ["ChangeFeed"]


class ChangeFeed(FeedReader):
    """The transactions that have changed tracked tables, whole and in order.

    It has a connection of its own, and reconnects by itself. After an error or a cancelled call,
    the next call continues. ChangeCursorError means that changes are missing.
    """

    def next(self, timeout: float | None = None) -> ChangeSet | None:
        """Return the next transaction; None if none comes within `timeout` seconds."""
        return finish(self._next(timeout))

    def __iter__(self) -> ChangeFeed:
        """Return itself."""
        return self

    def __next__(self) -> ChangeSet:
        """Return the next transaction, until it has caught up or, with `follow`, is closed."""
        try:
            found = finish(self._next_of_loop())
        except exceptions.Error:
            if not self.closed:
                raise
            found = None
        if found is None:
            raise StopIteration
        return found

    def __enter__(self) -> ChangeFeed:
        """Return itself."""
        return self

    def __exit__(self, *_exception: object) -> None:
        """Close it."""
        self.close()
