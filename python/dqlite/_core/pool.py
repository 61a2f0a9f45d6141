"""The base class of `ConnectionPool` and `Pool`."""

from __future__ import annotations

from typing import Any, Generic, TypeVar

from dqlite._core.coordination.companions import Companions
from dqlite._core.executor import Executor
from dqlite._core.pool_state import PoolState

L = TypeVar("L", bound=PoolState[Any, Any])


class SharedPool(Generic[L]):
    """The part of a pool that does not depend on the way of waiting."""

    _made_companions: Companions | None = None
    """The connections on which leases and queues wait and renew; made on demand."""

    def __init__(self, lender: L, acquire_timeout: float | None) -> None:
        """Lend the connections of `lender`."""
        self._lender = lender
        self._acquire_timeout = acquire_timeout

    def get_size(self) -> int:
        """Return the number of connections, including those that are being opened."""
        return self._lender.size

    def get_idle_size(self) -> int:
        """Return the number of idle connections."""
        return self._lender.sizes()["idle"]

    def get_min_size(self) -> int:
        """Return the number of connections that stay open."""
        return self._lender.limits.min_size

    def get_max_size(self) -> int:
        """Return the largest number of connections."""
        return self._lender.limits.max_size

    def get_stats(self) -> dict[str, float]:
        """Return the current sizes, and counters since the pool was created."""
        return {**self._lender.sizes(), **vars(self._lender.counters)}

    def __reduce__(self) -> Any:
        """Raise TypeError: sockets cannot be pickled."""
        text = f"cannot pickle {type(self).__name__!r}: it owns sockets"
        raise TypeError(text)

    def _close_companions(self) -> None:
        if self._made_companions is not None:
            self._made_companions.close()

    def _own_executor(self) -> Executor | None:
        return None
