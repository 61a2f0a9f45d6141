"""A connection for libraries that set their PRAGMAs once, and do not notice a new session."""

from __future__ import annotations

from functools import partial

from dqlite._connect_options import Options
from dqlite._core.session.session_state import applying_settings
from dqlite._core.transaction_control import TransactionControl
from dqlite.dbapi._session_settings import SessionSettings
from dqlite.dbapi.connection import Connection


class RestoringConnection(Connection):
    """A PEP 249 connection that keeps its settings when it replaces a lost session."""

    def __init__(self, checked: Options, control: TransactionControl | None = None) -> None:
        """Start without a session; nothing is sent."""
        super().__init__(checked, control)
        settings = SessionSettings(self._core)
        self.on_connect = partial(_restore, settings)

    def _like(self, checked: Options) -> Connection:
        other = super()._like(checked)
        other.on_connect = None  # a local session refuses most settings
        return other


def _restore(settings: SessionSettings, new: Connection) -> None:
    with applying_settings():
        for sql in settings.statements():
            new.execute(sql).fetchall()
