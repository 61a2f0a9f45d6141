# pyright: basic
"""Keeps Django's `DatabaseCache` out of the deferred block of a page.

Even ``cache.get()`` writes: it deletes an expired entry. Of two visitors who find that entry at
once, the second would have a conflict, although its view only reads. So a page without the write
lock uses its cache through a second connection, as it would use Redis.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from typing import Any

from django.db import connections, router

from dqlite.django import _private
from dqlite.django._server import is_ours


def install() -> None:
    """Wrap Django's methods. Call this once."""
    _private.wrap_database_cache(_call_outside_of_page)


def _call_outside_of_page(method: Callable[..., Any], cache: Any, *args: Any, **kwargs: Any) -> Any:
    model = cache.cache_model_class
    with ExitStack() as replaced:
        for alias in {router.db_for_read(model), router.db_for_write(model)}:
            backend: Any = connections[alias]
            if is_ours(alias) and backend.is_page_without_lock():
                replaced.enter_context(_replacing(alias, backend.connection_for_cache))
        return method(cache, *args, **kwargs)


@contextmanager
def _replacing(alias: str, other: Any) -> Generator[None]:
    own, connections[alias] = connections[alias], other
    try:
        yield
    finally:
        connections[alias] = own
