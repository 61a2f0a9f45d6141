"""Keeps the isolation level and the session mode of a ``Connection`` through a failover.

SQLAlchemy then takes another connection from the pool, and does not apply these execution options
again. A ``Connection`` with the mode ``read_only`` would write.
"""

from __future__ import annotations

import weakref
from collections.abc import Mapping
from functools import partial
from typing import Any, Final, NamedTuple

from dqlite.sqlalchemy import _private


class _Applied(NamedTuple):
    """The options that were accepted. The ``Connection`` itself also lists refused ones."""

    options: Mapping[str, Any]
    pooled: Any
    """The connection of the pool that has them."""


_APPLIED: Final[weakref.WeakKeyDictionary[Any, _Applied]] = weakref.WeakKeyDictionary()


def note_applied(connection: Any, options: Mapping[str, Any]) -> None:
    """Record options that the dialect has applied."""
    before = _APPLIED.get(connection)
    earlier: Mapping[str, Any] = {} if before is None else before.options
    _APPLIED[connection] = _Applied({**earlier, **options}, connection.connection)


def restore(connection: Any) -> None:
    """Apply the recorded options again, if the ``Connection`` has another one from the pool."""
    applied = _APPLIED.get(connection)
    if applied is None or applied.pooled is connection.connection:
        return

    dialect, pooled = connection.dialect, connection.connection
    for name, value in applied.options.items():
        characteristic = dialect.connection_characteristics[name]
        if characteristic.transactional:
            characteristic.set_characteristic(dialect, pooled.dbapi_connection, value)
            _private.call_at_checkin(pooled, partial(characteristic.reset_characteristic, dialect))

    _APPLIED[connection] = applied._replace(pooled=pooled)
