"""Finds the foreign keys that a run of migrations breaks.

A key is broken if its parent table is missing, or if the parent's columns are missing or not
unique. SQLite then refuses the writes to the child table. For example, a batch operation loses the
UNIQUE of ``email VARCHAR(80) UNIQUE``.

Only the last revision of a run fails, because a package's next revision may mend the key.
"""

from __future__ import annotations

from dqlite import exceptions
from dqlite._core.executor import Executor
from dqlite.sqlalchemy._migrations.orphans import WAY_OUT, Key, keys_of, referred_columns


class BrokenKeyCheck:
    """Watches the schema between the revisions of one run. It reads no rows."""

    def __init__(self, core: Executor) -> None:
        """Prepare the check; nothing is sent."""
        self._core = core
        self._worked: dict[Key, bool] = {}
        """Whether each key worked when the run first saw it."""

    async def before_revision(self) -> None:
        """Take note of the keys that are new."""
        for key in await keys_of(self._core):
            if key not in self._worked:
                self._worked[key] = self._has_worked(key) or await self._works(key)

    async def finish(self, revision: str) -> None:
        """Raise IntegrityError if a key that has worked is broken now."""
        for key in await keys_of(self._core):
            if self._has_worked(key) and not await self._works(key):
                raise _refusal(revision, key)

    def _has_worked(self, key: Key) -> bool:
        if key in self._worked:
            return self._worked[key]

        # A rename changes one end of a key, as when the parent is renamed and then dropped.
        return any(
            (old.child, old.columns) == (key.child, key.columns)
            or (old.parent, old.parent_columns) == (key.parent, key.parent_columns)
            for old, has_worked in self._worked.items()
            if has_worked
        )

    async def _works(self, key: Key) -> bool:
        return bool(await referred_columns(self._core, key))


def _refusal(revision: str, key: Key) -> exceptions.IntegrityError:
    parent = f"{key.parent} ({', '.join(key.parent_columns) or 'primary key'})"
    text = (
        f"the migrations break the foreign key from {key.child} ({', '.join(key.columns)}) to "
        f"{parent}, so writes to {key.child} would fail: that parent is missing, or is not unique. "
        f"The version of the last revision, '{revision}', is not stored. Add a revision that "
        f"creates the parent's unique index, or that changes or drops the key. {WAY_OUT}"
    )
    return exceptions.IntegrityError(text, outcome="not_sent", retry="no")
