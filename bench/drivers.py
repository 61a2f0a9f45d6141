"""How the Python clients connect to a target: a URL of dqlite or PostgreSQL, or an SQLite file.

The URL of dqlite is that of a node's socket. A client imports only its target's packages.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any
from urllib.parse import parse_qsl, urlsplit


def is_postgres(target: str) -> bool:
    return target.startswith("postgresql")


def is_file(target: str) -> bool:
    return target.startswith("/")


class Driver:
    """A connection of the target's own driver, which gives tuples, and commits each statement."""

    def __init__(self, target: str, *, read_committed: bool = False) -> None:
        self.target, self.read_committed = target, read_committed
        self.mark = "%s" if is_postgres(target) else "?"

        self.connection: Any
        if is_postgres(target):
            import psycopg

            self.connection = psycopg.connect(target, autocommit=True)
        elif is_file(target):
            self.connection = sqlite3.connect(target, isolation_level=None, check_same_thread=False)
        else:
            import dqlite

            self.connection = dqlite.connect(target, row_factory=dqlite.rows.tuple_row)

    def rows(self, sql: str, *values: object) -> list[Any]:
        """Runs a statement whose placeholders are question marks."""
        if values:
            cursor = self.connection.execute(sql.replace("?", self.mark), values)
        else:
            cursor = self.connection.execute(sql)
        return cursor.fetchall() if cursor.description else []

    def insert_many(self, sql: str, rows: list[Any]) -> None:
        with self.transaction():
            self.connection.cursor().executemany(sql.replace("?", self.mark), rows)

    def transaction(self, *, readonly: bool = False) -> AbstractContextManager[object]:
        """A block in the driver's default mode, unless it only reads or has row locks."""
        if is_postgres(self.target):
            return self.connection.transaction()
        if is_file(self.target):
            return self._file_transaction()
        if readonly:
            return self.connection.transaction(readonly=True)
        if self.read_committed:
            return self.connection.transaction(mode="read_committed")
        return self.connection.transaction()

    def close(self) -> None:
        self.connection.close()

    @contextmanager
    def _file_transaction(self) -> Iterator[None]:
        with self.connection:
            self.connection.execute("BEGIN")
            yield


def set_up_django(
    target: str, *, read_committed: bool = False, atomic_requests: bool = False, **settings: Any
) -> None:
    """Configures Django with a lasting connection. READ COMMITTED is PostgreSQL's default."""
    import django
    import django.conf

    url = urlsplit(target)
    database: dict[str, Any]
    if is_postgres(target):
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": url.path[1:]}
        database |= {"USER": url.username, "HOST": url.hostname, "PORT": url.port}
        database["OPTIONS"] = dict(parse_qsl(url.query))
    elif is_file(target):
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": target}
    else:
        database = {"ENGINE": "dqlite.django.sqlite3", "HOST": target}
        database["OPTIONS"] = {"isolation_level": "read committed"} if read_committed else {}

    database |= {"CONN_MAX_AGE": None, "ATOMIC_REQUESTS": atomic_requests}
    django.conf.settings.configure(
        DATABASES={"default": database},
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
        DEBUG_PROPAGATE_EXCEPTIONS=True,
        LOGGING_CONFIG=None,
        **settings,
    )
    django.setup()


def django_model(table: str, **fields: Any) -> Any:
    from django.db import models

    meta = type("Meta", (), {"app_label": "bench", "db_table": table})
    return type(table.title(), (models.Model,), {"__module__": __name__, "Meta": meta, **fields})


def sqlalchemy_url(target: str, *, read_committed: bool = False) -> Any:
    if is_postgres(target):
        return target.replace("postgresql", "postgresql+psycopg", 1)
    if is_file(target):
        return f"sqlite:///{target}"

    from sqlalchemy import URL
    from sqlalchemy.dialects import registry

    # The checkout is not installed, so SQLAlchemy does not see its entry points.
    registry.register("sqlite.dqlite", "dqlite.sqlalchemy", "SQLiteDialect_dqlite")

    # SQLAlchemy's URL has a socket as a further host.
    url = urlsplit(target)
    query = dict(parse_qsl(url.query), host=url.path)
    if read_committed:
        query["isolation_level"] = "read_committed"
    host, _, port = query.pop("address").rpartition(":")
    database = query.pop("database")
    return URL.create("sqlite+dqlite", host=host, port=int(port), database=database, query=query)
