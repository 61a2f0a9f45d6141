"""The API for asyncio and trio: `connect`, `create_pool`, `Client`, `Node`, and what they give."""

from __future__ import annotations

from dqlite.aio.changes import ChangeFeed
from dqlite.aio.client import Client
from dqlite.aio.connection import Connection, connect
from dqlite.aio.cursor import Cursor
from dqlite.aio.leases import Lease
from dqlite.aio.node import Node
from dqlite.aio.pool import Pool, create_pool
from dqlite.aio.queues import Job, Queue
from dqlite.aio.statement import PreparedStatement
from dqlite.aio.stores import MemoryNodeStore, NodeStore, YamlNodeStore
from dqlite.aio.transaction import Transaction
from dqlite.aio.watch import Watch
from dqlite.aio.worker import run_worker

ClusterClient = Client

__all__ = [
    "ChangeFeed",
    "Client",
    "ClusterClient",
    "Connection",
    "Cursor",
    "Job",
    "Lease",
    "MemoryNodeStore",
    "Node",
    "NodeStore",
    "Pool",
    "PreparedStatement",
    "Queue",
    "Transaction",
    "Watch",
    "YamlNodeStore",
    "connect",
    "create_pool",
    "run_worker",
]
