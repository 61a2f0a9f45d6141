# pyright: basic
"""Introspection of tables and columns."""

from __future__ import annotations

from typing import Any, ClassVar

from django.db.backends.sqlite3 import introspection as sqlite

from dqlite._sql.text import OWN_PREFIX

__all__ = ["DatabaseIntrospection"]


class _FieldTypes(sqlite.FlexibleFieldLookupDict):
    base_data_types_reverse: ClassVar[Any] = {
        **sqlite.FlexibleFieldLookupDict.base_data_types_reverse,
        "date_char": "DateField",
        "datetime_char": "DateTimeField",
    }

    def __getitem__(self, key: str) -> Any:
        return super().__getitem__(key.lower())


class DatabaseIntrospection(sqlite.DatabaseIntrospection):
    """SQLite's introspection, with the column types of this backend."""

    data_types_reverse = _FieldTypes()

    def get_table_list(self, cursor: Any) -> Any:
        """Leave out the tables of jobs, leases, tokens and the feed, which no model describes."""
        return [it for it in super().get_table_list(cursor) if not it.name.startswith(OWN_PREFIX)]
