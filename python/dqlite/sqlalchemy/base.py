"""The dialect ``dqlite://``, and what it shares with ``sqlite+dqlite://``."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import Any, ClassVar, get_args

from sqlalchemy import exc, pool, types
from sqlalchemy.dialects.sqlite import base as sqlite
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
from sqlalchemy.engine import URL
from sqlalchemy.engine.characteristics import ConnectionCharacteristic

from dqlite import __version__, dbapi, exceptions
from dqlite._core.consistency import ReadLevel
from dqlite._core.options import HasHosts, Options, options
from dqlite._core.transaction_control import SessionMode
from dqlite._frameworks.embedding import Embedding
from dqlite._frameworks.read_committed import BUSY_TIMEOUT_S, READ_COMMITTED, is_read_committed
from dqlite._sql.text import HAS_BUILT_IN_FUNCTIONS, OWN_PREFIX
from dqlite.aio._discovery.dial_bridge import DialBridgeThread, RedirectPolicy, reject_all
from dqlite.aio._discovery.leader_request import DialFunc
from dqlite.sqlalchemy import _errors, _inserts, _migrations, _private, _transactions
from dqlite.sqlalchemy._connection import EngineConnection, control_of, executor_of, session_state
from dqlite.sqlalchemy._events import (
    create_all,
    drop_all,
    first_savepoint,
    pool_events,
    read_committed,
)
from dqlite.sqlalchemy._events.execution import DqliteExecutionContext
from dqlite.sqlalchemy._transactions import connection_options
from dqlite.sqlalchemy._transactions.watched_commit import watched_commit
from dqlite.sqlalchemy._url import arguments, is_node_of_dqlitepy, target_of, with_hidden_secrets
from dqlite.sqlalchemy.compiler import DqliteCompiler, DqliteTypeCompiler
from dqlite.sqlalchemy.types import Date, DateTime, Time

__all__ = ["DqliteDialect"]

_DISCONNECT_ERRORS = (
    exceptions.ConnectionFailedError,
    exceptions.ProtocolError,
    exceptions.NotLeaderError,
    exceptions.LeadershipLostError,
    exceptions.AmbiguousCommitError,
)


class _SessionMode(ConnectionCharacteristic):
    """The execution option ``dqlite_session_mode``."""

    transactional = True

    def reset_characteristic(self, dialect: Any, dbapi_conn: Any) -> None:
        dialect.reset_session_mode(dbapi_conn)

    def set_characteristic(self, dialect: Any, dbapi_conn: Any, value: Any) -> None:
        dbapi_conn.session_mode = check_session_mode(value)

    def get_characteristic(self, dialect: Any, dbapi_conn: Any) -> Any:
        return dbapi_conn.session_mode


class BaseDialect(SQLiteDialect_pysqlite):
    """SQLite's dialect over connections that follow the leader of a cluster."""

    has_terminate = True
    default_paramstyle = "qmark"
    execution_ctx_cls = DqliteExecutionContext
    statement_compiler = DqliteCompiler
    connection_characteristics: ClassVar[Any] = {
        **SQLiteDialect_pysqlite.connection_characteristics,
        "dqlite_session_mode": _SessionMode(),
    }
    default_autocommit: ClassVar[int]
    """The ``autocommit`` of new connections."""
    default_session_mode: SessionMode = "auto"
    """The mode of an engine that does not say how its transactions begin."""
    is_embedded = False
    """Whether the URL has ``data_dir``."""
    has_built_in_functions = True
    """Whether the server of the first connection has REGEXP; upstream servers do not."""
    returns_rows_in_order = False
    """Whether that server returns the rows of an INSERT in the order of its VALUES."""

    def __init__(self, session_mode: SessionMode | None = None, **kw: Any) -> None:
        """Accept arguments of ``create_engine``; options in the URL take precedence."""
        _private.check_overrides()
        create_all.install()
        drop_all.install()

        # SQLAlchemy compares the argument with the name that a connection reports.
        self._is_read_committed = is_read_committed(kw.get("isolation_level"))
        if self._is_read_committed:
            kw["isolation_level"] = READ_COMMITTED
        super().__init__(**kw)

        self.session_mode: SessionMode = self.default_session_mode
        self._names_session_mode = False
        self._choose_session_mode(session_mode)
        self.read_level = ReadLevel("leader", None, leader_fallback=False)

    def _choose_session_mode(self, mode: object) -> None:
        """Use a mode that the program has named; nothing happens for None."""
        if mode is not None:
            self.session_mode = check_session_mode(mode)
            self._names_session_mode = True

    def _take_modes(self, opts: dict[str, Any]) -> None:
        """Use the session mode and the level READ COMMITTED of a URL or of ``connect_args``."""
        self._choose_session_mode(opts.pop("session_mode", None))
        if is_read_committed(opts.get("isolation_level")):
            del opts["isolation_level"]
            self._is_read_committed = True

        if not self._names_session_mode:
            is_local = opts.get("consistency", self.read_level.consistency) == "local"
            reads_alone = self._is_read_committed or is_local
            self.session_mode = "auto" if reads_alone else self.default_session_mode
        elif self._is_read_committed:
            read_committed.refuse_other_mode(self.session_mode)

    def reset_session_mode(self, driver: Any) -> None:
        """Give a driver's connection the mode of the engine."""
        control = control_of(driver)
        if self._names_session_mode:
            driver.session_mode = self.session_mode
        elif isinstance(control, _transactions.EngineControl):
            control.use_default_mode(self.session_mode)
        else:
            driver.session_mode = "auto"  # a `creator` has chosen its own rules

    @classmethod
    def import_dbapi(cls) -> Any:
        """Return the PEP 249 module."""
        return dbapi

    @classmethod
    def get_pool_class(cls, url: URL) -> type[pool.Pool]:
        """Return the pool class for threads."""
        return pool.QueuePool

    def create_connect_args(self, url: URL) -> Any:
        """Return the target and the options of a connection."""
        target, opts = target_of(url)
        self.is_embedded = isinstance(target, Embedding)
        self._take_modes(opts)

        if isinstance(target, Embedding):
            # A machine must vote before its first request. Nothing tells a server from a script.
            target.serve()
            opts.setdefault("consistency", "fresh")

        self._take_read_level(opts)
        return [target], opts

    def _take_read_level(self, opts: dict[str, Any]) -> None:
        given = {name: opts.pop(name) for name in ReadLevel._fields if name in opts}
        self.read_level = self.read_level._replace(**given)

    def driver_options(self, given: dict[str, Any]) -> dict[str, Any]:
        """Return the options of the driver for those of the URL and of ``connect_args``."""
        return given

    def open(self, connect: Callable[..., Any], *cargs: Any, **cparams: Any) -> Any:
        """Open a connection. If any node answers reads, the first write searches the leader."""
        if cargs and isinstance(cargs[0], Embedding):
            _check_security(cargs[0], cparams)
            cargs[0].check_node()

        self._take_read_level(cparams)
        control = _transactions.EngineControl(
            cparams.pop("autocommit", self.default_autocommit),
            cparams.pop("isolation_level", "IMMEDIATE"),
        )
        is_lazy = self._reads_locally()
        options = self.driver_options(cparams)
        if "busy_timeout" not in options:
            options = {**options, "default_wait": _default_wait(options)}
        if self.read_level.consistency == "fresh":
            options = {**options, "consistency": "fresh"}
        return connect(*cargs, control=control, is_lazy=is_lazy, **options)

    def _reads_locally(self) -> bool:
        return self.read_level.consistency in {"local", "fresh"}

    def connect(self, *cargs: Any, **cparams: Any) -> Any:
        """Open a connection; ``connect_args`` may contain ``creator_fn``."""
        self._take_modes(cparams)
        detect_types = cparams.pop("detect_types", None)
        connection = self._driver_connection(cargs, cparams)
        if detect_types is not None:
            self.get_driver_connection(connection).detect_types = detect_types

        self.reset_session_mode(connection)
        if isinstance(control := control_of(connection), _transactions.EngineControl):
            executor_of(connection).unsent_begin = control.unsent_begin

        self._set_default_level(connection)
        return connection

    def _set_default_level(self, connection: Any) -> None:
        # A program with ``connect_args={"autocommit": True}`` never commits.
        if self._is_read_committed and connection.autocommit is not True:
            self.set_isolation_level(connection, READ_COMMITTED)

    def _driver_connection(self, cargs: tuple[Any, ...], cparams: dict[str, Any]) -> Any:
        creator = cparams.pop("creator_fn", None)
        return creator(*cargs, **cparams) if creator else self.open(_open, *cargs, **cparams)

    @classmethod
    def engine_created(cls, engine: Any) -> None:
        """Hide the secrets of the URL, and register the event handlers of engine and pool."""
        if cls.is_async == engine.dialect.is_async:  # SQLAlchemy also calls the class of the URL
            engine.url = with_hidden_secrets(engine.url)
            _errors.register(engine)
            pool_events.register(engine.pool, is_async=cls.is_async)

    def initialize(self, connection: Any) -> None:
        """Learn what the server supports."""
        with _transactions.without_write_lock(connection.connection.dbapi_connection):
            super().initialize(connection)
            found = connection.exec_driver_sql(HAS_BUILT_IN_FUNCTIONS).scalar_one()
        self.has_built_in_functions = bool(found)

        version: Any = self.server_version_info
        self.returns_rows_in_order = _inserts.returns_rows_in_order(version, is_upstream=not found)

    def on_connect(self) -> Any:
        """Return None. The functions that SQLite's dialect registers are built into nodes."""
        return None

    def get_table_names(self, connection: Any, *args: Any, **kw: Any) -> Any:
        """Leave out the tables of jobs, leases, tokens and the feed, which no model describes."""
        base: Any = super()
        return _without_own(base.get_table_names(connection, *args, **kw))

    def get_view_names(self, connection: Any, *args: Any, **kw: Any) -> Any:
        """Leave out the views of the change feed."""
        base: Any = super()
        return _without_own(base.get_view_names(connection, *args, **kw))

    def set_engine_execution_options(self, engine: Any, opts: Any) -> None:
        """Let each connection of an engine have these options."""
        self._check_level(engine, opts)
        super().set_engine_execution_options(engine, opts)

    def _check_level(self, owner: Any, options: Any) -> None:
        """Refuse READ COMMITTED for an engine or a ``Connection`` that names a session mode."""
        if is_read_committed(options.get("isolation_level")):
            of_engine = self.session_mode if self._names_session_mode else "auto"
            mode = owner.get_execution_options().get("dqlite_session_mode", of_engine)
            read_committed.refuse_other_mode(mode)

    def _set_connection_characteristics(self, connection: Any, characteristics: Any) -> None:
        self._check_level(connection, characteristics)
        connection_options.restore(connection)
        super()._set_connection_characteristics(  # pyright: ignore[reportUnknownMemberType]
            connection, characteristics
        )
        connection_options.note_applied(connection, characteristics)

    def do_execute(self, cursor: Any, statement: Any, parameters: Any, context: Any = None) -> None:
        """Execute a statement with parameters."""
        if context is None:
            cursor.execute(statement, parameters)
        else:
            context.run(cursor.execute, statement, parameters)

    def do_execute_no_params(self, cursor: Any, statement: Any, context: Any = None) -> None:
        """Execute a statement without parameters."""
        if context is None:
            cursor.execute(statement)
        else:
            context.run(cursor.execute, statement)

    def do_executemany(
        self, cursor: Any, statement: Any, parameters: Any, context: Any = None
    ) -> None:
        """Execute a statement with each set of parameters."""
        at_level = nullcontext() if context is None else context.at_level()
        with at_level, _migrations.guarding(context, statement):
            cursor.executemany(statement, parameters)

    def do_commit(self, dbapi_connection: Any) -> None:
        """Commit, and release the lease of a migration that has left its commit to the caller."""
        read_committed.forget_transaction(dbapi_connection.dbapi_connection)
        watched = watched_commit(dbapi_connection)
        try:
            super().do_commit(dbapi_connection)
        except exceptions.Error as error:
            # SQLAlchemy takes the transaction for ended, and rolls nothing back. The next user of
            # this connection would find the transaction still open.
            with suppress(exceptions.Error):
                self.do_rollback(dbapi_connection)
            if watched is None or not watched.is_proven(error):
                raise

        if watched is not None:
            watched.has_succeeded = True
        _migrations.after_transaction(dbapi_connection)

    def do_rollback(self, dbapi_connection: Any) -> None:
        """Roll back, and release the lease of a migration, as `do_commit` does."""
        read_committed.forget_transaction(dbapi_connection.dbapi_connection)
        if not _migrations.roll_back_after_ddl(self, dbapi_connection):
            super().do_rollback(dbapi_connection)
        _migrations.after_transaction(dbapi_connection)

    def do_savepoint(self, connection: Any, name: str) -> None:
        """Create a savepoint. At READ COMMITTED, none is sent before the first write."""
        if not connection.invalidated:
            if read_committed.begin_early_savepoint(connection, name):
                return
            first_savepoint.note(connection, name)
        super().do_savepoint(connection, name)

    def do_rollback_to_savepoint(self, connection: Any, name: str) -> None:
        """Roll back to a savepoint. A broken transaction has none left, and its commit raises."""
        if session_state(connection).broken:
            return

        is_early = read_committed.end_early_savepoint(connection, name)
        if is_early or first_savepoint.end(connection, name):
            read_committed.undo_all_writes(connection)
        else:
            super().do_rollback_to_savepoint(connection, name)

    def do_release_savepoint(self, connection: Any, name: str) -> None:
        """Release a savepoint. After a failover, raise its error, as the commit does."""
        error = _errors.commit_error(connection) if connection.invalidated else None
        if error is not None:
            raise error

        if not connection.invalidated and not session_state(connection).broken:
            is_early = read_committed.end_early_savepoint(connection, name)
            if is_early or first_savepoint.leave_to_session(connection, name):
                return
        super().do_release_savepoint(connection, name)

    def get_isolation_level_values(self, dbapi_connection: Any) -> Any:
        """Return the supported isolation levels."""
        return [READ_COMMITTED, "SERIALIZABLE", "AUTOCOMMIT"]

    def set_isolation_level(self, dbapi_connection: Any, level: Any) -> None:
        """Set a level. With SERIALIZABLE, a transaction begins with its first statement."""
        _transactions.set_level(dbapi_connection, level)
        if level == READ_COMMITTED:
            read_committed.enter(self, dbapi_connection)
        else:
            read_committed.leave(dbapi_connection)

    def reset_isolation_level(self, dbapi_conn: Any) -> None:
        """Return to the level of the engine, or to none: SERIALIZABLE is not the same as none."""
        _transactions.clear_level(dbapi_conn)
        read_committed.leave(dbapi_conn)

        self._set_default_level(dbapi_conn)
        if _private.has_isolation_level(self):
            super().reset_isolation_level(dbapi_conn)  # pyright: ignore[reportUnknownMemberType]

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        """Return the current isolation level."""
        return _transactions.level_of(dbapi_connection)

    def detect_autocommit_setting(self, dbapi_conn: Any) -> bool:
        """Return True if each statement is committed automatically."""
        return not (dbapi_conn.in_transaction or _transactions.begins_at_write(dbapi_conn))

    def get_default_isolation_level(self, dbapi_conn: Any) -> Any:
        """Return the isolation level of the transactions of a new connection."""
        level = _transactions.level_of(dbapi_conn)
        return "SERIALIZABLE" if level == "AUTOCOMMIT" else level

    def do_ping(self, dbapi_connection: Any) -> bool:
        """Return True if the connection reaches the leader."""
        if self._reads_locally():
            return True  # the connection replaces a lost session itself
        try:
            with _transactions.without_write_lock(dbapi_connection):
                is_alive = bool(dbapi_connection.ping())
        except exceptions.InterfaceError:  # it belongs to another process or event loop
            return False

        # The next borrower must not fail for the temporary objects of an earlier one.
        return is_alive and not executor_of(dbapi_connection).decider.has_lost_objects

    def do_terminate(self, dbapi_connection: Any) -> None:
        """Close the socket without waiting."""
        dbapi_connection.close()

    def do_begin_twophase(self, connection: Any, xid: Any) -> None:
        """Raise NotSupportedError: dqlite has no two-phase commit."""
        text = "dqlite does not support two-phase commit"
        raise exceptions.NotSupportedError(text)

    def is_disconnect(self, e: Any, connection: Any, cursor: Any) -> bool:
        """Return True if the connection was lost or its node is no longer the leader."""
        if isinstance(e, exceptions.ClusterError) and self.read_level.consistency != "local":
            return True  # a new connection may know more nodes, such as that of a `dial_func`
        driver = getattr(connection, "dbapi_connection", connection)
        return isinstance(e, _DISCONNECT_ERRORS) or bool(getattr(driver, "closed", False))

    def retrieve_dbapi_version(self, dbapi: Any) -> Any:
        """Return the version of this package."""
        return tuple(int(part) for part in __version__.split("+")[0].split(".")[:3])

    def _get_server_version_info(self, connection: Any) -> Any:
        version: str = connection.exec_driver_sql("SELECT sqlite_version()").scalar_one()
        return tuple(int(number) for number in version.split("."))


def _default_wait(options: dict[str, Any]) -> float:
    """Return the wait for the write lock. It ends first, so that its error names the lock."""
    timeout = options.get("statement_timeout", options.get("timeout"))
    if isinstance(timeout, int | float) and timeout > 0:
        return min(BUSY_TIMEOUT_S, 0.8 * timeout)
    return BUSY_TIMEOUT_S


def _without_own(names: list[str]) -> list[str]:
    return [name for name in names if not name.startswith(OWN_PREFIX)]


class DqliteDialect(BaseDialect):
    """A dialect with a name of its own, which locks at the first statement and stores offsets."""

    name = "dqlite"
    driver = "native"
    supports_statement_cache = True
    supports_sane_rowcount = True
    supports_sane_multi_rowcount = True
    insert_executemany_returning = True  # pyright: ignore[reportAssignmentType]
    update_executemany_returning = True
    delete_executemany_returning = True
    type_compiler_cls = DqliteTypeCompiler
    colspecs: ClassVar[Any] = {
        **SQLiteDialect_pysqlite.colspecs,
        types.Date: Date,
        types.DateTime: DateTime,
        types.Time: Time,
        types.TIMESTAMP: DateTime,
    }
    ischema_names: ClassVar[Any] = {
        **sqlite.ischema_names,
        "TIMESTAMP_CHAR": types.TIMESTAMP,
    }
    default_autocommit = _transactions.Autocommit.BEGIN_AT_FIRST_WRITE
    default_session_mode: SessionMode = "immediate"

    def __init__(
        self, ddl_types: str = "safe", session_mode: SessionMode | None = None, **kw: Any
    ) -> None:
        """Accept arguments of ``create_engine``; options in the URL take precedence."""
        super().__init__(session_mode, **kw)
        self.ddl_types = ddl_types

    def create_connect_args(self, url: URL) -> Any:
        """Return the target and the options of a connection."""
        targets, opts = super().create_connect_args(url)
        self.ddl_types = opts.pop("ddl_types", self.ddl_types)

        # A session of dqlitepy takes no lock to read, so its programs keep several of them open.
        if is_node_of_dqlitepy(targets[0]):
            self.default_session_mode = "auto"
        return targets, opts

    def connect(self, *cargs: Any, **cparams: Any) -> Any:
        """Open a connection. As in sqlalchemy-dqlite, a variable gives the default session mode."""
        self._take_modes(cparams)
        if not (self._names_session_mode or self._is_read_committed):
            self._choose_session_mode(_session_mode_of_environment())
        return super().connect(*cargs, **cparams)


def _check_security(cluster: Embedding, cparams: dict[str, Any]) -> None:
    """Refuse a secret in ``connect_args``, which the dialect sees only after the node's start."""
    is_given = any(cparams.get(name) for name in ("secret", "secret_file", "tls", "tls_ca"))
    if is_given and not cluster.connection_tls():
        text = "with data_dir, put the secret into the URL: the node does not get connect_args"
        raise exc.ArgumentError(text)


def _session_mode_of_environment() -> SessionMode | None:
    """Return the mode in ``DQLITE_SESSION_MODE``, or None; ArgumentError for an unknown one."""
    given = os.environ.get("DQLITE_SESSION_MODE", "").strip()
    return check_session_mode(given, "DQLITE_SESSION_MODE") if given else None


def check_session_mode(mode: Any, setting: str = "session_mode") -> SessionMode:
    """Return the session mode in lower case; ArgumentError for an unknown one."""
    mode = mode.lower() if isinstance(mode, str) else mode
    if mode not in get_args(SessionMode):
        text = f"{setting} must be one of {list(get_args(SessionMode))}, got {mode!r}"
        raise exc.ArgumentError(text)
    return mode  # type: ignore[no-any-return]


def _open(
    target: Any,
    dial_func: DialFunc | None = None,
    *,
    control: _transactions.EngineControl,
    is_lazy: bool,
    **opts: Any,
) -> EngineConnection:
    checked = session_options(target, reconnect=True, **opts)
    if dial_func is None:
        connection = EngineConnection(checked, control)
        if not is_lazy:
            connection._open_session()  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
        return connection

    config = checked.config
    bridge = DialBridgeThread(dial_func, config.connect_timeout, config.hosts)
    checked = session_options(bridge, redirect_policy=reject_all, reconnect=True, **opts)

    bridged = EngineConnection(checked, control)
    bridged.bridge = bridge
    try:
        bridged._open_session()  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
    except BaseException:
        bridged.close()
        raise
    return bridged


def session_options(
    target: Any,
    *,
    redirect_policy: RedirectPolicy | None = None,
    reconnect: bool = False,
    default_timeout: float | None = None,
    default_wait: float | None = None,
    **opts: Any,
) -> Options:
    """Return the checked options of a connection.

    Values are read without conversion; the column types of SQLAlchemy convert them.
    `default_timeout` applies unless the user has set ``statement_timeout``. `default_wait` stands
    for a ``busy_timeout`` that the user has not set.
    """
    opts = arguments(opts if default_wait is None else {**opts, "busy_timeout": default_wait})
    address = opts.pop("address", None)
    timeout = opts.pop("statement_timeout", opts.pop("timeout", ...))

    checked = options(
        target if address is None or isinstance(target, HasHosts) else [address],
        database=opts.pop("database", None),
        timeout=timeout,
        connect_timeout=opts.pop("connect_timeout", ...),
        foreign_keys=opts.pop("foreign_keys", True),
        types="raw",
        reconnect=reconnect,
        name=opts.pop("name", None),
        redirect_policy=redirect_policy,
        **opts,
    )._replace(has_default_wait=default_wait is not None)

    if timeout is ... and default_timeout is not None:
        return checked._replace(timeout=default_timeout, has_default_timeout=True)
    return checked
