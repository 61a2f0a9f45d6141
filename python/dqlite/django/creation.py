# pyright: basic
"""Creation and deletion of test databases."""

from __future__ import annotations

import sys
from typing import Any, Final

from django.db.backends.base.creation import TEST_DATABASE_PREFIX, BaseDatabaseCreation

from dqlite._native import quote_identifier
from dqlite.django._settings import is_embedded
from dqlite.django._settings.test_node import follow_to_test_node, move_to_test_node

__all__ = ["DatabaseCreation"]

_OWN: Final = "name NOT LIKE 'sqlite~_%' ESCAPE '~'"
"""Excludes SQLite's own tables, such as sqlite_sequence, which cannot be dropped."""

_TEST_DATABASE_ID: Final = 0x64715444
"""The application id of databases that a test run has created. They are emptied without a question,
also if an earlier run was killed or kept its database."""


class DatabaseCreation(BaseDatabaseCreation):
    """Creates and destroys test databases.

    With ``data_dir`` they are on a temporary node, and otherwise on the cluster of the settings. A
    database is created when it is first opened, and destroyed by dropping everything in it.
    """

    def set_as_test_mirror(self, primary_settings_dict: dict[str, Any]) -> None:
        """Use the test database of another alias, on that alias's node."""
        wrapper = self.connection
        wrapper.close()
        follow_to_test_node(wrapper.settings_dict, wrapper.alias, primary_settings_dict)
        super().set_as_test_mirror(primary_settings_dict)

    def _leave_cluster(self) -> None:
        settings = self.connection.settings_dict
        if is_embedded(settings):
            self.connection.close()
            move_to_test_node(settings, self.connection.alias)

    def _get_test_db_name(self) -> str:
        settings = self.connection.settings_dict
        return str(settings["TEST"]["NAME"] or f"{TEST_DATABASE_PREFIX}{settings['NAME']}")

    def _create_test_db(self, verbosity: int, autoclobber: bool, keepdb: bool = False) -> str:
        self._leave_cluster()
        name = self._get_test_db_name()
        has_tables = self._has_tables(name)
        if keepdb and has_tables:
            return name
        if has_tables and not autoclobber and not self._is_test_database(name):
            answer = input(f"Type 'yes' to empty the test database {name!r}, or 'no' to cancel: ")
            if answer != "yes":
                self.log("Tests cancelled.")
                sys.exit(1)
        self._empty(name)
        return name

    def _destroy_test_db(self, test_database_name: str, verbosity: int) -> None:
        self._empty(test_database_name)

    def _clone_test_db(self, suffix: str, verbosity: int, keepdb: bool = False) -> None:
        clone = self.get_test_db_clone_settings(suffix)["NAME"]
        if keepdb and self._has_tables(clone):
            return
        self._empty(clone)
        source = self._connect(self.connection.settings_dict["NAME"])
        target = self._connect(clone)
        try:
            target.execute("PRAGMA foreign_keys = OFF")
            target.executescript("\n".join(source.iterdump()))
        finally:
            source.close()
            target.close()

    def test_db_signature(self) -> tuple[Any, ...]:
        """Return a value that is equal for connections to the same test database."""
        settings = self.connection.settings_dict
        place = (repr(settings["HOST"]), str(settings["OPTIONS"].get("data_dir")))

        # ENGINE cannot be a part, because the backend has two names.
        return *place, settings["PORT"], "dqlite", self._get_test_db_name()

    def _connect(self, name: str) -> Any:
        params = {**self.connection.get_connection_params(), "database": name}
        return self.connection.get_new_connection(params)

    def _has_tables(self, name: str) -> bool:
        connection = self._connect(name)
        try:
            return bool(connection.fetchval(f"SELECT count(*) FROM sqlite_master WHERE {_OWN}"))
        finally:
            connection.close()

    def _is_test_database(self, name: str) -> bool:
        connection = self._connect(name)
        try:
            return bool(connection.fetchval("PRAGMA application_id") == _TEST_DATABASE_ID)
        finally:
            connection.close()

    def _empty(self, name: str) -> None:
        """Drop all views, triggers and tables of a database, and mark it as a test database."""
        connection = self._connect(name)
        try:
            connection.execute("PRAGMA foreign_keys = OFF")
            for kind in ("view", "trigger", "table"):
                self._drop(connection, kind)
            connection.execute(f"PRAGMA application_id = {_TEST_DATABASE_ID}")
        finally:
            connection.close()

    @staticmethod
    def _drop(connection: Any, kind: str) -> None:
        names = connection.fetch(f"SELECT name FROM sqlite_master WHERE type = ? AND {_OWN}", kind)
        for (name,) in names:
            connection.execute(f"DROP {kind.upper()} IF EXISTS {quote_identifier(str(name))}")
