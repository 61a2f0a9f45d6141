# pyright: basic
"""Decides how the transactions of a connection begin, and when they take the write lock."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any, cast

from django.core.exceptions import ImproperlyConfigured
from django.db import Error, connections
from django.db.backends.sqlite3.base import DatabaseWrapper
from django.db.backends.utils import debug_transaction

from dqlite import codes
from dqlite._core.transaction_control import (
    LEGACY_TRANSACTION_CONTROL,
    TAKE_WRITE_LOCK,
    begin_statement,
)
from dqlite.django import _private, _settings
from dqlite.django._attempt import current_attempt
from dqlite.django._driver import DriverConnection
from dqlite.django._settings import CONCURRENT, FIRST_WRITE


class TransactionModes:
    """Applies the backend's ``transaction_mode``, and the exceptions to it."""

    def __init__(self, backend: DatabaseWrapper) -> None:
        """Serve this backend. It keeps the mode, because Django reads it there."""
        self._weak_backend = weakref.ref(backend)

    @property
    def _backend(self) -> DatabaseWrapper:
        # Django expects that a closed backend is freed without the garbage collector.
        backend = self._weak_backend()
        assert backend is not None  # noqa: S101 - the backend owns this object
        return backend

    def checked(self, given: object) -> str:
        """Return the mode for a value in OPTIONS; ImproperlyConfigured for an unknown one."""
        alias, of_sqlite = self._backend.alias, self._backend.transaction_modes
        mode = str(given or "IMMEDIATE").upper()
        if mode not in {*of_sqlite, CONCURRENT, FIRST_WRITE}:
            known = ", ".join(repr(mode) for mode in sorted(of_sqlite))
            text = (
                f"settings.DATABASES[{alias!r}]['OPTIONS']['transaction_mode'] is improperly "
                f"configured to '{given}'. Use one of {known}, or None. "
                f"{CONCURRENT!r} is accepted, too, and {FIRST_WRITE!r}, which can lose updates."
            )
            raise ImproperlyConfigured(text)
        return mode

    def is_concurrent(self) -> bool:
        """Return whether transactions write without the write lock."""
        return self._backend.transaction_mode == CONCURRENT

    def begin(self, begin_as_sqlite: Callable[[], None]) -> None:
        """Begin the transaction of `atomic`. The function begins one in a mode of SQLite."""
        if self._must_not_conflict():
            self._begin_with_lock()
        elif self._backend.transaction_mode == FIRST_WRITE:
            self._driver.begin_at_first_write()
            self.log_unsent("BEGIN")
        elif self.is_concurrent():
            self._backend.cursor().execute(begin_statement(CONCURRENT))
        else:
            begin_as_sqlite()

    def set_autocommit(self, *, autocommit: bool) -> None:
        """Tell the driver whether a write begins a transaction, and in which mode."""
        # By the rules of sqlite3, a first `atomic` could conflict, and would commit at its end.
        if not autocommit and _settings.is_read_committed(self._backend.settings_dict):
            self._driver.begin_at_first_write()
            return

        wrapped: Any = self._backend.wrap_database_errors
        with wrapped:
            self._driver.autocommit = LEGACY_TRANSACTION_CONTROL
            self._driver.isolation_level = None if autocommit else self._implicit_mode()

    def follow_request(self) -> None:
        """With AUTOCOMMIT off, use the mode for this request, not for the one that connected."""
        if self._driver.isolation_level is not None and self._may_conflict():
            self._driver.isolation_level = self._implicit_mode()

    def take_write_lock(self) -> None:
        """Send the statement of `lock_statement`, if there is one."""
        sql = self.lock_statement()
        if sql == TAKE_WRITE_LOCK:
            wrapped: Any = self._backend.wrap_database_errors
            with wrapped:
                self._driver.execute(TAKE_WRITE_LOCK)
        elif sql is not None:
            with self._backend.cursor() as cursor:
                cursor.execute(sql)

    def lock_statement(self) -> str | None:
        """Return the statement that takes the write lock, or None if none must be sent."""
        if self._backend.get_autocommit():
            return None
        if not self._driver.in_transaction:
            return "BEGIN IMMEDIATE"
        return TAKE_WRITE_LOCK if self.is_concurrent() else None

    def log_unsent(self, sql: str) -> None:
        """At READ COMMITTED, let ``assertNumQueries`` count what it does on PostgreSQL."""
        if _settings.is_read_committed(self._backend.settings_dict):
            with debug_transaction(self._backend, sql):
                pass

    def _implicit_mode(self) -> str:
        """Return the mode of the transaction that a write begins when autocommit is off."""
        mode = self._backend.transaction_mode
        if mode == FIRST_WRITE or self._request_needs_lock():
            return "IMMEDIATE"
        return mode or "IMMEDIATE"

    def _begin_with_lock(self) -> None:
        """Begin with the write lock, which the program has not asked for, unless it is refused."""
        try:
            self._backend.cursor().execute("BEGIN IMMEDIATE")
        except Error as error:
            # A connection that cannot write has no conflicts either.
            if getattr(error.__cause__, "code", None) != codes.SQLITE_READONLY:
                raise
            self._backend.cursor().execute("BEGIN")

    def _must_not_conflict(self) -> bool:
        """Return whether the outermost block takes the write lock at once, despite the mode."""
        if self._request_needs_lock():
            return True

        # No program can retry a block of Django's own, and `get_or_create()` expects an
        # IntegrityError where a concurrent transaction has a conflict.
        return self.is_concurrent() and _private.is_block_of_django()

    def _request_needs_lock(self) -> bool:
        """Return whether the request has had its conflict, or could not run again after one."""
        attempt = current_attempt.get()
        if attempt is None or not self._may_conflict():
            return False
        if not (attempt.is_retry or attempt.is_final):
            return False

        # The block of an alias for reading may enclose a write by another alias of its database.
        # That write would wait for the block's lock.
        return self._backend in attempt.writers or not self._shares_database()

    def _shares_database(self) -> bool:
        """Return whether another alias may lead to the same database."""
        name = self._backend.settings_dict["NAME"]
        aliases: Any = connections.settings
        others = (aliases[alias] for alias in aliases if alias != self._backend.alias)
        return any(other["NAME"] == name for other in others)

    def _may_conflict(self) -> bool:
        return self._backend.transaction_mode in {CONCURRENT, "DEFERRED"}

    @property
    def _driver(self) -> DriverConnection:
        return cast("DriverConnection", self._backend.connection)
