# pyright: basic
"""Tells a connection that ATOMIC_REQUESTS begins the block of a GET, HEAD or OPTIONS request."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from functools import wraps
from typing import Any, Final

from django.db import connections

from dqlite.django import _private
from dqlite.django._server import is_ours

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
                for alias in aliases:
                    backend: Any = connections[alias]
                    announced.enter_context(backend.announcing_block("page"))
            return atomic_view(request, *args, **kwargs)

    return announcing_view
