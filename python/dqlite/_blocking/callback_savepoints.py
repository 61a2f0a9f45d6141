"""Keeps a callback from committing or undoing a part of the call that it has interrupted."""

from __future__ import annotations

import re
from typing import Final

from dqlite import _native

_LAST_NAME: Final = re.compile(
    r"""("(?:[^"]|"")*"|'(?:[^']|'')*'|`(?:[^`]|``)*`|\[[^]]*]|[^\s"'`\[\];]+)[\s;]*$"""
)


class CallbackSavepoints:
    """The open savepoints that one run of a callback has made. It may end only those."""

    def __init__(self) -> None:
        """Start without any."""
        self._names: list[bytes | None] = []

    def permits(self, sql: str) -> bool:
        """Return whether a statement leaves the transaction and its older savepoints alone."""
        verb = _native.statement_verb(sql)
        if verb in {"release", "rollback to"}:
            name = _name(sql)
            return name is not None and name in self._names
        return verb not in {"commit", "rollback"}

    def follow(self, sql: str) -> None:
        """Take note of a permitted statement that has succeeded."""
        verb = _native.statement_verb(sql)
        if verb == "savepoint":
            self._names.append(_name(sql))
        elif verb in {"release", "rollback to"}:
            # SQLite takes the newest savepoint of that name, and ends all later ones.
            newest = len(self._names) - 1 - self._names[::-1].index(_name(sql))
            del self._names[newest if verb == "release" else newest + 1 :]


def _name(sql: str) -> bytes | None:
    """Return the savepoint of a statement. Like SQLite, `bytes.lower` folds only ASCII letters."""
    found = _LAST_NAME.search(_native.strip_comments(sql))
    if found is None:
        return None

    name = found[1]
    if name[0] == "[":
        name = name[1:-1]
    elif name[0] in "\"'`":
        name = name[1:-1].replace(name[0] * 2, name[0])
    return name.encode().lower()
