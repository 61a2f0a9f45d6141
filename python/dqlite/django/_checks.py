# pyright: basic
"""What ``manage.py check --deploy`` says about the settings of this backend."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from django.conf import settings as project
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from dqlite.django._server import databases, is_ours
from dqlite.django._settings import (
    Settings,
    embedding_of,
    is_embedded,
    is_read_committed,
    options_in,
)

_MIDDLEWARE: Final = "dqlite.django.middleware.RetryMiddleware"
_MEMBERS_FOR_FAILOVER: Final = 3
_LOCKS_AT_START: Final = "each atomic() block makes all writers wait, even if it only reads"
_PRICE_OF_LOCKING_MODE: Final = {
    "IMMEDIATE": _LOCKS_AT_START,
    "EXCLUSIVE": _LOCKS_AT_START,
    "FIRST_WRITE": "code that asks whether it can use select_for_update() takes no lock",
}
_USE_READ_COMMITTED: Final = (
    "Set OPTIONS['isolation_level'] to 'read committed', without a transaction_mode. As on "
    "PostgreSQL, a block that reads a row and saves it then needs select_for_update()."
)
_USERS_OF_DATABASES: Final = ("django.contrib.", "django.middleware.csrf.")
"""Django's middleware that leaves state on a request, or runs queries."""


def install() -> None:
    """Register the checks. Call this once."""
    checks.register(check_deployment, deploy=True)


def check_deployment(**_: Any) -> list[checks.CheckMessage]:
    """Return a warning for each setting that will hurt in production."""
    found: list[checks.CheckMessage] = []
    aliases = [alias for alias in databases() if is_ours(alias)]
    for alias in aliases:
        try:
            found += _check_database(databases()[alias], alias)
        except ImproperlyConfigured as error:
            found.append(checks.Error(str(error), id="dqlite.E001"))

    if aliases:
        found += _check_place_of_middleware()
    return found


def _check_database(settings: Settings, alias: str) -> Iterator[checks.CheckMessage]:
    place = f"DATABASES[{alias!r}]"
    mode = str(options_in(settings, alias).get("transaction_mode") or "IMMEDIATE").upper()
    cluster = embedding_of(settings, alias)

    if not is_read_committed(settings):
        yield from _check_mode(mode, place)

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

    if cluster is not None and cluster.is_open:
        yield checks.Warning(
            f"{place} has no secret, so everybody who reaches a node can read and write all data.",
            hint="Run `dqlite secret new FILE`, and set OPTIONS['secret_file'].",
            id="dqlite.W006",
        )


def _check_mode(mode: str, place: str) -> Iterator[checks.CheckMessage]:
    if mode in _PRICE_OF_LOCKING_MODE:
        yield checks.Warning(
            f"{place} has the transaction mode {mode}, so {_PRICE_OF_LOCKING_MODE[mode]}.",
            hint=_USE_READ_COMMITTED,
            id="dqlite.W001",
        )
    elif _place_of_middleware() is None:
        yield checks.Warning(
            f"{place} has the transaction mode {mode}, so a conflict with another transaction "
            "ends a request with 'database is locked'.",
            hint=_USE_READ_COMMITTED,
            id="dqlite.W002",
        )


def _check_place_of_middleware() -> Iterator[checks.CheckMessage]:
    earlier = list(project.MIDDLEWARE)[: _place_of_middleware() or 0]
    if wrong := [path for path in earlier if path.startswith(_USERS_OF_DATABASES)]:
        yield checks.Warning(
            f"RetryMiddleware comes after {wrong[0]}, which then does not run again. A retry "
            "would see the session, the user and the messages of the failed run.",
            hint=f"Move it before {wrong[0]} in MIDDLEWARE.",
            id="dqlite.W003",
        )


def _place_of_middleware() -> int | None:
    """Return the index of `RetryMiddleware`, or of a subclass, in MIDDLEWARE."""
    for index, path in enumerate(project.MIDDLEWARE):
        with suppress(ImportError):  # the server reports it
            classes = getattr(import_string(path), "__mro__", ())
            if any(f"{it.__module__}.{it.__name__}" == _MIDDLEWARE for it in classes):
                return index
    return None
