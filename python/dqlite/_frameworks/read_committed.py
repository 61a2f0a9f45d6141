"""What Django and SQLAlchemy share of the isolation level READ COMMITTED. No I/O.

Before a transaction's first write, each query runs alone. The first write or locking query begins
a transaction that locks rows. A savepoint before that is not sent, because it would begin a
snapshot. The beginning of the transaction stands for that savepoint. `short_lock` saves round
trips, and `locking` makes a query lock its rows.
"""

from __future__ import annotations

from typing import Final

READ_COMMITTED: Final = "READ COMMITTED"

BUSY_TIMEOUT_S: Final = 25.0
"""The default wait for the write lock, where nothing retries after a timeout.

A holder whose machine is lost keeps writers waiting for 4 s. gunicorn ends a request after 30 s.
"""

ROW_TIMEOUT_S: Final = 600.0
"""The default wait at this level. Code for PostgreSQL expects that such a wait never fails.

A checkout that has charged a card may need a row of a running import. The node ends a holder that
is idle for half of this time.
"""


def is_read_committed(level: object) -> bool:
    """Return whether a setting names the level: in any case, with a space or an underscore."""
    return isinstance(level, str) and level.upper().replace("_", " ") == READ_COMMITTED
