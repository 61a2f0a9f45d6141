# pyright: basic
"""Features of the backend, and the tests of Django that do not apply to it."""

from __future__ import annotations

from typing import Any

from django.db import InterfaceError
from django.db.backends.sqlite3 import features as sqlite
from django.utils.functional import cached_property

from dqlite._core.consistency import connection_for
from dqlite._sql.text import HAS_BUILT_IN_FUNCTIONS
from dqlite.django._settings import is_read_committed
from dqlite.django.skips import SKIPS, SKIPS_AT_READ_COMMITTED

__all__ = ["DatabaseFeatures"]


class DatabaseFeatures(sqlite.DatabaseFeatures):
    """SQLite's features, for the version of the server instead of Python's SQLite library."""

    minimum_database_version = (3, 40)
    test_db_allows_multiple_connections = True
    can_alter_table_drop_column = True
    can_return_columns_from_insert: Any = True
    can_return_rows_from_bulk_insert = True
    supports_json_field: Any = True
    can_introspect_json_field = True
    has_json_object_function = True
    closed_cursor_error_class = InterfaceError
    supports_regex_backreferencing = False
    supports_uuid7_function: Any = True
    max_query_params: Any = 999
    """The size of Django's batches. Servers accept more, but a request has at most 64 MiB."""

    def __init__(self, connection: Any) -> None:
        """Report ``select_for_update()`` at READ COMMITTED, because programs ask before they lock.

        The other modes do not report it: Django would then refuse it outside a transaction.
        """
        super().__init__(connection)

        has_locks = is_read_committed(connection.settings_dict)
        self.has_select_for_update = has_locks
        self.has_select_for_update_nowait = has_locks
        self.has_select_for_update_skip_locked = has_locks
        self.has_select_for_update_of = has_locks
        self.has_select_for_no_key_update = has_locks

    @cached_property
    def supports_aggregate_order_by_clause(self) -> bool:
        """Return whether aggregates accept ORDER BY."""
        return self.connection.get_database_version() >= (3, 44)

    @cached_property
    def has_built_in_functions(self) -> bool:
        """Return whether the server has REGEXP, hashes, standard deviation and variance."""
        backend: Any = self.connection
        backend.ensure_connection()

        # A cursor of Django would be logged, and it would be the one for which a compiler waits.
        with backend.wrap_database_errors:
            driver = connection_for(backend.connection, backend.read_level, HAS_BUILT_IN_FUNCTIONS)
            return bool(driver.fetchval(HAS_BUILT_IN_FUNCTIONS))

    @cached_property
    def prefers_built_in_functions(self) -> bool:
        """Return whether the node's functions replace plain SQL that needs a subquery.

        Schemas cannot have subqueries, and a query uses an index only if it has the same SQL. The
        compiler sets this to False when a node lacks one of the functions.
        """
        return bool(self.has_built_in_functions)

    @cached_property
    def django_test_skips(self) -> dict[str, set[str]]:  # type: ignore[override]
        """Return the skipped tests by reason."""
        inherited: Any = super().django_test_skips
        of_level = SKIPS_AT_READ_COMMITTED if self.has_select_for_update else {}
        return {**inherited, **SKIPS, **of_level}
