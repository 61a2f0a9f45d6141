# pyright: basic
"""Runs a request again after a conflict or a failover.

::

    MIDDLEWARE = ["dqlite.django.middleware.RetryMiddleware", ...]
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import ExitStack
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from django.db import connections
from django.http import HttpRequest, HttpResponseBase, HttpResponseServerError

from dqlite import codes, exceptions
from dqlite._core.transaction_retry import UNSET, TransactionAttempts
from dqlite.django._attempt import Attempt
from dqlite.django._request_copy import SavedRequest
from dqlite.django.base import DatabaseWrapper

__all__ = ["RetryMiddleware"]

_MAX_ATTEMPTS: Final = 8
_TIMEOUT_S: Final = 30.0

_log = logging.getLogger("dqlite.django")


@dataclass
class _Run:
    """A run of a request, and how it goes on."""

    attempts: TransactionAttempts
    attempt: Attempt
    error: Exception | None = None
    """The error of the view, if the request is to run again."""
    pause: float = 0.0


_running: ContextVar[_Run | None] = ContextVar("dqlite_request", default=None)


class RetryMiddleware:
    """Runs a request again, with the write lock, if its view has failed for a passing reason.

    The reasons are a conflict, and a failover that cannot have committed the transaction. A request
    never runs again after it may have committed something, or has run a function of `on_commit`.
    All its other effects repeat. Put this middleware first, so that the others run again too.
    """

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponseBase]) -> None:
        """Wrap the rest of the middleware and the view."""
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        """Run the request up to 8 times, with no new run after 30 seconds."""
        databases = connections.all()
        # A transaction around the request, as in a TestCase, would have to run again as a whole.
        if any(database.in_atomic_block for database in databases):
            return self.get_response(request)

        saved = SavedRequest(request)
        attempts = TransactionAttempts(_MAX_ATTEMPTS, _TIMEOUT_S, None, UNSET)
        while True:
            run = _Run(attempts, Attempt(attempts.is_retry))
            with ExitStack() as stack:
                stack.callback(_running.reset, _running.set(run))
                for database in databases:
                    stack.enter_context(_watch(database, run.attempt))
                response = self.get_response(request)

            if run.error is None:
                return response
            # Another middleware has written while the response of the failed run passed it.
            if run.attempt.has_effects:
                raise run.error

            _log.info("running %s %r again: %s", request.method, request.path, run.error)
            time.sleep(run.pause)
            saved.restore()

    def process_exception(self, _request: HttpRequest, error: Exception) -> HttpResponseBase | None:
        """Keep Django from reporting an error after which the request runs again."""
        run, cause = _running.get(), _passing_cause(error)
        if run is None or cause is None or run.attempt.has_effects:
            return None

        try:
            run.pause = run.attempts.pause_after(cause, cause)
        except exceptions.Error:
            return None  # no attempt is left

        # No client gets this response. With its status, Django does not save the session.
        run.error = error
        return HttpResponseServerError()


def _passing_cause(error: BaseException | None) -> exceptions.Error | None:
    """Return the conflict or the failover behind an exception, if it allows another run."""
    seen = set()
    while error is not None and not isinstance(error, exceptions.Error) and id(error) not in seen:
        seen.add(id(error))
        error = error.__cause__
    if not isinstance(error, exceptions.Error) or not error.retryable:
        return None

    # A request that has waited for the lock in vain would only make the queue longer.
    is_lock_timeout = (
        isinstance(error, exceptions.BusyError) and error.code != codes.SQLITE_BUSY_SNAPSHOT
    )
    return None if is_lock_timeout else error


def _watch(database: Any, attempt: Attempt) -> Any:
    """Return a context in which the database tells the attempt about its effects."""
    if isinstance(database, DatabaseWrapper):
        return database.reporting_to(attempt)
    return database.execute_wrapper(partial(_note_foreign_statement, attempt))


def _note_foreign_statement(attempt: Attempt, execute: Any, sql: object, *rest: Any) -> Any:
    """Count each write of another backend as committed, because its commits are not seen."""
    if not (isinstance(sql, str) and sql.lstrip().upper().startswith(("SELECT", "BEGIN"))):
        attempt.has_effects = True
    return execute(sql, *rest)
