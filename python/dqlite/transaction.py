"""`Transaction`: a block from BEGIN to COMMIT, or a savepoint inside another block."""

from __future__ import annotations

from types import TracebackType

from dqlite._blocking.executor import BlockingExecutor, finish
from dqlite._core.connection import SharedConnection
from dqlite._core.options import Timeout
from dqlite._core.transaction import Block, Mode

__all__ = ["Mode", "Transaction"]


class Transaction:
    """A block whose statements take effect together::

        with conn.transaction():
            conn.execute("UPDATE accounts SET total = total - 5 WHERE id = 1")
            conn.execute("UPDATE accounts SET total = total + 5 WHERE id = 2")

    The end of the block commits; an exception rolls back and is raised again. Other threads wait
    until the block ends. If the response to COMMIT is lost, the error is an AmbiguousCommitError.

    If the connection has a transaction open, the block is a savepoint in it, even if another thread
    has begun it. The end of the block then commits nothing: its changes are committed or rolled
    back with that transaction.

    .. rubric:: Conflicts of deferred transactions

    At the first write, the node repeats the queries if a page that they have read has changed.
    After a conflict, the transaction keeps its snapshot until it is rolled back. Any change to such
    a page is a conflict if:

    - the transaction has run more than 1,000 statements, 256 KiB of SQL and parameters, 16 MiB of
      results, 1 s of work or a million SQLite instructions;
    - it has run a failed statement, an ``EXPLAIN`` or a ``PRAGMA`` that returns rows;
    - one of its results depends on ``random()``, the time, or a function of the client.

    A transaction that has changed a temporary table conflicts with any other commit.

    .. rubric:: Rare cases of concurrent transactions

    - The transaction takes the write lock early at the limits in the first item above, and at
      16 MiB of changed pages. It also does so at a large write while the changed pages of all
      concurrent transactions take an eighth of ``memory_limit_bytes``. Both limits on pages include
      the growth of SQLite's page cache beyond 512 KiB. Beyond them, a timeout of the lock rolls the
      transaction back.
    - The node cannot repeat a query that calls a function of the client. If the transaction reads a
      row that way and then updates it, any change to a row on the same page is a conflict.
      Replacing a function or collation that the transaction has used can cause a conflict too.
    - A transaction with a token has a conflict if one that holds the write lock stores the same
      token meanwhile, even if that one rolls back.
    - ``Queue.put`` has no conflict, unless it has a ``key``, and another client adds, starts or
      ends a job with that key meanwhile.
    - In a table that has the largest possible rowid, SQLite chooses ids at random. If a trigger
      inserts there and the transaction reads that id, even a lone client has a conflict.
    - Reservations of rowids know a table by its name. So ``AUTOINCREMENT`` can repeat the id of a
      row that was inserted and deleted meanwhile, while the table had another name.
    - If another client has committed meanwhile, a trigger can see ``changes()`` as 0 in the first
      write of a transaction that cannot run again. The same holds for a deferred transaction.
    """

    def __init__(
        self,
        connection: SharedConnection[BlockingExecutor],
        mode: Mode,
        *,
        readonly: bool = False,
        savepoint_name: str | None = None,
        force_rollback: bool,
        timeout: Timeout,
        begin_timeout: Timeout = ...,
        is_part_of_call: bool = False,
    ) -> None:
        """Made by `Connection.transaction`; nothing is sent."""
        self._block = Block(
            connection._core,  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
            mode,
            readonly=readonly,
            savepoint_name=savepoint_name,
            force_rollback=force_rollback,
            timeout=timeout,
            begin_timeout=begin_timeout,
            is_part_of_call=is_part_of_call,
        )
        self._connection = connection  # it would be closed when it is garbage-collected

    def start(self) -> None:
        """Send BEGIN, or SAVEPOINT inside an open transaction, whoever has begun it."""
        finish(self._block.start())

    def commit(self) -> None:
        """Send COMMIT, or RELEASE for a savepoint; roll back and raise if that fails."""
        finish(self._block.commit())

    def rollback(self) -> None:
        """Undo everything since `start`; succeeds also if the session is lost."""
        finish(self._block.rollback())

    def undo(self, error: BaseException) -> None:
        """Roll back after `error`, which a failure of the rollback does not replace."""
        finish(self._block.undo(error))

    def __enter__(self) -> Transaction:
        """Begin the transaction."""
        was_started = self._block.is_started
        try:
            finish(self._block.__aenter__())
        except BaseException:
            # A signal handler can raise after BEGIN. Python does not call `__exit__` then.
            if not was_started:
                self._block.abandon()
            raise
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Commit; after an exception, roll back and let the exception pass."""
        try:
            finish(self._block.__aexit__(exc_type, exc, tb))
        except BaseException:
            self._block.abandon()  # a signal handler can raise before `__aexit__` runs
            raise
