"""The synchronous connection of an engine."""

from __future__ import annotations

from dqlite._discovery.dial_bridge import DialBridgeThread
from dqlite.dbapi._restoring import RestoringConnection


class EngineConnection(RestoringConnection):
    """A PEP 249 connection that keeps its settings, and may own a bridge."""

    bridge: DialBridgeThread | None = None
    """Forwards the traffic to the streams of a `dial_func`."""

    def close(self) -> None:
        """Close the connection and the bridge; idempotent."""
        super().close()
        if self.bridge is not None:
            self.bridge.close()

    def _has_own_transaction(self) -> bool:
        """Let `commit` end an explicit BEGIN also at the level AUTOCOMMIT, as with SQLite."""
        return self.in_transaction
