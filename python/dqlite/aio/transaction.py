"""`Transaction` for asyncio: a block from BEGIN to COMMIT, or a savepoint in another block."""

from __future__ import annotations

from dqlite._core.executor import RUN
from dqlite._core.transaction import Block
from dqlite.aio._executor import ROLLBACK_MAX

__all__ = ["ROLLBACK_MAX", "RUN", "Transaction"]


class Transaction(Block):
    """A block whose statements take effect together::

        async with conn.transaction():
            await conn.execute("UPDATE accounts SET total = total - 5 WHERE id = 1")
            await conn.execute("UPDATE accounts SET total = total + 5 WHERE id = 2")

    The end of the block commits; an exception rolls back and is raised again. Inside another block
    of the same connection, this is a savepoint. Tasks outside the block wait until it ends. If the
    response to COMMIT is lost, the error is an AmbiguousCommitError.
    """
