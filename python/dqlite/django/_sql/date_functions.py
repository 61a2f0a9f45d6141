# pyright: basic
"""Decides whether a query may compute a date by the node's function, in place of plain SQL.

The functions take less CPU. But a schema has plain SQL where it can, so that each
program can write to a backup. And a query uses an index only if it has the same SQL.
"""

from __future__ import annotations

import time
from typing import Any, Final, NamedTuple

from django.db.backends.utils import strip_quotes
from django.db.models.expressions import Col, TemporalSubtraction
from django.db.models.functions.datetime import Extract, TruncBase

from dqlite._core.consistency import connection_for

EXPRESSIONS: Final = (Extract, TruncBase, TemporalSubtraction)

_KEEP_ANSWER_S: Final = 60.0
"""An index that another connection has made is used after this time at the latest."""

# The SQL of a date has a parenthesis, so its index has two. An index may also be on a generated
# column, and a view is read through the indexes of its tables. `pragma_index_list` would move a
# reading transaction from its own node to the leader.
_MAY_HAVE_INDEX_WITH_SQL: Final = """
SELECT count(*) FROM sqlite_master WHERE tbl_name = ? COLLATE NOCASE
AND (type = 'index' AND sql GLOB '*(*(*' OR type = 'table' AND sql LIKE '% AS (%' OR type = 'view')
"""


class _Answer(NamedTuple):
    may_have_index: bool
    expires: float


class Indexes:
    """What one connection knows of the indexes that contain SQL.

    The models cannot tell: a migration may make an index by `RunSQL`.
    """

    def __init__(self) -> None:
        self._answers: dict[str, _Answer] = {}

    def may_contain(self, expression: Any, backend: Any) -> bool:
        """Return whether an index of one of its tables could contain the expression."""
        for part in expression.flatten():
            model = getattr(part.target, "model", None) if isinstance(part, Col) else None
            if model is not None and self._may_have_index(model, backend):
                return True
        return False

    def forget(self) -> None:
        """Ask the database again, because its schema has changed."""
        self._answers.clear()

    def _may_have_index(self, model: Any, backend: Any) -> bool:
        table = strip_quotes(model._meta.db_table)  # noqa: SLF001 - documented
        now = time.monotonic()
        answer = self._answers.get(table)
        if answer is None or answer.expires <= now:
            answer = self._answers[table] = _Answer(_ask(backend, table), now + _KEEP_ANSWER_S)
        return answer.may_have_index


def _ask(backend: Any, table: str) -> bool:
    backend.ensure_connection()

    # A cursor of Django would be logged, and it would be the one for which a compiler waits.
    with backend.wrap_database_errors:
        driver = connection_for(backend.connection, backend.read_level, _MAY_HAVE_INDEX_WITH_SQL)
        return bool(driver.fetchval(_MAY_HAVE_INDEX_WITH_SQL, table))
