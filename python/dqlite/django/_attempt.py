# pyright: basic
"""What the backend and `RetryMiddleware` know about one run of a request."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from dqlite._query_log import LoggedQuery
from dqlite._sql.text import classify

_WITHOUT_LASTING_EFFECT: Final = frozenset({"begin", "rollback", "pragma"})
"""PRAGMAs may repeat, and each new session runs those of ``init_command``."""


@dataclass
class Attempt:
    """One run of a request."""

    is_retry: bool
    has_effects: bool = False
    """Whether something may have been committed, or a function of `on_commit` has run.

    The request cannot run again then.
    """

    def note(self, query: LoggedQuery, *, in_transaction: bool) -> None:
        """Take note of a statement, after which a transaction is open or not."""
        if query.exception is not None and query.exception.retryable:
            return

        # A transaction whose COMMIT got no answer counts as open until its rollback.
        verb, may_write = classify(query.sql)
        is_committed = may_write and not in_transaction and verb not in _WITHOUT_LASTING_EFFECT
        if verb == "commit" or is_committed:
            self.has_effects = True
