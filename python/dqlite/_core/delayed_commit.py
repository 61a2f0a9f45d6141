"""Delays the commit of statements that the driver would have committed at once.

``sqlite3`` commits DDL at once, and Alembic's revisions rely on that. A run of migrations delays
that commit, so that a revision commits together with its version. The revision must not notice:

- The delay lasts only across the statements that the run lets pass; see `cannot_notice`. It also
  lasts across ``PRAGMA foreign_keys``, which our nodes can apply in a transaction.
- Any other statement or call on the connection first commits. So does a statement of another
  connection to the database in the same thread or task, which would miss the DDL or wait for it.
- A transaction that the driver would begin after the DDL is a savepoint. Its rollback keeps the
  DDL, and its commit ends the delay. Nothing can commit the DDL alone while it is open.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from contextlib import contextmanager, suppress
from typing import Final, Literal

from dqlite import _native
from dqlite._core import enclosing, foreign_keys
from dqlite._core.coordination.migration_lease import Wait
from dqlite._core.executor import DELAYED_COMMITS, RUN, Executor
from dqlite._sql.text import CHANGING, pragma

_SAVEPOINT: Final = "dqlite_after_ddl"

_ORDINARY_VERBS: Final = (
    CHANGING
    | {"alter", "analyze", "create", "drop", "reindex"}
    | {"empty", "explain", "select", "values"}
)

State = Literal["delayed", "in_savepoint", "broken", "committed", "lost"]
"""``delayed``: the program has no transaction. ``in_savepoint``: it has one, after the DDL."""


def cannot_notice(sql: str) -> bool:
    """Return whether a statement is known to work alike inside and outside a transaction."""
    found = pragma(sql)
    if found is None:
        return _native.statement_verb(sql) in _ORDINARY_VERBS

    has_value = found.value is not None
    if _native.setting_scope(found.name) is not None:
        return not has_value
    return _native.pragma_only_reads(found.name, has_value)


class DelayedCommit:
    """A transaction that has only statements which the program takes for committed."""

    def __init__(self, core: Executor, wait: Wait) -> None:
        """Delay the commit of the open transaction. Call `forget` in the end."""
        self.core = core
        self._wait = wait
        self._fate = core.fate
        self._process = os.getpid()
        self._thread, self._task = enclosing.current_caller()
        self._has_savepoint = False
        self._is_passing = False
        DELAYED_COMMITS.append(self)

    @property
    def state(self) -> State:
        """What has become of the delayed statements."""
        if self._fate.state == "committed":
            return "committed"
        if self.core.closed or self.core.fate is not self._fate or not self.core.in_transaction:
            return "lost"
        if self.core.broken:
            return "broken"
        return "in_savepoint" if self._has_savepoint else "delayed"

    def forget(self) -> None:
        """Let the transaction be an ordinary one from now on; idempotent."""
        with suppress(ValueError):
            DELAYED_COMMITS.remove(self)

    @contextmanager
    def passing(self) -> Generator[None]:
        """Return a block whose statements do not end the delay."""
        outer, self._is_passing = self._is_passing, True
        try:
            yield
        finally:
            self._is_passing = outer

    async def begin_savepoint(self) -> None:
        """Do what stands for the program's BEGIN."""
        await self._send(f"SAVEPOINT {_SAVEPOINT}")
        self._has_savepoint = True

    async def undo_savepoint(self) -> None:
        """Do what stands for the program's ROLLBACK. The delay goes on."""
        if self.state == "in_savepoint":
            await self._send(f"ROLLBACK TO {_SAVEPOINT}")
            await self._send(f"RELEASE {_SAVEPOINT}")
            self._has_savepoint = False

    async def commit(self) -> None:
        """End the delay, unless that would commit a transaction of the program."""
        if self.state == "delayed":
            await self._send("COMMIT")

    async def commit_before(self, sql: str) -> None:
        """Like `commit`, unless `sql` switches foreign keys and needs no commit for that."""
        wanted = foreign_keys.requested_enforcement(sql) if self.state == "delayed" else None
        if wanted is None or not await self._switch_keys(on=wanted):
            await self.commit()

    async def discard(self) -> None:
        """Undo the delayed statements, or leave that to the rollback of the program."""
        self.forget()
        if self.state == "delayed" or (self.state == "broken" and not self._has_savepoint):
            await self.core.rollback()

    async def end_before(self, asker: Executor, sql: str) -> None:
        """Commit if a statement of any connection could notice the delay."""
        if self._is_passing or self._process != os.getpid():
            return

        if asker is not self.core:
            await self._end_for_other(asker)
        elif self.state == "in_savepoint" and _native.statement_verb(sql) == "rollback":
            await self.undo_savepoint()
            await self.commit()
            await self._send("BEGIN")  # for the ROLLBACK to end
        else:
            await self.commit_before(sql)

    async def _switch_keys(self, *, on: bool) -> bool:
        """Return whether the keys have this value now. An upstream leader ignores the switch."""
        core = self.core
        await self._send(foreign_keys.switch_at_once(on=on))
        core.switched_keys = on
        core.settings_changed()

        with self.passing():
            enforced = await core.perform(core.projections.cell(0), foreign_keys.ARE_ENFORCED, ())
        return bool(enforced) == on

    async def _end_for_other(self, asker: Executor) -> None:
        # Only the name counts: the other connection may have no session yet, or use a follower.
        if asker.options.config.database != self.core.options.config.database:
            return

        # A run outside an event loop also waits for the tasks of a loop that a revision starts.
        thread, task = enclosing.current_caller()
        if thread != self._thread or self._task not in (None, task):
            return

        if isinstance(asker, type(self.core)):
            await self.commit()
        else:
            self._wait(self.commit())  # a synchronous call cannot await an asynchronous one

    async def _send(self, sql: str) -> None:
        with self.passing():
            await self.core.perform(RUN, sql, ())
