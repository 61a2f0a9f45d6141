"""`ClusterClient`: finds the leader, lists and changes the members."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import NoReturn, TypeVar, final

from dqlite import Role
from dqlite.aio._discovery.leader_request import DialFunc, Streams, open_stream
from dqliteclient._errors import no_raw_message
from dqliteclient._guards import after_fork
from dqliteclient._redirect_policy import (
    RedirectPolicy,
    allowlist_policy,
    default_safe_redirect_policy,
)
from dqliteclient._validate import (
    DEFAULT_CLOSE_TIMEOUT_SECONDS,
    DEFAULT_MAX_CONTINUATION_FRAMES,
    DEFAULT_MAX_TOTAL_ROWS,
    DEFAULT_TIMEOUT_SECONDS,
    check_address,
    get_current_pid,
    is_int,
    is_str,
    parse_address,
    validate_limits,
    validate_max_attempts,
    validate_seconds,
    validate_timeouts,
)
from dqliteclient.connection import DqliteConnection
from dqliteclient.exceptions import ClusterError, InterfaceError
from dqliteclient.node_store import MemoryNodeStore, NodeInfo, NodeStore
from dqliteclient.protocol import AdminConnection
from dqliteclient.retry import retry_with_backoff

__all__ = [
    "ClusterClient",
    "LeaderInfo",
    "NodeMetadata",
    "RedirectPolicy",
    "allowlist_policy",
    "default_safe_redirect_policy",
]

T = TypeVar("T")

_CONNECT_ATTEMPTS = 3


@final
@dataclass(frozen=True)
class LeaderInfo:
    """The leader of the cluster."""

    node_id: int
    address: str


@final
@dataclass(frozen=True)
class NodeMetadata:
    """Failure domain and weight of a node."""

    failure_domain: int
    weight: int


class ClusterClient:
    """Finds the leader through the nodes of a store and sends requests to it.

    `redirect_policy` decides whether an address that a node reports may be used. It is asked about
    every leader, also about one that is in the store.
    """

    def __init__(
        self,
        node_store: NodeStore,
        *,
        timeout: float = DEFAULT_TIMEOUT_SECONDS,
        dial_timeout: float | None = None,
        attempt_timeout: float | None = None,
        concurrent_leader_conns: int = 10,
        redirect_policy: RedirectPolicy | None = None,
        max_total_rows: int | None = DEFAULT_MAX_TOTAL_ROWS,
        max_continuation_frames: int | None = DEFAULT_MAX_CONTINUATION_FRAMES,
        max_message_size: int | None = None,
        trust_server_heartbeat: bool = False,
        dial_func: DialFunc | None = None,
    ) -> None:
        """Check the arguments; nothing is sent."""
        validate_timeouts(timeout, dial_timeout, attempt_timeout)
        validate_limits(
            concurrent_leader_conns=concurrent_leader_conns,
            max_total_rows=max_total_rows,
            max_continuation_frames=max_continuation_frames,
            max_message_size=max_message_size,
        )
        self.dial_func = dial_func
        self._store = node_store
        self._timeout = timeout
        self._dial_timeout = dial_timeout
        self.attempt_timeout = min(dial_timeout or timeout, attempt_timeout or timeout)
        self.redirect_policy = redirect_policy
        self._max_total_rows = max_total_rows
        self._max_continuation_frames = max_continuation_frames
        self._max_message_size = max_message_size
        self._trust_server_heartbeat = trust_server_heartbeat
        self._pid = get_current_pid()

    @classmethod
    def from_addresses(
        cls,
        addresses: Sequence[str],
        timeout: float = DEFAULT_TIMEOUT_SECONDS,
        *,
        dial_timeout: float | None = None,
        attempt_timeout: float | None = None,
        concurrent_leader_conns: int = 10,
        redirect_policy: RedirectPolicy | None = None,
        max_total_rows: int | None = DEFAULT_MAX_TOTAL_ROWS,
        max_continuation_frames: int | None = DEFAULT_MAX_CONTINUATION_FRAMES,
        max_message_size: int | None = None,
        trust_server_heartbeat: bool = False,
        dial_func: DialFunc | None = None,
    ) -> ClusterClient:
        """Return a client of the cluster with these nodes."""
        return cls(
            MemoryNodeStore(addresses),
            timeout=timeout,
            dial_timeout=dial_timeout,
            attempt_timeout=attempt_timeout,
            concurrent_leader_conns=concurrent_leader_conns,
            redirect_policy=redirect_policy,
            max_total_rows=max_total_rows,
            max_continuation_frames=max_continuation_frames,
            max_message_size=max_message_size,
            trust_server_heartbeat=trust_server_heartbeat,
            dial_func=dial_func,
        )

    async def nodes(self) -> Sequence[NodeInfo]:
        """Return the nodes of the store; ClusterError if it is empty.

        TimeoutError if the store does not answer within `dial_timeout`.
        """
        self._check_pid()
        seconds = self._dial_timeout or self._timeout
        try:
            nodes = await asyncio.wait_for(self._store.get_nodes(), seconds)
        except asyncio.TimeoutError as error:
            text = f"the node store did not answer in time (dial_timeout={seconds}s)"
            raise TimeoutError(text) from error
        if not nodes:
            text = "No nodes configured"
            raise ClusterError(text)
        return nodes

    async def find_leader(
        self, *, trust_server_heartbeat: bool = False, policy: RedirectPolicy | None = None
    ) -> str:
        """Return the address of the leader; ClusterError if there is none."""
        del trust_server_heartbeat  # not needed: every wait has its own deadline
        _, address = await (await self._cluster(policy)).get_leader()
        return address

    async def leader_info(self, *, policy: RedirectPolicy | None = None) -> LeaderInfo | None:
        """Return id and address of the leader; ClusterError if there is none."""
        return LeaderInfo(*await (await self._cluster(policy)).get_leader())

    async def cluster_info(self, *, policy: RedirectPolicy | None = None) -> list[NodeInfo]:
        """Return the members whose addresses the policy accepts."""
        accept = policy or self.redirect_policy

        # A policy of this call selects members, so it may leave out a leader that is in the store.
        cluster = await self._cluster(policy)
        if policy is None and accept is not None:
            await cluster.get_leader()

        members = await cluster.cluster()
        return [member for member in members if accept is None or accept(member.address)]

    async def connect(
        self,
        database: str = "default",
        *,
        max_total_rows: int | None = DEFAULT_MAX_TOTAL_ROWS,
        max_continuation_frames: int | None = DEFAULT_MAX_CONTINUATION_FRAMES,
        trust_server_heartbeat: bool = False,
        close_timeout: float = DEFAULT_CLOSE_TIMEOUT_SECONDS,
        max_attempts: int | None = None,
        max_elapsed_seconds: float | None = None,
        policy: RedirectPolicy | None = None,
        max_message_size: int | None = None,
    ) -> DqliteConnection:
        """Return a connection to the leader, after up to `max_attempts` (3) attempts."""

        async def attempt() -> DqliteConnection:
            connection = DqliteConnection(
                await self.find_leader(policy=policy),
                database=database,
                timeout=self._timeout,
                dial_timeout=self._dial_timeout,
                attempt_timeout=self.attempt_timeout,
                max_total_rows=max_total_rows,
                max_continuation_frames=max_continuation_frames,
                trust_server_heartbeat=trust_server_heartbeat,
                close_timeout=close_timeout,
                max_message_size=max_message_size or self._max_message_size,
                dial_func=self.dial_func,
            )
            connection.redirect_policy = policy or self.redirect_policy
            await connection.connect()
            return connection

        return await self.retried(attempt, max_attempts, max_elapsed_seconds)

    async def retried(
        self,
        attempt: Callable[[], Awaitable[T]],
        max_attempts: int | None,
        max_elapsed_seconds: float | None,
    ) -> T:
        """Return the result of `attempt`; repeat it while the cluster is unreachable."""
        validate_max_attempts(max_attempts)
        if max_elapsed_seconds is not None:
            validate_seconds(max_elapsed_seconds, "max_elapsed_seconds", zero=False)
        return await retry_with_backoff(
            attempt,
            max_attempts=max_attempts or _CONNECT_ATTEMPTS,
            max_delay=1.0,
            max_elapsed_seconds=max_elapsed_seconds,
        )

    async def add_node(self, node_id: int, address: str, *, role: Role = Role.SPARE) -> None:
        """Add a node. It must be running and reachable at `address`."""
        _check_node_id(node_id)
        check_address("add_node", address)
        await (await self._cluster()).add(node_id, address, Role(role))

    async def assign_role(self, node_id: int, role: Role) -> None:
        """Change the role of a member."""
        _check_node_id(node_id)
        await (await self._cluster()).assign(node_id, Role(role))

    async def remove_node(self, node_id: int) -> None:
        """Remove a member. If it is the leader, another node takes over first."""
        _check_node_id(node_id)
        await (await self._cluster()).remove(node_id)

    async def transfer_leadership(self, target_node_id: int) -> None:
        """Make another voter the leader."""
        _check_node_id(target_node_id, "target_node_id")
        await (await self._cluster()).transfer(target_node_id)

    async def describe(self, *, address: str | None = None) -> NodeMetadata:
        """Return failure domain and weight of a node, by default of the leader."""
        check_address("describe", address)
        node = self._node(address or await self.find_leader())
        return NodeMetadata(*await node.describe())

    async def set_weight(self, weight: int, *, address: str | None = None) -> None:
        """Set the weight of a node, by default of the leader."""
        if not is_int(weight):
            text = f"weight must be int, got {type(weight).__name__}"
            raise TypeError(text)
        if weight < 0:
            text = f"weight must be >= 0, got {weight}"
            raise ValueError(text)
        check_address("set_weight", address)
        await self._node(address or await self.find_leader()).weight(weight)

    async def dump(self, database: str) -> dict[str, bytes]:
        """Return the files of a database by name."""
        if not is_str(database) or not database:
            text = "database must be a non-empty str"
            raise TypeError(text)
        return await (await self._cluster()).dump(database)

    @contextlib.asynccontextmanager
    async def open_admin_connection(self, address: str) -> AsyncGenerator[AdminConnection, None]:
        """Yield an `AdminConnection` to a node; DqliteConnectionError if it cannot be reached."""
        self._check_pid()
        parse_address(address)
        with no_raw_message():
            _, writer = await open_stream(self.dial_func or _dial, address, self.attempt_timeout)
        writer.close()
        yield self._node(address)

    def __reduce__(self) -> NoReturn:
        """Raise TypeError: a client belongs to one process."""
        text = "cannot pickle 'ClusterClient'; make one from its addresses instead"
        raise TypeError(text)

    async def _cluster(self, policy: RedirectPolicy | None = None) -> AdminConnection:
        return AdminConnection(
            [node.address for node in await self.nodes()],
            self._timeout,
            self.attempt_timeout,
            self.dial_func,
            policy or self.redirect_policy,
        )

    def _node(self, address: str) -> AdminConnection:
        self._check_pid()
        return AdminConnection(
            [address], self._timeout, self.attempt_timeout, self.dial_func, self.redirect_policy
        )

    def _check_pid(self) -> None:
        if get_current_pid() != self._pid:
            raise InterfaceError(after_fork("ClusterClient", self._pid))


async def _dial(address: str) -> Streams:
    return await asyncio.open_connection(*parse_address(address))


def _check_node_id(node_id: int, name: str = "node_id") -> None:
    if not is_int(node_id):
        text = f"{name} must be int, got {type(node_id).__name__}"
        raise TypeError(text)
    if node_id < 1:
        text = f"{name} must be >= 1, got {node_id}"
        raise ValueError(text)
