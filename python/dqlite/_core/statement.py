"""What synchronous and asynchronous prepared statements share."""

from __future__ import annotations

from typing import Any

from dqlite import _native


class StatementBase:
    """The text of a statement, and its connection."""

    def __init__(self, connection: Any, sql: str) -> None:
        """Made by `Connection.prepare`; nothing is sent."""
        self._connection = connection
        self._sql = sql
        self._names = _native.parameters(sql)

    @property
    def sql(self) -> str:
        """The text of the statement."""
        return self._sql

    @property
    def parameters(self) -> list[str | None]:
        """The names of the parameters in order; None for a parameter without a name."""
        return list(self._names)
