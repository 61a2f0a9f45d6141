# pyright: basic
"""Retries a unit of work with Django's ORM, and applies it once.

::

    def transfer(amount):
        Account.objects.filter(pk=1).update(total=F("total") - amount)
        Account.objects.filter(pk=2).update(total=F("total") + amount)

    run_atomic(transfer, 10, token=request_id)
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import Any, Final, TypeVar, cast

from django.db import DEFAULT_DB_ALIAS, Error, OperationalError, connections
from django.db import transaction as django_transaction

from dqlite import exceptions
from dqlite._blocking.executor import finish
from dqlite._core.transaction_retry import UNSET, TokenUsed, TransactionAttempts, is_commit_of_work
from dqlite.django._transactions.commit_marker import CommitMarker
from dqlite.django._transactions.other_aliases import CommittedInPart, OtherAliases
from dqlite.django.base import DatabaseWrapper

__all__ = ["run_atomic"]

T = TypeVar("T")

_IN_PART: Final = (
    "the transaction has failed after the work had written to another alias; it is not retried, so "
    "check each database before you repeat it"
)


def run_atomic(
    work: Callable[..., T],
    /,
    *args: Any,
    using: str | None = None,
    attempts: int = 8,
    timeout: float = 30.0,
    token: str | bytes | None = None,
    if_applied: Any = UNSET,
) -> T:
    """Run ``work(*args)`` in `transaction.atomic` and return its result.

    The transaction holds the write lock from its beginning, and never yields it. So `work` may
    change what it has read. In the transaction mode CONCURRENT only a retry holds the lock, such as
    that after a conflict.

    `work` may run several times, so it must have no effects outside the database; use
    `transaction.on_commit` for those. It runs again if the database was locked or the leader was
    lost before the COMMIT: at most `attempts` times, with no new attempt after `timeout` seconds.
    It cannot be called inside another atomic block, which would have to be repeated as a whole.
    With autocommit off, it becomes a part of an open transaction, which the caller must commit.

    The result is returned only after a commit, unless `work` has called ``set_rollback(True)``. An
    error that has ended the transaction counts even if `work` has caught it. If `work` catches the
    IntegrityError of a ``save()`` without an inner ``atomic()``, Django rolls back, and this
    function raises TransactionManagementError.

    After a failover during the COMMIT, the next leader tells whether it has taken effect. That
    stays unknown after a timeout, if only the connection breaks, and with upstream nodes. With a
    `token`, which must be unique for the intended effect (see `dqlite.new_token`), that is checked
    and the transaction takes effect exactly once. Without one, OperationalError is raised; its
    ``__cause__`` is an AmbiguousCommitError. If an earlier call has already used the token, the
    result is `if_applied`, by default an AlreadyAppliedError.

    A token covers only this alias. If an attempt with a token has left a write in another alias,
    `work` does not run again: the ``__cause__`` of the OperationalError is an OutcomeUnknownError.

    The functions of ``on_commit`` also run if only the token proves the commit. A token does not
    tell who has stored it. So if another call uses the token while this one is in doubt, both
    calls return their results and run their functions.

    In the mode CONCURRENT, a call that has raised an unknown outcome can still commit during or
    after a later call with its token. The work then takes effect once, even if the later call has
    raised an exception of its own. To rule that out, repeat the call through an alias with the
    default mode. The queries and ``on_commit`` of `work` must then use that alias too.
    """
    alias = DEFAULT_DB_ALIAS if using is None else using
    state = TransactionAttempts(attempts, timeout, token, if_applied)
    connection = cast("DatabaseWrapper", connections[alias])
    result: Any = None
    hooks: list[Any] = []
    others = OtherAliases(alias)
    while True:
        marker, is_committing = CommitMarker(), False
        block: Any = django_transaction.atomic(alias, durable=True)
        try:
            with connection.announcing_block("write"), block:
                django_transaction.on_commit(marker, alias)
                if state.is_retry or not connection.is_concurrent():
                    connection.take_write_lock()
                finish(state.store_token(partial(_run, alias)))

                # This follows the token, which may prove that nothing is left to do.
                others.refuse_repeat()

                watching = others.watching() if state.has_token else nullcontext()
                with connection.raising_first_error(), watching:
                    result = work(*args)
                hooks, is_committing = list(connection.run_on_commit), True
        except CommittedInPart:
            raise OperationalError(_IN_PART) from exceptions.OutcomeUnknownError(_IN_PART)
        except TokenUsed:
            # Django has rolled back after the unanswered commit, and has dropped its functions.
            if state.has_unanswered_commit:
                connection.run_on_commit = hooks
                connection.run_and_clear_commit_hooks()
            return cast("T", state.result_of_used_token(result))
        except Error as error:
            cause = error.__cause__
            if marker.has_committed or not isinstance(cause, exceptions.Error):
                raise  # after the commit, the error belongs to another function of on_commit
            is_last = is_commit_of_work(cause, is_committing=is_committing)
            pause = state.pause_after(error, cause, last=is_last)
        else:
            return cast("T", result)
        time.sleep(pause)


async def _run(alias: str, sql: str, params: tuple[Any, ...]) -> None:
    """Run a statement that has SQLite's placeholders instead of Django's."""
    with connections[alias].cursor() as cursor:
        cursor.execute(sql.replace("%", "%%").replace("?", "%s"), params)
