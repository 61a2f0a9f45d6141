"""Carries the settings of a connection over to its next session.

A connection replaces a lost session outside transactions. SQLAlchemy does not notice that, so its
``connect`` event does not run again, and a PRAGMA such as ``foreign_keys`` would be lost silently.
"""

from __future__ import annotations

import re
from typing import Final

from dqlite._core.session_state import NO_FOREIGN_KEYS, SessionState

BLANK: Final = r"(?:\s|--[^\n]*\n|/\*(?:[^*]|\*(?!/))*\*/)"
"""A pattern for one space or comment. It matches in one way only, so it can be repeated."""

_CHANGES_SESSION: Final = re.compile(
    rf"""{BLANK}*(?:
        PRAGMA\W+(?P<pragma>(?:\w+\W?\s*\.\s*\W?)?(?P<name>\w+))\W?\s*[=(]
      | ATTACH\b
      | CREATE{BLANK}+TEMP(?:ORARY)?\b
      | CREATE(?:\s+\w+){{1,5}}\s*\W?\btemp\W?\s*\.
    )""",
    re.IGNORECASE | re.VERBOSE,
)
_SETTINGS: Final = frozenset(
    """
    analysis_limit automatic_index cache_size cache_spill cell_size_check count_changes foreign_keys
    full_column_names legacy_alter_table max_page_count mmap_size query_only recursive_triggers
    reverse_unordered_selects secure_delete short_column_names temp_store threads trusted_schema
    """.split()  # noqa: SIM905 - a table of words
)
"""PRAGMAs that last as long as a session. Others, such as ``user_version``, must not run again."""


class SessionSettings:
    """The PRAGMAs that a connection has set."""

    def __init__(self, state: SessionState) -> None:
        """Take over the option `foreign_keys`, which a later PRAGMA may change."""
        self._pragmas = {} if state.options.foreign_keys else {"foreign_keys": NO_FOREIGN_KEYS}
        state.options = state.options._replace(foreign_keys=True)

    def statements(self) -> list[str]:
        """Return the statements that give a new session the same settings."""
        return list(self._pragmas.values())

    def note(self, sql: str, state: SessionState) -> None:
        """Take note of a statement that has succeeded.

        Temporary tables and attached databases cannot be restored. Their connection ends with its
        session, and the pool replaces it.
        """
        match = _CHANGES_SESSION.match(sql)
        if match is None:
            return
        if match["pragma"] is None:
            state.options = state.options._replace(reconnect=False)
            return
        name = match["name"].lower()
        is_ignored = name == "foreign_keys" and state.in_transaction  # by SQLite
        if name in _SETTINGS and not is_ignored:
            key = match["pragma"].lower()
            self._pragmas.pop(key, None)
            self._pragmas[key] = sql
