# pyright: basic
"""What ``manage.py check`` says about the settings of this backend."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from django.conf import settings as project
from django.core import checks
from django.core.exceptions import ImproperlyConfigured

from dqlite.django._settings import Settings, embedding_of, is_embedded, options_in
from dqlite.django._settings.server import databases, is_ours

_MEMBERS_FOR_FAILOVER: Final = 3
_FILE_COPIER: Final = "dbbackup.db.sqlite.SqliteCPConnector"


def install() -> None:
    """Register the checks. Call this once."""
    checks.register(check_backups)
    checks.register(check_deployment, deploy=True)


def check_backups(**_: Any) -> list[checks.CheckMessage]:
    """Return an error for each database that django-dbbackup would copy as a file.

    That connector never uses the connection, so no query could refuse it. If the project's old
    file of SQLite still has that name, each backup would be that file, and would report success.
    """
    return [
        checks.Error(
            f"django-dbbackup would copy a file in place of DATABASES[{alias!r}], but that "
            "database is no file. Its backups would lack your data, and a restore would not "
            "change it.",
            hint=f"Remove {_FILE_COPIER} from DBBACKUP_CONNECTORS and DBBACKUP_CONNECTOR_MAPPING.",
            id="dqlite.E002",
        )
        for alias in databases()
        if _backup_connector(alias) == _FILE_COPIER and is_ours(alias)
    ]


def _backup_connector(alias: str) -> str | None:
    by_alias = getattr(project, "DBBACKUP_CONNECTORS", {})
    by_engine = getattr(project, "DBBACKUP_CONNECTOR_MAPPING", None) or {}
    return by_alias.get(alias, {}).get("CONNECTOR", by_engine.get(databases()[alias]["ENGINE"]))


def check_deployment(**_: Any) -> list[checks.CheckMessage]:
    """Return a warning for each setting that will hurt in production."""
    found: list[checks.CheckMessage] = []
    for alias in filter(is_ours, databases()):
        try:
            found += _check_database(databases()[alias], alias)
        except ImproperlyConfigured as error:
            found.append(checks.Error(str(error), id="dqlite.E001"))
    return found


def _check_database(settings: Settings, alias: str) -> Iterator[checks.CheckMessage]:
    place = f"DATABASES[{alias!r}]"
    options_in(settings, alias)  # raises for unknown names
    cluster = embedding_of(settings, alias)

    # Under ASGI, Django cannot use a connection for a second request.
    is_asgi = bool(getattr(project, "ASGI_APPLICATION", None))
    if settings["CONN_MAX_AGE"] == 0 and not is_embedded(settings) and not is_asgi:
        yield checks.Warning(
            f"{place} keeps no connections, so each request pays for a new one.",
            hint="Set CONN_MAX_AGE to None. Under ASGI, silence this check instead.",
            id="dqlite.W004",
        )

    if cluster is not None and cluster.size < _MEMBERS_FOR_FAILOVER:
        yield checks.Warning(
            f"{place} names fewer than three members, so the loss of one machine can stop the "
            "database. Machines that are not named together have separate databases.",
            hint="List three machines in HOST. The manual's page Django says how to keep the data.",
            id="dqlite.W005",
        )
