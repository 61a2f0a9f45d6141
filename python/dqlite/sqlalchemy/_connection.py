"""The synchronous connection of an engine."""

from __future__ import annotations

from functools import partial

from dqlite import dbapi
from dqlite._connect_options import Options
from dqlite._core.session_state import applying_settings
from dqlite._core.transaction_control import TransactionControl
from dqlite._discovery.dial_bridge import DialBridgeThread
from dqlite.sqlalchemy._session_settings import SessionSettings


class EngineConnection(dbapi.Connection):
    """A PEP 249 connection that keeps its settings when it replaces a lost session."""

    bridge: DialBridgeThread | None = None
    """Forwards the traffic to the streams of a `dial_func`."""

    def __init__(self, checked: Options, control: TransactionControl | None = None) -> None:
        """Start without a session; nothing is sent."""
        super().__init__(checked, control)
        settings = SessionSettings(self._core)
        self.on_connect = partial(_restore, settings)

    def close(self) -> None:
        """Close the connection and the bridge; idempotent."""
        super().close()
        if self.bridge is not None:
            self.bridge.close()

    def _like(self, checked: Options) -> dbapi.Connection:
        other = super()._like(checked)
        other.on_connect = None  # a local session refuses most settings
        return other

    def _has_own_transaction(self) -> bool:
        """Let `commit` end an explicit BEGIN also at the level AUTOCOMMIT, as with SQLite."""
        return self.in_transaction


def _restore(settings: SessionSettings, new: dbapi.Connection) -> None:
    with applying_settings():
        for sql in settings.statements():
            new.execute(sql).fetchall()
