# pyright: basic
"""The driver's connection, on which `atomic` may begin its transaction only at the first write.

Each way to write must begin that transaction. Otherwise the write would outlast a rollback.
"""

from __future__ import annotations

from copy import copy

from dqlite import dbapi, exceptions
from dqlite._core.options import Options
from dqlite._core.transaction_control import (
    LEGACY_TRANSACTION_CONTROL,
    TAKE_WRITE_LOCK,
    WriteTransactionControl,
    begin_statement,
    changes_file,
    is_transactional_write,
)
from dqlite._native import statement_verb
from dqlite._sql.text import pragma


class DriverConnection(dbapi.Connection):
    """A connection that Django manages."""

    def __init__(self, checked: Options) -> None:
        """Start in autocommit mode; nothing is sent."""
        self.control = _Control()
        super().__init__(checked, self.control)
        self._core.is_managed = True
        self._core.belongs_to_thread = True

    def begin_at_first_write(self, mode: str) -> None:
        """Let queries run alone until a write or a lock begins a transaction of this mode."""
        self.isolation_level = mode
        self.autocommit = False

    @property
    def is_before_first_write(self) -> bool:
        """Whether Django has a transaction that the node does not know yet."""
        return self.autocommit is False and not self.in_transaction


class _Control(WriteTransactionControl):
    __slots__ = ("conflict",)

    def __init__(self) -> None:
        super().__init__(LEGACY_TRANSACTION_CONTROL, None)
        self.conflict: exceptions.Error | None = None
        """The error of the open transaction's first write, if its reads had changed."""

    @property
    def is_read_committed(self) -> bool:
        return self.autocommit is False

    def implicit_begin(self, sql: str, *, in_transaction: bool) -> str | None:
        # The node would accept a later write if the rows had changed back. A program that has
        # caught the conflict would then commit that write without the first one.
        if not in_transaction:
            self.conflict = None
        elif self.conflict is not None and _needs_lock(sql):
            raise copy(self.conflict)

        is_before_first_write = not in_transaction and self.autocommit is False
        if is_before_first_write and _is_transactional_pragma(sql):
            return begin_statement("immediate")
        return super().implicit_begin(sql, in_transaction=in_transaction)

    def expects_begin(self, sql: str) -> bool:
        """Return True: Django has asked for the transaction, and checks the effect of a PRAGMA."""
        return True


def _needs_lock(sql: str) -> bool:
    if sql == TAKE_WRITE_LOCK:
        return True
    return is_transactional_write(sql) or changes_file(statement_verb(sql), sql)


def _is_transactional_pragma(sql: str) -> bool:
    """Return whether a rollback undoes this PRAGMA."""
    found = pragma(sql) if statement_verb(sql) == "pragma" else None
    if found is None:
        return False
    defers_keys = found.name == "defer_foreign_keys" and found.value is not None
    return defers_keys or changes_file("pragma", sql)
