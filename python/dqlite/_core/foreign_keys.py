"""What becomes of ``PRAGMA foreign_keys`` in a transaction that the driver has begun. No I/O.

SQLite ignores that PRAGMA inside a transaction. But a program may not know of the transaction. For
example, Alembic reads its version, and a revision then switches the keys off and rebuilds a table.
With the keys still enforced, the rebuild would delete the rows of child tables.

| the transaction has | OFF | ON |
|---|---|---|
| only read | ends the transaction | ends the transaction |
| done more | is refused | applies when the transaction ends |

ON is not refused, because it is the usual last statement of such a revision.
"""

from __future__ import annotations

import re
from typing import Final, Literal, TypeAlias

from dqlite import _native, exceptions
from dqlite._sql.text import classify, pragma

ARE_ENFORCED: Final = "PRAGMA foreign_keys"
ENFORCE: Final = "PRAGMA foreign_keys = ON"

Implied: TypeAlias = Literal["only_read", "needed"]
"""``needed``: the transaction has a write, a savepoint, or a lock that the program asked for."""


def implied_after(state: Implied, sql: str) -> Implied:
    """Return the state of the transaction once it has been sent a statement."""
    verb, may_write = classify(sql)
    found = pragma(sql) if verb == "pragma" else None
    if found is not None:
        is_setting = _native.setting_scope(found.name) is not None
        may_write = not (is_setting or _native.pragma_only_reads(found.name, bool(found.value)))
    return "needed" if may_write else state


def requested_enforcement(sql: str) -> bool | None:
    """Return the value that ``PRAGMA foreign_keys`` sets, or None for any other statement."""
    found = pragma(sql) if _native.statement_verb(sql) == "pragma" else None
    if found is None or found.name != "foreign_keys" or found.value is None:
        return None

    # SQLite takes each unknown word for OFF, and so each negative number.
    is_positive = re.match(r"\+?(0*[1-9]|0x0*[1-9a-f])", found.value) is not None
    return is_positive or found.value in {"on", "true", "yes"}


def refusal() -> exceptions.OperationalError:
    """Return the error of an OFF in a transaction that cannot end."""
    text = (
        "cannot switch foreign keys off: the driver has begun a transaction for earlier "
        "statements, and SQLite ignores this PRAGMA in a transaction. The keys are still enforced. "
        "Commit first, or run the PRAGMA before the first write"
    )
    return exceptions.OperationalError(text, outcome="not_sent", retry="no")
