# pyright: basic
"""What differs on a connection while it runs migrations: its timeout, the lease, and the checks."""

from __future__ import annotations

import weakref
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

from dqlite._blocking.executor import finish
from dqlite._core.coordination.migration_lease import ON_LEADER, MigrationLease, Say
from dqlite._core.executor import Executor
from dqlite.django._harmed_tables import HarmedTables


class MigrationState:
    """Belongs to the backend, and so outlasts a connection that is closed during a migration."""

    def __init__(self, backend: Any) -> None:
        """Start outside of migrations."""
        self._weak_backend = weakref.ref(backend)
        self.is_migrating = False
        """Whether statements run without the default timeout."""
        self.lease: MigrationLease | None = None
        """Guards each write while this connection runs migrations."""
        self.harmed_tables: HarmedTables | None = None
        """Watches each statement while a schema editor is open."""

    @property
    def _backend(self) -> Any:
        # Django expects that a closed backend is freed without the garbage collector.
        backend = self._weak_backend()
        assert backend is not None  # noqa: S101 - the backend owns this object
        return backend

    @property
    def is_running(self) -> bool:
        """Whether a schema editor or a run of migrations uses the connection."""
        return self.is_migrating or self.lease is not None

    @contextmanager
    def migrating(self) -> Generator[None]:
        """Run the statements of a block without a timeout, unless the user has set one."""
        was_migrating = self.is_migrating
        self._set_migrating(migrating=True)
        try:
            yield
        finally:
            self._set_migrating(migrating=was_migrating)

    @contextmanager
    def watching_tables(self) -> Generator[HarmedTables]:
        """Find the tables that a block may harm. An inner block shares the outer one's findings."""
        if self.harmed_tables is not None:
            yield self.harmed_tables
            return

        core: Any = self._core
        self.harmed_tables = HarmedTables(core)
        core.on_write = self.harmed_tables.note_write
        try:
            yield self.harmed_tables
        finally:
            self.harmed_tables = core.on_write = None

    @contextmanager
    def holding_lease(self, say: Say) -> Generator[bool]:
        """Wait for other runs of migrations, and keep them out until the block ends.

        Yield whether this block has taken the lease. It takes none inside a transaction, whose
        write lock the holder would need, or if the client may not write.
        """
        backend = self._backend

        # `get_autocommit` connects, unless a test has replaced `ensure_connection` by a mock.
        is_usable = backend.get_autocommit() and backend.connection is not None
        if self.lease is not None or not is_usable:
            yield False
            return

        lease = MigrationLease(self._core, finish)
        with backend.wrap_database_errors:
            is_held = not backend.has_open_transaction() and lease.acquire(say)
        if not is_held:
            yield False
            return

        read_level = backend.read_level
        self.lease, backend.read_level = lease, ON_LEADER
        try:
            yield True
        finally:
            self.lease, backend.read_level = None, read_level
            lease.release()

    def guard(self) -> None:
        """Take the write lock for a migration, or raise if another run has taken the lease."""
        assert self.lease is not None  # noqa: S101 - an invariant
        with self._backend.wrap_database_errors:
            self.lease.guard(self._core)

    def _set_migrating(self, *, migrating: bool) -> None:
        self.is_migrating = migrating
        if self._backend.connection is not None:
            self._core.set_migrating(migrating=migrating)

    @property
    def _core(self) -> Executor:
        return self._backend.connection._core  # noqa: SLF001 - of this package
