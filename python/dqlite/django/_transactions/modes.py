# pyright: basic
"""Decides how the transactions of a connection begin, and when they take the write lock.

Settings that name no mode have three ways to begin the outermost block:

| block | begins | because |
|---|---|---|
| a migration, `run_atomic`, an atomic task | immediate | it is going to write |
| that of ATOMIC_REQUESTS for GET, HEAD and OPTIONS | deferred | pages must not take turns |
| any other | with a lock that yields | it may be an order, or a long report |

A write or ``select_for_update()`` makes the lock *firm*: it is held, and no longer yields.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Generator
from contextlib import closing, contextmanager
from typing import Any, Final, Literal, TypeAlias, cast

from django.core.exceptions import ImproperlyConfigured
from django.db import Error
from django.db.backends.sqlite3.base import DatabaseWrapper
from django.db.backends.utils import debug_transaction

from dqlite import _native, codes, exceptions
from dqlite._core.transaction_control import (
    LEGACY_TRANSACTION_CONTROL,
    TAKE_WRITE_LOCK,
    begin_statement,
)
from dqlite.django import _private, _settings
from dqlite.django._migrations.state import MigrationState
from dqlite.django._transactions.driver import DriverConnection

Purpose: TypeAlias = Literal["write", "page"]
"""What is known about a block before it begins."""

_CONCURRENT: Final = "CONCURRENT"

_HAS_YIELDED: Final = "This atomic() block had only read, so it yielded the lock to waiting writers"
_IS_OF_PAGE: Final = (
    "With ATOMIC_REQUESTS, the block of a GET, HEAD or OPTIONS request begins without the lock"
)
_CONFLICT: Final = (
    "{error}. {reason}, and what it has read has changed since. The block has written nothing, and "
    "cannot write any more. To keep other writers out, begin it with a select_for_update() that "
    "fetches rows, or set OPTIONS['transaction_mode'] to 'IMMEDIATE' in the settings of this worker"
)


class TransactionModes:
    """Applies the backend's ``transaction_mode``, and the exceptions to it."""

    def __init__(self, backend: DatabaseWrapper, migrations: MigrationState) -> None:
        """Serve this backend. It keeps the mode, because Django reads it there."""
        self._weak_backend = weakref.ref(backend)
        self._migrations = migrations
        self._purpose: Purpose | None = None
        """That of the next transaction of `atomic`."""
        self._conflict_reason: str | None = None
        """Why the first write of the open block can fail, if the settings name no mode."""
        self.opening_savepoint: str | None = None
        """The savepoint for which the open transaction has begun."""

    @property
    def _backend(self) -> DatabaseWrapper:
        # Django expects that a closed backend is freed without the garbage collector.
        backend = self._weak_backend()
        assert backend is not None  # noqa: S101 - the backend owns this object
        return backend

    def checked(self, given: object) -> str | None:
        """Return the mode for a value in OPTIONS; ImproperlyConfigured for an unknown one."""
        if not given:
            return None

        alias, of_sqlite = self._backend.alias, self._backend.transaction_modes
        mode = str(given).upper()
        if mode not in {*of_sqlite, _CONCURRENT}:
            known = ", ".join(repr(mode) for mode in sorted(of_sqlite))
            text = (
                f"settings.DATABASES[{alias!r}]['OPTIONS']['transaction_mode'] is improperly "
                f"configured to '{given}'. Use one of {known}, or None. "
                f"{_CONCURRENT!r} is accepted, too."
            )
            raise ImproperlyConfigured(text)
        return mode

    def is_concurrent(self) -> bool:
        """Return whether transactions write without the write lock."""
        return self._backend.transaction_mode == _CONCURRENT

    @contextmanager
    def announcing(self, purpose: Purpose) -> Generator[None]:
        """Apply a purpose to the first transaction that `atomic` begins in the block."""
        # A handler of `connection_created` may have an `atomic` of its own.
        self._backend.ensure_connection()

        self._purpose = purpose
        try:
            yield
        finally:
            self._purpose = None

    def begin(self) -> None:
        """Begin the transaction of `atomic`."""
        if self._is_read_committed():
            self._begin_at_first_write()
            self.log_unsent("BEGIN")
        elif self._is_default():
            self._begin_by_default(self._run_logged)
        elif not self.is_concurrent():
            self._run_logged(f"BEGIN {self._backend.transaction_mode}")
        elif _private.is_block_of_django():
            # No program can retry a block of Django's own, and `get_or_create()` expects an
            # IntegrityError where a concurrent transaction has a conflict.
            _begin_immediate(self._run_logged)
        else:
            self._run_logged(begin_statement(_CONCURRENT))

    def begin_for_savepoint(self, sid: str) -> None:
        """With autocommit off, begin a transaction, which the savepoint would begin as deferred.

        As on SQLite, the release of that savepoint must commit; see `opening_savepoint`.
        """
        if self._is_default() and not self._driver.in_transaction:
            self._begin_by_default(self._run_unlogged)
            self.opening_savepoint = sid

    def forget_transaction(self) -> None:
        """Take note that the transaction has ended."""
        self._conflict_reason = self.opening_savepoint = None

    def set_autocommit(self, *, autocommit: bool) -> None:
        """Tell the driver whether a write begins a transaction, and in which mode."""
        self.forget_transaction()

        # By the rules of sqlite3, a first `atomic` could conflict, and would commit at its end.
        if not autocommit and self._is_read_committed():
            self._begin_at_first_write()
            return

        mode = self._backend.transaction_mode or "IMMEDIATE"
        wrapped: Any = self._backend.wrap_database_errors
        with wrapped:
            self._driver.autocommit = LEGACY_TRANSACTION_CONTROL
            self._driver.isolation_level = None if autocommit else mode

    def take_write_lock(self) -> None:
        """Take the write lock for the transaction and keep it; do nothing under autocommit."""
        if self._backend.get_autocommit():
            return

        if not self._driver.in_transaction:
            self._run_unlogged("BEGIN IMMEDIATE")
        elif not self._has_firm_lock():
            self._make_lock_firm()

    def note_error(self, error: exceptions.Error) -> None:
        """Explain the conflict of a block's first write, and refuse the block's later writes."""
        if self._conflict_reason is None or error.code != codes.SQLITE_BUSY_SNAPSHOT:
            return
        if self._backend.connection is None or self._driver.control.conflict is not None:
            return  # that conflict is explained already

        error.message = _CONFLICT.format(error=error.message, reason=self._conflict_reason)
        error.args = (error.message,)
        self._driver.control.conflict = error

    def log_unsent(self, sql: str) -> None:
        """At READ COMMITTED, let ``assertNumQueries`` count what it does on PostgreSQL."""
        with debug_transaction(self._backend, sql):
            pass

    def _begin_at_first_write(self) -> None:
        # Other writers must not add rows that a data migration would miss.
        is_migration = self._migrations.is_running
        self._driver.begin_at_first_write("IMMEDIATE" if is_migration else "READ COMMITTED")

    def _begin_by_default(self, run: Callable[[str], None]) -> None:
        # The purpose is used up: a function of `on_commit` may begin another block.
        purpose, self._purpose = self._purpose, None
        self.forget_transaction()

        if purpose == "write" or self._migrations.is_running:
            _begin_immediate(run)
        elif purpose == "page":
            run("BEGIN")
            self._conflict_reason = _IS_OF_PAGE
        else:
            _begin_yielding(run)
            self._conflict_reason = _HAS_YIELDED

    def _run_unlogged(self, sql: str) -> None:
        """Run a statement that Django's SQLite backend lacks. Tests of packages count queries."""
        wrapped: Any = self._backend.wrap_database_errors
        with wrapped, closing(self._backend.create_cursor()) as cursor:
            cursor.execute(sql)

    def _run_logged(self, sql: str) -> None:
        with self._backend.cursor() as cursor:
            cursor.execute(sql)

    def _has_firm_lock(self) -> bool:
        # The node reports no lock that may yield.
        return self._driver._core.holds_write_lock  # noqa: SLF001 - of this package

    def _make_lock_firm(self) -> None:
        try:
            self._run_unlogged(TAKE_WRITE_LOCK)
            if not self._has_firm_lock():
                self._lock_by_nested_begin()
        except Error as error:
            if not _is_read_only(error):
                raise

    def _lock_by_nested_begin(self) -> None:
        """Take the lock on a leader that ignores the request: upstream, or 0.4.0 in an upgrade.

        Inside a transaction, this statement takes the lock and then fails as nested.
        """
        try:
            self._run_unlogged("BEGIN IMMEDIATE")
        except Error as error:
            if getattr(error.__cause__, "code", None) != codes.SQLITE_ERROR:
                raise

    def _is_default(self) -> bool:
        return self._backend.transaction_mode is None and not self._is_read_committed()

    def _is_read_committed(self) -> bool:
        return _settings.is_read_committed(self._backend.settings_dict)

    @property
    def _driver(self) -> DriverConnection:
        return cast("DriverConnection", self._backend.connection)


def _begin_immediate(run: Callable[[str], None]) -> None:
    """Begin with the write lock, which the program has not asked for, unless it is refused."""
    try:
        run("BEGIN IMMEDIATE")
    except Error as error:
        if not _is_read_only(error):
            raise
        run("BEGIN")


def _begin_yielding(run: Callable[[str], None]) -> None:
    """Begin with the lock that yields. A block that cannot get it at all may still read."""
    try:
        run(_native.BEGIN_YIELDING)
    except Error as error:
        if not (_is_read_only(error) or _is_locked_by_own_thread(error)):
            raise
        run("BEGIN")


def _is_locked_by_own_thread(error: Error) -> bool:
    """Return whether the driver has refused to wait for a block of another alias."""
    cause = error.__cause__
    is_busy = isinstance(cause, exceptions.BusyError)
    return is_busy and cause.outcome is exceptions.Outcome.NOT_SENT and cause.retry == "no"


def _is_read_only(error: Error) -> bool:
    """Return whether the connection may not write. It then needs no lock, and has no conflicts."""
    return getattr(error.__cause__, "code", None) == codes.SQLITE_READONLY
