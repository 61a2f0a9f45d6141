# ruff: noqa: SLF001
# pyright: reportPrivateUsage=false
"""`Lease`: one holder at a time in the whole cluster."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from types import TracebackType
from typing import TYPE_CHECKING, Any, Protocol

from dqlite import _native, exceptions
from dqlite._core.coordination.lease import LeaseCore
from dqlite._core.executor import Executor
from dqlite._job_record import LeaseHolder, holder_of
from dqlite.aio.watch import Watch

if TYPE_CHECKING:
    from dqlite.aio.connection import Connection

__all__ = ["Lease"]


class Owner(Protocol):
    """The connection or pool that has made a lease or a queue."""

    def _own_executor(self) -> Executor | None:
        """Return the executor of a connection; None for a pool."""
        ...

    def _any_connection(self) -> AbstractAsyncContextManager[Connection]:
        """Provide this connection, or one of this pool."""
        ...


class Lease:
    """A lease, which is held inside its block; see `Connection.lease`.

    A native thread renews it, and leases with the same ttl share that commit. The thread needs the
    GIL only for a ``dial_func`` or a ``redirect_policy``.

    .. rubric:: Failures

    - A transaction holds the write lock for longer than the ttl: The node refuses a takeover while
      renewals wait for the lock, but ``wait_until_lost()`` returns.
    - The leader's clock is set back by more than a minute: A call with a short ``timeout`` counts
      the holder's silence from the time at which it first sees that step.
    - The holder forks: The parent keeps the lease, and the child cannot release it.
    """

    def __init__(self, owner: Owner, core: LeaseCore, timeout: float | None) -> None:
        """Made by `Connection.lease`; nothing is sent."""
        self._owner = owner
        self._core = core
        self._timeout = timeout

    @property
    def name(self) -> str:
        """The name of the lease."""
        return self._core.name

    @property
    def token(self) -> int:
        """A number that rises with each holder. Other systems can use it to refuse a former one."""
        return self._core.token

    @property
    def is_held(self) -> bool:
        """Whether the last renewal is more recent than the ttl.

        The process may be paused right after reading this; only `transaction` is safe against that.
        """
        return self._core.is_held

    @asynccontextmanager
    async def transaction(self) -> AsyncGenerator[Connection]:
        """Return a transaction block that commits only while the lease is held.

        It provides the connection that has made the lease, or one of its pool. Raises
        LeaseLostError if the lease has another holder.
        """
        async with self._owner._any_connection() as connection:
            try:
                async with connection.transaction("deferred"):
                    await self._core.guard(connection._core)
                    yield connection
                    # A session that was lost during a pause would make COMMIT ambiguous. The commit
                    # of a broken transaction is not sent, and raises the first error.
                    if not connection._core.broken:
                        await self._core.guard(connection._core)
            except exceptions.OperationalError as error:
                await self._core.explain(error, connection._core)
                raise

    async def wait_until_lost(self, timeout: float | None = None) -> bool:
        """Return True as soon as `is_held` is false, and False after `timeout` seconds."""
        return await self._core.wait_until_lost(timeout)

    async def publish(self, value: Any) -> None:
        """Store a value that others see while this holder has the lease, such as its address.

        `value` is bytes, or a value that JSON can hold. Raises LeaseLostError if the lease has
        another holder.
        """
        async with self._owner._any_connection() as connection:
            await self._core.publish(connection._core, value)

    async def holder(self) -> LeaseHolder | None:
        """Return the holder, or None while the lease is free. This works outside the block."""
        async with self._owner._any_connection() as connection:
            return await self._core.read_holder(connection._core)

    async def watch(self) -> Watch:
        """Return a live query. Each result is a list that is empty, or has the `holder`."""
        async with self._owner._any_connection() as connection:
            await self._core.read_holder(connection._core)  # creates the tables
            return Watch(connection._core, _native.LEASE_HOLDER, (self.name,), holder_of)

    async def __aenter__(self) -> Lease:
        """Wait until this is the only holder."""
        await self._core.acquire(self._owner._own_executor(), self._timeout)
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Release the lease, which wakes the next waiter."""
        await self._core.release()

    def __repr__(self) -> str:
        """Return the name and the token."""
        return f"<dqlite.Lease {self.name!r} token {self.token}>"
