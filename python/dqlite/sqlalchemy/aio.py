"""The asyncio driver of both dialects, and the dialect ``dqlite+aio://``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sqlalchemy import pool
from sqlalchemy.connectors import asyncio as connectors
from sqlalchemy.connectors.asyncio import AsyncAdapt_dbapi_cursor, AsyncAdapt_dbapi_ss_cursor
from sqlalchemy.engine import URL

from dqlite import dbapi
from dqlite._core.options import Options
from dqlite.aio._discovery.dial_bridge import DialBridge, reject_all
from dqlite.aio._discovery.leader_request import DialFunc
from dqlite.aio._executor import Executor
from dqlite.aio.dbapi import Connection
from dqlite.sqlalchemy import _private
from dqlite.sqlalchemy._events.execution import DqliteExecutionContext
from dqlite.sqlalchemy._private import await_ as _await
from dqlite.sqlalchemy._transactions import ChosenLevel, EngineControl
from dqlite.sqlalchemy.base import BaseDialect, DqliteDialect, session_options

__all__ = ["DqliteDialect_aio"]

if not TYPE_CHECKING and not hasattr(connectors, "AsyncAdapt_terminate"):

    class AsyncAdapt_terminate:  # noqa: N801 - SQLAlchemy's name
        """SQLAlchemy has this class from 2.0.44 on."""

        __slots__ = ()

        def terminate(self) -> None:
            """Close the socket without waiting."""
            self._terminate_force_close()

else:
    from sqlalchemy.connectors.asyncio import AsyncAdapt_terminate


class AdaptedCursor(AsyncAdapt_dbapi_cursor):
    """Adapts the asyncio cursor to SQLAlchemy's synchronous interface."""

    __slots__ = ()

    async def _executemany_async(self, operation: Any, seq_of_parameters: Any) -> Any:
        done = await super()._executemany_async(operation, seq_of_parameters)
        await _private.buffer_rows(self)
        return done


class AdaptedStream(AsyncAdapt_dbapi_ss_cursor):
    """The same for streamed results."""

    __slots__ = ()


class _AiosqliteAdapter(_private.AdapterWithMutex):
    """The adapter of aiosqlite with our cursors.

    Programs look for its class before they set `isolation_level`.
    """

    __slots__ = ("chosen_level",)
    chosen_level: ChosenLevel | None

    def cursor(self, server_side: bool = False) -> Any:
        """Return a new cursor."""
        adapter: Any = self
        return AdaptedStream(adapter) if server_side else AdaptedCursor(adapter)

    def execute(self, operation: Any, parameters: Any = None) -> Any:
        """Run one statement on a new cursor, and return the cursor."""
        cursor = self.cursor()
        cursor.execute(operation, parameters)
        return cursor


class AdaptedConnection(_AiosqliteAdapter, AsyncAdapt_terminate):
    """Adapts the asyncio connection to SQLAlchemy's synchronous interface."""

    __slots__ = ()

    def commit(self) -> None:
        """Commit the open transaction, also that of an explicit BEGIN at the level AUTOCOMMIT."""
        _await(self.driver_connection.commit())
        if self.in_transaction:
            self.execute("COMMIT")

    def rollback(self) -> None:
        """Roll back the open transaction, also that of an explicit BEGIN."""
        _await(self.driver_connection.rollback())
        if self.in_transaction:
            self.execute("ROLLBACK")

    @property
    def closed(self) -> bool:
        """True if the connection was closed or lost."""
        return bool(self.driver_connection.closed)

    @property
    def in_transaction(self) -> bool:
        """True if a transaction is open, according to the server's last response."""
        return bool(self.driver_connection.in_transaction)

    @property
    def autocommit(self) -> bool | int:
        """True if each statement is committed automatically."""
        return self.driver_connection.autocommit  # type: ignore[no-any-return]

    @autocommit.setter
    def autocommit(self, value: bool | int) -> None:
        if value != self.driver_connection.autocommit and self.driver_connection.in_transaction:
            self.rollback()
        self.driver_connection.autocommit = value

    @property
    def isolation_level(self) -> str | None:
        """The mode of implicit transactions, or None for none. Setting None commits."""
        return self.driver_connection.isolation_level  # type: ignore[no-any-return]

    @isolation_level.setter
    def isolation_level(self, value: str | None) -> None:
        if value is None:
            self.commit()
        self.driver_connection.isolation_level = value

    @property
    def session_mode(self) -> Any:
        """The mode in which transactions begin."""
        return self.driver_connection.session_mode

    @session_mode.setter
    def session_mode(self, value: Any) -> None:
        self.driver_connection.session_mode = value

    @property
    def consistency(self) -> Any:
        """The consistency level."""
        return self.driver_connection.consistency

    def with_consistency(self, consistency: Any, **options: Any) -> AdaptedConnection:
        """Return a connection with another consistency level."""
        other = self.driver_connection.with_consistency(consistency, **options)
        return type(self)(self.dbapi, other)

    def ping(self) -> bool:
        """Return True if the connection reaches the leader."""
        return bool(_await(self.driver_connection.ping()))

    async def _terminate_graceful_close(self) -> None:
        await self.driver_connection.close()

    def _terminate_force_close(self) -> None:
        self.driver_connection.terminate()


class _AioModule:
    """The attributes of a PEP 249 module that SQLAlchemy uses."""

    exceptions_module = sqlite = dbapi

    def connect(self, *, async_creator_fn: Any) -> AdaptedConnection:
        """Adapt the connection of an ``async_creator``."""
        return AdaptedConnection(self, _await(async_creator_fn()))

    def __getattr__(self, name: str) -> Any:
        return getattr(dbapi, name)


class _ExecutionContext(DqliteExecutionContext):
    def create_server_side_cursor(self) -> Any:
        return self.answering_connection().cursor(server_side=True)


class AsyncioDriver(BaseDialect):
    """Makes a dialect use `dqlite.aio`."""

    is_async = True
    supports_server_side_cursors = True
    execution_ctx_cls = _ExecutionContext

    @classmethod
    def import_dbapi(cls) -> Any:
        """Return the PEP 249 module."""
        return _AioModule()

    @classmethod
    def get_pool_class(cls, url: URL) -> type[pool.Pool]:
        """Return the pool class for asyncio."""
        return pool.AsyncAdaptedQueuePool

    def _driver_connection(self, cargs: tuple[Any, ...], cparams: dict[str, Any]) -> Any:
        creator = cparams.pop("async_creator_fn", None)
        opening = creator(*cargs, **cparams) if creator else self.open(_open, *cargs, **cparams)
        return AdaptedConnection(self.dbapi, _await(opening))

    def do_terminate(self, dbapi_connection: Any) -> None:
        """Close the socket without waiting."""
        dbapi_connection.terminate()

    def get_driver_connection(self, connection: Any) -> Any:
        """Return the asyncio connection."""
        return connection.driver_connection


class DqliteDialect_aio(AsyncioDriver, DqliteDialect):  # noqa: N801 - SQLAlchemy's naming scheme
    """The dialect ``dqlite://`` for asyncio."""

    driver = "aio"
    supports_statement_cache = True


def _executor(options: Options) -> Executor:
    """Return an executor whose live queries have the PRAGMAs of the engine's ``connect`` event."""
    executor = Executor(options)
    executor.shares_settings = True
    return executor


class _EngineConnection(Connection):
    """A connection that may own a bridge."""

    bridge: DialBridge | None = None
    """Forwards the traffic to the streams of a `dial_func`."""

    async def close(self) -> None:
        """Close the connection and the bridge; idempotent."""
        await super().close()
        self._close_bridge()

    def terminate(self) -> None:
        """Do the same without an event loop."""
        super().terminate()
        self._close_bridge()

    def force_close_transport(self) -> None:
        """Call `terminate`; sqlalchemy-dqlite has this name."""
        self.terminate()

    def _close_bridge(self) -> None:
        if self.bridge is not None:
            self.bridge.close()


async def _open(
    target: Any,
    dial_func: DialFunc | None = None,
    *,
    control: EngineControl,
    is_lazy: bool,
    **opts: Any,
) -> Connection:
    checked = session_options(target, reconnect=True, **opts)
    if dial_func is None:
        executor = _executor(checked)
        if not is_lazy:
            await executor.open()
        return _EngineConnection(executor, control)

    config = checked.config
    bridge = await DialBridge.open(dial_func, config.connect_timeout, config.hosts)
    checked = session_options(bridge, redirect_policy=reject_all, reconnect=True, **opts)

    executor = _executor(checked)
    try:
        await executor.open()
    except BaseException:
        bridge.close()
        raise

    connection = _EngineConnection(executor, control)
    connection.bridge = bridge
    return connection
