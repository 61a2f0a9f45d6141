"""The calls that connections and pools have for leases and job queues."""

from __future__ import annotations

import threading
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Final

from dqlite import _native
from dqlite._connect_options import Options
from dqlite._core.executor import Executor
from dqlite._core.lease import LeaseCore
from dqlite._core.queue import QueueCore
from dqlite.aio._companions import Companions
from dqlite.aio.leases import Lease
from dqlite.aio.queues import Queue

if TYPE_CHECKING:
    from dqlite.aio.connection import Connection

_MAKING: Final = threading.Lock()


class Coordination:
    """Makes leases and queues, and owns the connections on which they wait and renew."""

    _made_companions: Companions | None = None

    def lease(self, name: str, ttl: float = 10.0, *, timeout: float | None = None) -> Lease:
        """Return a block that waits until this caller is the only holder of a lease::

            async with conn.lease("scheduler", ttl=10) as lease:
                async with lease.transaction():
                    await conn.execute("DELETE FROM sessions WHERE expired")

        The lease is renewed in the background. If the renewals stop, a waiter takes it over after
        `ttl` seconds. A wait of more than `timeout` seconds raises StatementTimeoutError.
        """
        return Lease(self, LeaseCore(self._companions(), name, ttl), timeout)

    def queue(
        self,
        name: str,
        *,
        ttl: float = 30.0,
        attempts: int = 5,
        backoff: float = 1.0,
        history: int = 1000,
        max_dead: int = 10_000,
    ) -> Queue:
        """Return the job queue with this name; nothing is sent.

        The options apply to the jobs that `Queue.get` returns. A job goes to another worker after
        `ttl` seconds without a renewal. After a failed attempt it waits for `backoff` seconds,
        which double each time; after `attempts` attempts it is a dead letter. The queue keeps
        `history` completed jobs and `max_dead` dead letters.
        """
        options = _native.QueueOptions(attempts, backoff, history, max_dead)
        return Queue(self, QueueCore(self._companions(), name, ttl, options))

    def _companions(self) -> Companions:
        if self._made_companions is None:
            made = Companions(self._open_options())
            with _MAKING:  # another thread may have been faster
                self._made_companions = self._made_companions or made
        return self._made_companions

    def _close_companions(self) -> None:
        if self._made_companions is not None:
            self._made_companions.close()

    def _open_options(self) -> Options:
        """Return the options of connections, or raise if this object is closed."""
        raise NotImplementedError

    def _own_executor(self) -> Executor | None:
        """Return the executor of a connection; None for a pool."""
        raise NotImplementedError

    def _any_connection(self) -> AbstractAsyncContextManager[Connection]:
        """Provide this connection, or one of this pool."""
        raise NotImplementedError
