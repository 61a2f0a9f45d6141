"""`Transaction` for asyncio: a block from BEGIN to COMMIT, or a savepoint in another block."""

from __future__ import annotations

from dqlite._core.transaction import Block

__all__ = ["Transaction"]


class Transaction(Block):
    """A block whose statements take effect together::

        async with conn.transaction():
            await conn.execute("UPDATE accounts SET total = total - 5 WHERE id = 1")
            await conn.execute("UPDATE accounts SET total = total + 5 WHERE id = 2")

    The end of the block commits; an exception rolls back and is raised again. Tasks outside the
    block wait until it ends. If the response to COMMIT is lost, the error is an
    AmbiguousCommitError.

    If the connection has a transaction open, the block is a savepoint in it, even if another task
    has begun it. The end of the block then commits nothing: its changes are committed or rolled
    back with that transaction.
    """
