# pyright: basic
"""What ``manage.py check --deploy`` says about the settings of this backend."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from django.conf import settings as project
from django.core import checks
from django.core.exceptions import ImproperlyConfigured

from dqlite.django._settings import Settings, embedding_of, is_embedded, options_in
from dqlite.django._settings.server import databases, is_ours

_MEMBERS_FOR_FAILOVER: Final = 3


def install() -> None:
    """Register the checks. Call this once."""
    checks.register(check_deployment, deploy=True)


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
