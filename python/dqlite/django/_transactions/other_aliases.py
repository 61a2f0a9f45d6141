# pyright: basic
"""The writes of `run_atomic` to other aliases, which neither its rollback nor its token covers."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

from django.db import connections

from dqlite._core.transaction_control import is_transactional_write
from dqlite.django import _private
from dqlite.django._transactions.commit_marker import CommitMarker


class CommittedInPart(Exception):  # noqa: N818 - a signal inside this package
    """Another run of the work would repeat its write to another alias."""


class OtherAliases:
    """Follows all aliases but one, through all attempts of a call."""

    def __init__(self, own_alias: str) -> None:
        self._own_alias = own_alias
        self._marker = CommitMarker()

    def refuse_repeat(self) -> None:
        """Raise CommittedInPart if a write of the work has outlasted its attempt."""
        if self._marker.has_committed:
            raise CommittedInPart

    @contextmanager
    def watching(self) -> Generator[None]:
        """Follow the statements of the block."""
        with ExitStack() as wrappers:
            for alias in connections:
                if alias != self._own_alias:
                    other = connections[alias]
                    execute = partial(self._execute, was_in_block=other.in_atomic_block)
                    wrappers.enter_context(_private.wrapping_statements(other, execute))
            yield

    def _execute(
        self, execute: Any, sql: Any, params: Any, many: bool, context: Any, *, was_in_block: bool
    ) -> Any:
        result = execute(sql, params, many, context)
        if not is_transactional_write(str(sql)):
            return result

        # A failure rolls back a block that the work has opened, but not a block of its caller.
        other = context["connection"]
        if other.in_atomic_block and other.commit_on_exit and not was_in_block:
            other.on_commit(self._marker)
        else:
            self._marker()
        return result
