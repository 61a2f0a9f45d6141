"""Requests of cluster administration."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeVar

from dqlite import Role, _native
from dqlite import exceptions as canonical
from dqlite._core.options import Host
from dqlite.aio._discovery.dial_bridge import DialBridge, check_redirect, reject_all
from dqlite.aio._discovery.leader_request import DialFunc
from dqliteclient._errors import package_errors
from dqliteclient._redirect_policy import RedirectPolicy
from dqliteclient._validate import validate_positive_int_or_none
from dqliteclient.node_store import NodeInfo

__all__ = ["AdminConnection", "validate_positive_int_or_none"]

T = TypeVar("T")


class Description(NamedTuple):
    """Failure domain and weight of a node."""

    failure_domain: int
    weight: int


class AdminConnection:
    """Sends administration requests to a cluster. Each request opens its own connection."""

    def __init__(
        self,
        addresses: Sequence[str],
        timeout: float,
        connect_timeout: float,
        dial_func: DialFunc | None = None,
        redirect_policy: RedirectPolicy | None = None,
    ) -> None:
        """Store the arguments; nothing is sent. Timeouts are in seconds."""
        self._addresses = list(addresses)
        self._timeout = timeout
        self._connect_timeout = connect_timeout
        self._dial_func = dial_func
        self._redirect_policy = redirect_policy

    async def get_leader(self) -> tuple[int, str]:
        """Return id and address of the leader."""
        return await self._call(self._accepted_leader)

    async def cluster(self) -> list[NodeInfo]:
        """Return the members."""
        members = await self._call(_native.Admin.cluster)
        return [NodeInfo(node_id, address, Role(role)) for node_id, address, role in members]

    async def add(self, node_id: int, address: str, role: Role = Role.SPARE) -> None:
        """Add a node."""
        await self._call_leader(lambda admin: admin.add(node_id, address, int(role), False))

    async def assign(self, node_id: int, role: Role) -> None:
        """Change the role of a member."""
        await self._call_leader(lambda admin: admin.assign(node_id, int(role)))

    async def remove(self, node_id: int) -> None:
        """Remove a member."""
        await self._call_leader(lambda admin: admin.remove(node_id))

    async def transfer(self, target_node_id: int) -> None:
        """Make another voter the leader."""
        await self._call_leader(lambda admin: admin.transfer(target_node_id))

    async def describe(self, address: str | None = None) -> Description:
        """Return failure domain and weight of a node, by default of the first one."""
        self._check_direct()
        node = address or self._addresses[0]
        return Description(*await self._call(lambda admin: admin.describe(node)))

    async def weight(self, weight: int, address: str | None = None) -> None:
        """Set the weight of a node, by default of the first one."""
        self._check_direct()
        node = address or self._addresses[0]
        await self._call(lambda admin: admin.set_weight(weight, node))

    async def dump(self, database: str) -> dict[str, bytes]:
        """Return the files of a database by name."""
        return await self._call_leader(lambda admin: admin.dump(database))

    def _accepted_leader(self, admin: _native.Admin) -> tuple[int, str]:
        """Find the leader and ask the policy, which the search asks only about new addresses."""
        node_id, address = admin.leader()
        check_redirect(self._redirect_policy, address)
        return node_id, address

    async def _call_leader(self, request: Callable[[_native.Admin], T]) -> T:
        """Run a request that goes to the leader, if the policy accepts that node."""

        def checked(admin: _native.Admin) -> T:
            if self._redirect_policy is not None:
                self._accepted_leader(admin)
            return request(admin)

        return await self._call(checked)

    async def _call(self, request: Callable[[_native.Admin], T]) -> T:
        """Run a request in a thread, so that it does not block the event loop."""
        with package_errors(", ".join(self._addresses)):
            if self._dial_func is None:
                return await self._call_hosts(self._addresses, self._redirect_policy, request)
            bridge = await DialBridge.open(
                self._dial_func, self._connect_timeout, self._addresses, self._redirect_policy
            )
            try:
                return await self._call_hosts(bridge.connection_targets(), reject_all, request)
            finally:
                bridge.close()

    async def _call_hosts(
        self,
        hosts: Sequence[Host],
        redirect_policy: RedirectPolicy | None,
        request: Callable[[_native.Admin], T],
    ) -> T:
        config = _native.Config(
            hosts, connect_timeout=self._connect_timeout, redirect_policy=redirect_policy
        )
        is_cancelled = threading.Event()
        admin = _native.Admin(config, self._timeout, is_cancelled.is_set)
        try:
            return await asyncio.to_thread(request, admin)
        finally:
            is_cancelled.set()  # ends a leader search that nobody waits for

    def _check_direct(self) -> None:
        """Raise NotSupportedError with a `dial_func`, which these requests would bypass."""
        if self._dial_func is not None:
            text = "describe and weight dial the node itself: they do not work with dial_func"
            raise canonical.NotSupportedError(text)
