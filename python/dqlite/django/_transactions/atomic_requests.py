# pyright: basic
"""Tells a connection that ATOMIC_REQUESTS begins the block of a GET, HEAD or OPTIONS request."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from functools import wraps
from typing import Any, Final

from django.conf import settings
from django.core.cache import caches
from django.core.cache.backends.db import DatabaseCache
from django.db import connections, router
from django.utils.module_loading import import_string

from dqlite.django import _private
from dqlite.django._settings.server import is_ours

_READING_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS"})


def install() -> None:
    """Wrap Django's function. Call this once."""
    _private.wrap_atomic_views(_make_view_atomic)


def _make_view_atomic(original: Any, handler: Any, view: Any) -> Callable[..., Any]:
    atomic_view = original(handler, view)
    aliases = [alias for alias in _private.atomic_aliases_of(view) if is_ours(alias)]
    if not aliases:
        return atomic_view

    # Django refuses an asynchronous view here. Under ASGI, this runs in the thread of the view.
    @wraps(atomic_view)
    def announcing_view(request: Any, /, *args: Any, **kwargs: Any) -> Any:
        with ExitStack() as announced:
            if request.method in _READING_METHODS:
                for alias in set(aliases) - _aliases_of_caches():
                    backend: Any = connections[alias]
                    announced.enter_context(backend.announcing_block("page"))
            return atomic_view(request, *args, **kwargs)

    return announcing_view


def _aliases_of_caches() -> set[str]:
    """Return the aliases that hold a cache. Their pages need the lock.

    Even ``cache.get()`` deletes an expired entry. Of two visitors who find it at once, the second
    would fail. A second connection for the cache is no way out: a page would store what it has
    computed from its older snapshot, after another request has invalidated that entry.
    """
    aliases = set()
    for name, options in settings.CACHES.items():
        # An instance of another backend would import a library that the project may lack.
        if issubclass(import_string(options["BACKEND"]), DatabaseCache):
            cache: Any = caches[name]
            aliases.add(router.db_for_write(cache.cache_model_class))
    return aliases
