"""`Node` for asyncio: a dqlite node that runs as a supervised child process."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Any

from dqlite import node as sync
from dqlite._connect_options import TLS, Host, SecretTLS
from dqlite._node_types import Engine, Stopped
from dqlite.aio._event_loop import in_thread
from dqlite.aio.connection import Connecting, connect
from dqlite.node import (
    ANSWER_TIMEOUT_S,
    HANDOVER_TIMEOUT_S,
    LEAVE_TIMEOUT_S,
    START_TIMEOUT_S,
)


class Node:
    """A dqlite node: raft, SQLite and data, in a child process that this object supervises.

    ::

        async with dqlite.aio.Node("127.0.0.1:9001", "data/n1") as node:
            async with node.connect("app") as conn:
                print(await conn.fetchval("SELECT 1"))

    Methods and options are those of `dqlite.Node`, where they are described in full.
    """

    def __init__(
        self,
        address: str,
        data_dir: str | os.PathLike[str],
        *,
        node_id: int | None = None,
        bind_address: str | None = None,
        cluster: Sequence[str] | None = None,
        auto_recovery: bool | None = None,
        busy_timeout_ms: int | None = 5000,
        snapshot_compression: bool | None = None,
        network_latency_ms: int | None = 20,
        **options: Any,
    ) -> None:
        """Check the options; NodeConfigError lists all that are wrong. Nothing is started."""
        self._sync = sync.Node(
            address,
            data_dir,
            node_id=node_id,
            bind_address=bind_address,
            cluster=cluster,
            auto_recovery=auto_recovery,
            busy_timeout_ms=busy_timeout_ms,
            snapshot_compression=snapshot_compression,
            network_latency_ms=network_latency_ms,
            **options,
        )

    @property
    def id(self) -> int:
        """The id of the node; 0 before the first start, unless it is known already."""
        return self._sync.id

    @property
    def address(self) -> str:
        """The address at which others reach the node."""
        return self._sync.address

    @property
    def bind_address(self) -> str | None:
        """The address to listen on, or None if it is `address`."""
        return self._sync.bind_address

    @property
    def data_dir(self) -> Path:
        """The directory with the data of the node."""
        return self._sync.data_dir

    @property
    def is_running(self) -> bool:
        """Whether the node was started; True also while a crashed process restarts."""
        return self._sync.is_running

    @property
    def state(self) -> str:
        """The state: ``stopped starting forming joining ready failed`` and others."""
        return self._sync.state

    @property
    def role(self) -> str | None:
        """The role in the cluster: ``voter``, ``stand-by``, ``spare`` or None."""
        return self._sync.role

    @property
    def leader(self) -> str | None:
        """The address of the leader, as far as this node knows."""
        return self._sync.leader

    @property
    def is_leader(self) -> bool:
        """Whether this node is the leader, as far as it knows."""
        return self._sync.is_leader

    @property
    def pid(self) -> int | None:
        """The process id of the child process, or None."""
        return self._sync.pid

    @property
    def restarts(self) -> int:
        """The number of restarts since `start`."""
        return self._sync.restarts

    @property
    def engine(self) -> Engine | None:
        """The version and path of libdqlite, once the node process has reported them."""
        return self._sync.engine

    @property
    def socket_path(self) -> str | None:
        """The path of the Unix socket for local programs."""
        return self._sync.socket_path

    @property
    def url(self) -> str:
        """The URL for `dqlite.aio.connect`."""
        return self._sync.url

    async def start(self, timeout: float | None = None) -> None:
        """Start the node, and return when it accepts connections; see `dqlite.Node.start`."""
        await in_thread(lambda: self._sync.start(timeout))

    async def wait_ready(self, timeout: float = START_TIMEOUT_S, *, survives: int = 0) -> None:
        """Wait until the node is a member of a cluster with a leader, or raise NoLeaderError."""
        await in_thread(lambda: self._sync.wait_ready(timeout, survives=survives))

    async def stop(self, timeout: float | None = None) -> Stopped:
        """Transfer leadership, close connections, and stop the process. Idempotent."""
        return await in_thread(lambda: self._sync.stop(timeout))

    async def handover(self, timeout: float = HANDOVER_TIMEOUT_S, *, roles: bool = False) -> None:
        """Make another voter the leader; with `roles`, another node also becomes voter instead."""
        await in_thread(lambda: self._sync.handover(timeout, roles=roles))

    async def leave(self, timeout: float = LEAVE_TIMEOUT_S) -> None:
        """Remove the node from its cluster permanently, within `timeout` seconds, and stop it."""
        await in_thread(lambda: self._sync.leave(timeout))

    async def status(self, timeout: float = ANSWER_TIMEOUT_S) -> dict[str, Any]:
        """Return the status of the node as a dict."""
        return await in_thread(lambda: self._sync.status(timeout))

    async def explain(self, timeout: float = ANSWER_TIMEOUT_S) -> dict[str, Any]:
        """Return the last role decisions with their reasons, and the decision that applies now."""
        return await in_thread(lambda: self._sync.explain(timeout))

    async def reload_tls(self, timeout: float = ANSWER_TIMEOUT_S) -> None:
        """Reload the certificates now; NodeError names the failed check."""
        await in_thread(lambda: self._sync.reload_tls(timeout))

    async def set_log_level(self, level: str, timeout: float = ANSWER_TIMEOUT_S) -> None:
        """Set the log level until the process ends: ``error warn info debug`` or ``trace``."""
        await in_thread(lambda: self._sync.set_log_level(level, timeout))

    def connect(self, database: str = "db.sqlite", **options: Any) -> Connecting:
        """Connect to a database of the cluster, first through this node.

        The options are those of `dqlite.aio.connect`.
        """
        return connect(self, database=database, **options)

    def connection_targets(self) -> list[Host]:
        """Return the addresses in the order in which they are tried."""
        return self._sync.connection_targets()

    def connection_tls(self) -> TLS | SecretTLS | None:
        """Return the TLS options with which clients connect to this node, or None."""
        return self._sync.connection_tls()

    async def close(self) -> None:
        """Stop the node and refuse further use. Idempotent; it does not raise errors of `stop`."""
        await in_thread(self._sync.close)

    async def __aenter__(self) -> Node:
        """Start the node unless it is running. A call of `start` inside the block has no effect."""
        await in_thread(self._sync.__enter__)
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Stop the node; an error of `stop` does not replace an exception of the block."""
        await in_thread(lambda: self._sync.__exit__(exc_type, exc, tb))

    def __repr__(self) -> str:
        """Return the address and the state."""
        return f"<dqlite.aio.{self._sync!r}>"
