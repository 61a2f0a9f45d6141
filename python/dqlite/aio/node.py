"""`Node` for asyncio: a dqlite node that runs as a supervised child process."""

from __future__ import annotations

import os
from collections.abc import Sequence
from types import TracebackType
from typing import Any

from dqlite import node as sync
from dqlite._node.properties import NodeProperties
from dqlite._node_types import Engine as Engine  # noqa: PLC0414 - the type of `Node.engine`
from dqlite._node_types import Stopped
from dqlite.aio._event_loop import in_thread
from dqlite.aio.connection import Connecting, connect
from dqlite.node import (
    ANSWER_TIMEOUT_S,
    HANDOVER_TIMEOUT_S,
    LEAVE_TIMEOUT_S,
    START_TIMEOUT_S,
)

__all__ = ["Node"]


class Node(NodeProperties):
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
        busy_timeout_ms: int | None = 5000,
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
            busy_timeout_ms=busy_timeout_ms,
            network_latency_ms=network_latency_ms,
            **options,
        )
        self._describe(self._sync)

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

    async def set(
        self,
        *,
        log_level: str | None = None,
        trace_sql: str | None = None,
        slow_statement_ms: int | None = None,
        timeout: float = ANSWER_TIMEOUT_S,
        **options: object,
    ) -> None:
        """Change options of the running process; see `dqlite.Node.set`."""
        await in_thread(
            lambda: self._sync.set(
                log_level=log_level,
                trace_sql=trace_sql,
                slow_statement_ms=slow_statement_ms,
                timeout=timeout,
                **options,
            )
        )

    async def set_log_level(self, level: str, timeout: float = ANSWER_TIMEOUT_S) -> None:
        """Set the log level until the process ends: ``error warn info debug`` or ``trace``."""
        await in_thread(lambda: self._sync.set_log_level(level, timeout))

    def connect(self, database: str = "db.sqlite", **options: Any) -> Connecting:
        """Connect to a database of the cluster, first through this node.

        The options are those of `dqlite.aio.connect`.
        """
        return connect(self, database=database, **options)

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
