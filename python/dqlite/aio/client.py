# ruff: noqa: SLF001
# pyright: reportPrivateUsage=false
"""`Client` for asyncio: members, leader and administration of a cluster."""

from __future__ import annotations

import threading
from collections.abc import Iterable
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any

from dqlite import client as sync
from dqlite._connect_options import TLS
from dqlite._core.options import Host, Secret, Security, Target
from dqlite.aio._event_loop import in_thread
from dqlite.aio.connection import Connecting, connect
from dqlite.aio.stores import NodeStore
from dqlite.client import DatabaseInfo, LeaderAddress, NodeInfo, NodeMetadata, Role, SessionInfo

if TYPE_CHECKING:
    from dqlite.aio.pool import Pool

__all__ = ["Client"]


class Client:
    """Administers a cluster; needs no database and no node of its own::

        async with dqlite.aio.Client(["10.0.0.1:9001", "10.0.0.2:9001"]) as client:
            print(await client.leader())
            for node in await client.cluster():
                print(node.id, node.address, node.role_name)

    The methods are those of `dqlite.Client`, where they are described in full. If the target is a
    node store, `cluster` updates it.
    """

    def __init__(
        self,
        target: Target | NodeStore | None = None,
        /,
        *,
        cluster: Iterable[str] | None = None,
        hosts: Iterable[str] | None = None,
        timeout: float = 10.0,
        connect_timeout: float = 10.0,
        tls: TLS | bool | None = None,
        secret: Secret | None = None,
    ) -> None:
        """Set the addresses of some nodes; `cluster` and `hosts` are other names for `target`.

        `timeout` limits each call, `connect_timeout` its search for the leader, both in seconds.
        """
        self._store = target if isinstance(target, NodeStore) else None
        self._sync = sync.Client(
            target,
            cluster=cluster,
            hosts=hosts,
            timeout=timeout,
            connect_timeout=connect_timeout,
            tls=tls,
            secret=secret,
        )

    @property
    def cluster_addresses(self) -> list[str]:
        """A copy of the known addresses: those given and those learned since."""
        return self._sync.cluster_addresses

    async def leader(self) -> LeaderAddress:
        """Return the leader's address, a `str` with `.address` and `.id`."""
        given_up = threading.Event()  # ends the search if this task is cancelled
        try:
            return await in_thread(self._sync._cancellable(given_up.is_set).leader)
        finally:
            given_up.set()

    async def cluster(self) -> list[NodeInfo]:
        """Return the members of the cluster."""
        members = await in_thread(self._sync.cluster)
        if self._store is not None:
            await self._store.set_nodes(members)
        return members

    async def add(
        self,
        node_id: int,
        address: str,
        role: int = Role.SPARE,
        *,
        force: bool = False,
        timeout: float | None = None,
    ) -> None:
        """Add a node that runs at `address`, then give it `role`; see `dqlite.Client.add`."""
        add = partial(self._sync.add, force=force, timeout=timeout)
        await in_thread(lambda: add(node_id, address, role))

    async def assign(self, node_id: int, role: int) -> None:
        """Change the role of a member."""
        await in_thread(lambda: self._sync.assign(node_id, role))

    async def remove(self, node_id: int, *, force: bool = False) -> None:
        """Remove a member; see `dqlite.Client.remove`."""
        await in_thread(lambda: self._sync.remove(node_id, force=force))

    async def transfer(self, node_id: int = 0) -> None:
        """Make another voter the leader; with 0 the leader chooses."""
        await in_thread(lambda: self._sync.transfer(node_id))

    async def describe(self, address: str | None = None) -> NodeMetadata:
        """Return failure domain and weight of a node; by default of the leader."""
        return await in_thread(lambda: self._sync.describe(address))

    async def set_weight(self, weight: int, address: str | None = None) -> None:
        """Set the weight of a node, by default of the leader. It is lost when the node restarts."""
        await in_thread(lambda: self._sync.set_weight(weight, address))

    async def databases(self, *, address: str | None = None) -> list[DatabaseInfo]:
        """Return the databases with their sizes; see `dqlite.Client.databases`."""
        return await in_thread(lambda: self._sync.databases(address=address))

    async def sessions(self, *, address: str | None = None) -> list[SessionInfo]:
        """Return the sessions of all members that answer, or those of the node at `address`."""
        return await in_thread(lambda: self._sync.sessions(address=address))

    async def drop_database(self, name: str) -> bool:
        """Delete a database on all nodes; return False if there was none."""
        return await in_thread(lambda: self._sync.drop_database(name))

    async def copy_database(self, source: str, name: str, *, replace: bool = False) -> None:
        """Make the database `name` a copy of `source`; see `dqlite.Client.copy_database`."""
        await in_thread(lambda: self._sync.copy_database(source, name, replace=replace))

    async def dump(self, database: str, *, address: str | None = None) -> dict[str, bytes]:
        """Return the files of a database, by name; see `dqlite.Client.dump`."""
        return await in_thread(lambda: self._sync.dump(database, address=address))

    async def forget_tokens(self, database: str, older_than: float) -> int:
        """Delete idempotency tokens older than `older_than` seconds; return their number."""
        return await in_thread(lambda: self._sync.forget_tokens(database, older_than))

    def connect(self, database: str | None = None, **options: Any) -> Connecting:
        """Open a connection to a database of this cluster; options as for `dqlite.aio.connect`."""
        return connect(self, database=database, **options)

    def create_pool(self, database: str | None = None, **options: Any) -> Pool:
        """Make a pool for a database of this cluster; options as for `dqlite.create_pool`."""
        from dqlite.aio.pool import create_pool  # noqa: PLC0415 - administration needs no pool

        return create_pool(self, database=database, **options)

    def connection_targets(self) -> list[Host]:
        """Return the addresses in the order in which they are tried."""
        return self._sync.connection_targets()

    def connection_tls(self) -> Security:
        """Return the TLS options of the client, or None."""
        return self._sync.connection_tls()

    async def close(self) -> None:
        """Refuse further use; idempotent."""
        self._sync.close()

    async def __aenter__(self) -> Client:
        """Return the client itself."""
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Close it."""
        await self.close()

    def __repr__(self) -> str:
        """Return the addresses and the state."""
        return f"<dqlite.aio.{self._sync!r}>"
