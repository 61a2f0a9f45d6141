# pyright: basic
"""Starts the embedded nodes when a server loads the application.

A machine must vote before its first request, so the first connection would be too late. Django has
no signal for the start of a server, but each server makes a WSGI or an ASGI handler.
"""

from __future__ import annotations

import logging
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from dqlite import exceptions
from dqlite._frameworks.embedding import Embedding
from dqlite.django import _private
from dqlite.django._settings import embedding_of, is_embedded

_LATE_START: Final = (
    "settings.DATABASES[%r]: the node has started only with the first query, because Django has "
    "not loaded the backend before. Until then this machine did not vote. Add 'dqlite.django' to "
    "INSTALLED_APPS"
)
_served_aliases: Final[set[str]] = set()


def install() -> None:
    """Wrap Django's handlers. Call this once."""
    _private.wrap_handlers(_make_handler)


def serve(cluster: Embedding, alias: str) -> None:
    """Start the node of a database, unless this server has."""
    try:
        cluster.serve()
    except (exceptions.ProgrammingError, exceptions.NodeConfigError) as error:
        text = f"settings.DATABASES[{alias!r}]: {error}"
        raise ImproperlyConfigured(text) from None
    _served_aliases.add(alias)


def serve_for_request(cluster: Embedding, alias: str) -> None:
    """Start the node of a server that has made its handler before Django has loaded the backend."""
    is_late = alias not in _served_aliases and not _private.is_testing()
    serve(cluster, alias)
    if is_late:
        logging.getLogger("dqlite.django").warning(_LATE_START, alias)


def make_reachable(cluster: Embedding, alias: str) -> None:
    """Prepare the first connection of a command."""
    try:
        cluster.make_reachable()
    except exceptions.NodeConfigError as error:
        text = f"settings.DATABASES[{alias!r}]: {error}"
        raise ImproperlyConfigured(text) from None


def databases() -> dict[str, Any]:
    """Return the settings of each alias, with Django's defaults."""
    settings: Any = connections.settings
    return settings


def is_ours(alias: str) -> bool:
    """Return whether an alias has this backend, or a subclass of it."""
    # Loading one of Django's own backends would need its driver.
    if databases()[alias]["ENGINE"].startswith("django."):
        return False
    return any(it.__module__ == "dqlite.django.base" for it in type(connections[alias]).__mro__)


def start_nodes() -> None:
    """Start the node of each alias with ``data_dir``."""
    for alias, settings in databases().items():
        # A test may import `wsgi.py`, or run a live server.
        if is_embedded(settings) and is_ours(alias) and not _private.is_testing():
            cluster = embedding_of(settings, alias)
            assert cluster is not None  # noqa: S101 - an invariant
            serve(cluster, alias)


def _make_handler(original: Any, *args: Any, **kwargs: Any) -> None:
    start_nodes()
    original(*args, **kwargs)
