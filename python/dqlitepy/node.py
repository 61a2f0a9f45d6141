"""The node of dqlitepy: `dqlite.Node` with its signature, return values and exceptions."""

from __future__ import annotations

import contextlib
import logging
import os
from pathlib import Path
from types import TracebackType
from typing import Any

import dqlite
from dqlitepy._errors import advice_for_open, node_errors

__all__ = ["Node"]

_log = logging.getLogger("dqlitepy")


class Node(dqlite.Node):
    """A node of a replicated SQLite cluster. It runs in a supervised process.

    All exceptions of its methods are NodeErrors. They are also instances of the corresponding
    `dqlite` exceptions.
    """

    def __init__(
        self,
        address: str,
        data_dir: str | Path,
        *,
        node_id: int | None = None,
        bind_address: str | None = None,
        cluster: list[str] | None = None,
        auto_recovery: bool | None = True,  # noqa: ARG002 - published
        busy_timeout_ms: int | None = None,
        snapshot_compression: bool | None = None,  # noqa: ARG002 - published
        network_latency_ms: int | None = None,
    ) -> None:
        """Check the arguments; nothing is started and no file is created.

        With `cluster` the node forms or joins that cluster. Without it, a node whose `node_id` is 1
        or None forms a cluster of its own; any other node waits until a client adds it. Times are
        in milliseconds. None selects the default. `auto_recovery` and `snapshot_compression` have
        no effect: a node drops only a torn last write, and compresses each snapshot.
        """
        self._face_address = str(address)
        with node_errors("node_create", 0, self._face_address):
            super().__init__(
                address,
                data_dir,
                node_id=node_id,
                bind_address=bind_address,
                cluster=cluster,
                busy_timeout_ms=busy_timeout_ms,
                network_latency_ms=network_latency_ms,
                # dqlitepy makes the second node a voter.
                two_node="voters",
            )

    def start(self) -> None:  # pyright: ignore[reportIncompatibleMethodOverride] - published
        """Start the node; it forms or joins its cluster automatically."""
        with self._errors("node_start"):
            super().start()

    def handover(self) -> None:  # pyright: ignore[reportIncompatibleMethodOverride] - published
        """Make another voter the leader; does nothing if this node is not the leader."""
        with self._errors("node_handover"):
            super().handover()

    def stop(self) -> None:  # pyright: ignore[reportIncompatibleMethodOverride] - published
        """Transfer leadership, finish running requests and stop; does nothing if stopped."""
        if os.environ.get("DQLITEPY_BYPASS_STOP", "").lower() in {"1", "true", "yes"}:
            _log.debug("DQLITEPY_BYPASS_STOP is ignored: stopping is safe")
        with self._errors("node_stop"):
            super().stop()

    def close(self) -> None:
        """Stop the node and release its resources. A closed node cannot be started again."""
        with self._errors("node_close"):
            super().close()

    def open_db(self, db_name: str = "db.sqlite") -> None:
        """Open a database, or select an open one; it is created if it does not exist."""
        with self._errors("node_open_db"), advice_for_open(self):
            super().open_db(db_name)

    def exec(self, sql: str, params: Any = ()) -> tuple[int, int]:
        """Run a statement without rows; return ``(last_insert_id, rows_affected)``."""
        with self._errors("node_exec"):
            return super().exec(sql, params)

    def query(self, sql: str, params: Any = ()) -> list[dict[str, Any]]:
        """Run a query; return one dict per row."""
        with self._errors("node_query"):
            return super().query(sql, params)

    def begin(self) -> None:  # pyright: ignore[reportIncompatibleMethodOverride] - published
        """Begin a transaction and take the write lock."""
        with self._errors("node_begin"):
            super().begin()

    def commit(self) -> None:
        """Commit the transaction."""
        with self._errors("node_commit"):
            super().commit()

    def rollback(self) -> None:
        """Roll the transaction back; succeeds if the server has already done so."""
        with self._errors("node_rollback"):
            super().rollback()

    def __enter__(self) -> Node:
        """Start the node unless it is running."""
        with self._errors("node_start"):
            super().__enter__()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Stop the node; an error of that never replaces an exception of the block."""
        super().__exit__(exc_type, exc, tb)

    def _errors(self, context: str) -> contextlib.AbstractContextManager[None]:
        return node_errors(context, self.id, self._face_address)
