"""Carries the settings of a connection over to its next session.

A connection replaces a lost session outside transactions. A library such as SQLAlchemy does not
notice that, so its set-up does not run again, and a PRAGMA such as ``foreign_keys`` would be lost.
"""

from __future__ import annotations

from itertools import pairwise
from typing import Final

from dqlite import _native
from dqlite._connect_options import NO_FOREIGN_KEYS
from dqlite._core.executor import Executor
from dqlite._sql.text import pragma, shortened, unquoted, words

_HEAD_TOKENS: Final = 8
"""The length of ``CREATE UNIQUE INDEX IF NOT EXISTS temp.``"""
_DEFINING: Final = frozenset({"alter", "attach", "create", "detach", "drop"})
_ENDING: Final = frozenset({"commit", "release", "rollback"})
_TEMPORARY_OBJECTS: Final = """SELECT name FROM sqlite_temp_master WHERE name NOT GLOB 'sqlite_*'
    UNION ALL SELECT name FROM pragma_database_list WHERE seq > 1"""


class SessionSettings:
    """The PRAGMAs that a connection has set, and its temporary objects."""

    def __init__(self, core: Executor) -> None:
        """Watch the statements. Take over the option `foreign_keys`, which a PRAGMA may change."""
        self._pragmas: dict[tuple[str | None, str], str] = {}
        self._is_list_outdated = False
        if not core.options.foreign_keys:
            self._pragmas[None, "foreign_keys"] = NO_FOREIGN_KEYS
        core.options = core.options._replace(foreign_keys=True)
        core.on_success = self.note

    def statements(self) -> list[str]:
        """Return the statements that give a new session the same settings."""
        return list(self._pragmas.values())

    async def note(self, sql: str, state: Executor, deadline: float | None) -> None:
        """Take note of a statement that has succeeded.

        Temporary objects and attached databases cannot be restored, so the executor reports their
        loss. The node lists them after the transaction, as a rollback undoes CREATE and DROP.
        """
        verb = _native.statement_verb(sql)
        if verb == "attach" or (verb == "create" and _is_temporary(sql)):
            state.temporary_objects.append(shortened(sql))
        if verb in _DEFINING and state.temporary_objects:
            self._is_list_outdated = True

        if self._is_list_outdated and verb in _DEFINING | _ENDING and not state.in_transaction:
            rows = await state.inspect(_TEMPORARY_OBJECTS, deadline)
            if rows is not None:
                state.temporary_objects, self._is_list_outdated = [row[0] for row in rows], False
        elif verb == "pragma" and (found := pragma(sql)) and found.value is not None:
            # A PRAGMA without a scope, such as `user_version`, must not run again.
            scope = _native.setting_scope(found.name)
            is_ignored = found.name == "foreign_keys" and state.in_transaction  # by SQLite

            # A new session has no attached database, and would fail at its setting each time. Any
            # other setting applies to the whole connection, and must not vanish without an error.
            is_attached = (found.schema or "main").lower() not in {"main", "temp"}
            is_lost = is_attached and scope == "schema"
            if scope is not None and not is_lost and not is_ignored:
                self._pragmas.pop((found.schema, found.name), None)
                self._pragmas[found.schema, found.name] = sql


def _is_temporary(sql: str) -> bool:
    """Return whether a CREATE statement makes something that ends with its session."""
    head = [unquoted(word) for word in words(sql, _HEAD_TOKENS)]
    return head[1] in {"temp", "temporary"} or ("temp", ".") in pairwise(head)
