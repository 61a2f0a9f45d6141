# pyright: basic
"""Sets the consistency level of the queries in a block::

    with reading("local", max_staleness=2):
        articles = list(Article.objects.order_by("-published")[:10])

The consistency level applies to reads outside transactions. Writes always go to the leader.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from typing import cast

from django.db import DEFAULT_DB_ALIAS, connections

from dqlite._core.consistency import Consistency, ReadLevel
from dqlite.django.base import DatabaseWrapper

__all__ = ["reading"]


@contextmanager
def reading(
    consistency: Consistency,
    *,
    using: str | None = None,
    max_staleness: float | None = None,
    leader_fallback: bool = False,
) -> Generator[None]:
    """Set the consistency level of this thread's reads until the end of the block.

    The values are those of the ``consistency`` option. `using` is the database alias.
    """
    wrapper = cast("DatabaseWrapper", connections[DEFAULT_DB_ALIAS if using is None else using])
    outer = wrapper.read_level
    wrapper.read_level = ReadLevel(consistency, max_staleness, leader_fallback)
    try:
        yield
    finally:
        wrapper.read_level = outer
