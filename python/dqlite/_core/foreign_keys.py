"""What becomes of ``PRAGMA foreign_keys`` in a transaction that the driver has begun. No I/O.

SQLite ignores that PRAGMA inside a transaction. But a program may not know of the transaction. For
example, Alembic reads its version, and a revision then switches the keys off and rebuilds a table.
With the keys still enforced, the rebuild would delete the rows of child tables.

So the driver asks the node to switch at once. It must not end the transaction instead: a row that
the program has read could change before the program saves it.

The driver sends the plain PRAGMA again after the transaction, so that later sessions inherit it.
An upstream node applies ON only then.

``sqlite3`` has a transaction of its own from the first change of rows on. Many rebuilds end with an
ON that it therefore ignores, and later statements were written for keys that stay off: a DELETE
would cascade. So that ON waits for the end of the transaction, and a migration ignores it. It
applies at once only to undo an OFF that ``sqlite3`` would have ignored, too.
"""

from __future__ import annotations

import re
from typing import Final, Literal, TypeAlias

from dqlite import _native, exceptions
from dqlite._sql.text import pragma

ARE_ENFORCED: Final = "PRAGMA foreign_keys"

GUARDS_DROPS: Final = "SELECT count(*) FROM pragma_function_list WHERE name = 'dqlite_guards_drops'"
"""A query for whether the leader refuses a DROP TABLE that would change another table's rows."""

Stage: TypeAlias = Literal["unchanged", "changed_rows", "switched_off"]
"""What a transaction has done. ``switched_off`` follows a change of rows."""


def switch(*, on: bool) -> str:
    """Return the statement that switches the keys outside a transaction."""
    return f"PRAGMA foreign_keys = {'ON' if on else 'OFF'}"


def switch_at_once(*, on: bool) -> str:
    """Return the statement that also does so in a transaction. Upstream ignores it there."""
    return f"{switch(on=on)} /* at once */"


def requested_enforcement(sql: str) -> bool | None:
    """Return the value that ``PRAGMA foreign_keys`` sets, or None for any other statement."""
    found = pragma(sql) if _native.statement_verb(sql) == "pragma" else None
    if found is None or found.name != "foreign_keys" or found.value is None:
        return None

    # SQLite takes each unknown word for OFF, and so each negative number.
    is_positive = re.match(r"\+?(0*[1-9]|0x0*[1-9a-f])", found.value) is not None
    return is_positive or found.value in {"on", "true", "yes"}


def refusal() -> exceptions.OperationalError:
    """Return the error of an OFF that the node has ignored."""
    text = (
        "cannot switch foreign keys off: the driver has begun a transaction for earlier "
        "statements, and this leader ignores the PRAGMA in a transaction, as Canonical's dqlite "
        "does. The keys are still enforced. Commit first"
    )
    return exceptions.OperationalError(text, outcome="not_sent", retry="no")
