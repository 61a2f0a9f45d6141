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
from typing import Any, TypeVar, cast

from django.db import DEFAULT_DB_ALIAS, Error, IntegrityError, OperationalError, connections
from django.db import transaction as django_transaction

from dqlite import exceptions
from dqlite._core.transaction_retry import (
    CREATE,
    INSERT,
    UNSET,
    TokenUsed,
    TransactionAttempts,
    UnansweredCommit,
    is_missing_table,
    is_used,
    token_bytes,
)
from dqlite.django.base import DatabaseWrapper

__all__ = ["run_atomic"]

T = TypeVar("T")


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

    The transaction holds the write lock from its beginning, so `work` may change what it has read.

    `work` may run several times, so it must have no effects outside the database; use
    `transaction.on_commit` for those. It runs again if the database was locked or the leader was
    lost before the COMMIT: at most `attempts` times, with no new attempt after `timeout` seconds.
    It cannot be called inside another atomic block, which would have to be repeated as a whole.

    If the connection breaks during the COMMIT, the transaction may have taken effect. With a
    `token`, which must be unique for the intended effect (see `dqlite.new_token`), that is checked
    and the transaction takes effect exactly once. Without one, OperationalError is raised; its
    ``__cause__`` is an AmbiguousCommitError. If an earlier call has already used the token, the
    result is `if_applied`, by default an AlreadyAppliedError.
    """
    alias = DEFAULT_DB_ALIAS if using is None else using
    key = None if token is None else token_bytes(token)
    policy = TransactionAttempts(
        attempts=attempts, timeout=timeout, has_token=bool(key), now=time.monotonic()
    )
    unanswered, ambiguous = UnansweredCommit(), None
    result: Any = None
    while True:
        committed: list[bool] = []
        block: Any = django_transaction.atomic(alias, durable=True)
        try:
            with block:
                django_transaction.on_commit(lambda done=committed: done.append(True), alias)
                cast("DatabaseWrapper", connections[alias]).take_write_lock()
                if key is not None:
                    _store_token(alias, key)
                result = work(*args)
        except TokenUsed:
            return cast("T", unanswered.settle(key or b"", result, if_applied))
        except Error as error:
            cause = error.__cause__
            if committed or not isinstance(cause, exceptions.Error):
                raise  # committed: the error belongs to another function of on_commit
            unanswered.note(cause)
            if isinstance(cause, exceptions.AmbiguousCommitError):
                ambiguous = error
            pause = policy.pause_after(cause, time.monotonic())
            if pause is None:
                if ambiguous is None or ambiguous is error:
                    raise
                raise ambiguous from error
        else:
            return cast("T", result)
        time.sleep(pause)


def _store_token(alias: str, token: bytes) -> None:
    """Store the token in the open transaction; TokenUsed if it is stored already."""
    with connections[alias].cursor() as cursor:
        try:
            try:
                cursor.execute(INSERT, (token,))
            except OperationalError as error:
                if not is_missing_table(cast("exceptions.OperationalError", error.__cause__)):
                    raise
                cursor.execute(CREATE)
                cursor.execute(INSERT, (token,))
        except IntegrityError as error:
            if not is_used(cast("exceptions.IntegrityError", error.__cause__)):
                raise
            raise TokenUsed from None
