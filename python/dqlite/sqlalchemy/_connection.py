"""The synchronous connection of an engine, and access to our connections from a session."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from dqlite._blocking.executor import BlockingExecutor
from dqlite._core.executor import Executor
from dqlite._core.options import Options
from dqlite._core.transaction_control import TransactionControl
from dqlite.aio._discovery.dial_bridge import DialBridgeThread
from dqlite.dbapi.connection import Connection

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncSession
    from sqlalchemy.orm import Session

    from dqlite import dbapi
    from dqlite.aio import dbapi as async_dbapi


def driver_connection(session: Session) -> dbapi.Connection:
    """Return the connection of the session's transaction, for queues, leases and watches."""
    connection: Any = session.connection().connection.driver_connection
    return connection  # type: ignore[no-any-return]


async def async_driver_connection(session: AsyncSession) -> async_dbapi.Connection:
    """Like `driver_connection`, for an ``AsyncSession``."""
    connection: Any = await session.run_sync(driver_connection)
    return connection  # type: ignore[no-any-return]


def session_state(connection: Any) -> Executor:
    """Return the state of the session that serves a ``Connection`` of SQLAlchemy."""
    # The pool's own `driver_connection` is None after `detach`.
    return executor_of(connection.connection.dbapi_connection)


def executor_of(driver: Any) -> Executor:
    """Return the executor of a driver's connection, or of its adapter for asyncio."""
    core: Executor = _unadapted(driver)._core  # noqa: SLF001 - of this package
    return core


def control_of(driver: Any) -> TransactionControl | None:
    """Return the rules by which a driver's connection begins transactions, if it is one of ours."""
    implicit = getattr(_unadapted(driver), "_implicit", None)
    return None if implicit is None else implicit()


def fetch(driver: Any, sql: str, parameters: tuple[Any, ...] = ()) -> list[Any]:
    """Run a statement on a driver's connection and return its rows."""
    cursor = driver.cursor()
    try:
        cursor.execute(sql, parameters)
        return list(cursor.fetchall()) if cursor.description else []
    finally:
        cursor.close()


def _unadapted(driver: Any) -> Any:
    return getattr(driver, "driver_connection", driver)


class EngineConnection(Connection):
    """A PEP 249 connection that may own a bridge."""

    bridge: DialBridgeThread | None = None
    """Forwards the traffic to the streams of a `dial_func`."""

    def _executor(self, checked: Options) -> BlockingExecutor:
        """Let live queries have the PRAGMAs of the engine's ``connect`` event."""
        executor = super()._executor(checked)
        executor.shares_settings = True
        return executor

    def close(self) -> None:
        """Close the connection and the bridge; idempotent."""
        super().close()
        if self.bridge is not None:
            self.bridge.close()

    def force_close_transport(self) -> None:
        """Call `close`, which waits for nothing; sqlalchemy-dqlite has this name."""
        self.close()

    def _has_own_transaction(self) -> bool:
        """Let `commit` end an explicit BEGIN also at the level AUTOCOMMIT, as with SQLite."""
        return self.in_transaction
