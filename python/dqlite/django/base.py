# pyright: basic
"""The connection of the backend."""

from __future__ import annotations

import decimal
import os
import sys
import weakref
from collections.abc import Generator, Iterable, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cached_property, partial
from itertools import tee
from types import TracebackType
from typing import Any, ClassVar, Final, cast

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.sqlite3 import base as sqlite
from django.db.transaction import TransactionManagementError
from django.db.utils import DatabaseErrorWrapper
from django.utils.asyncio import async_unsafe

from dqlite import dbapi, exceptions
from dqlite._core.consistency import ReadLevel, connection_for
from dqlite._core.options import Options, options
from dqlite._core.session.session_state import confirming
from dqlite._core.transaction_control import TransactionControl
from dqlite._frameworks.embedding import Embedding
from dqlite._frameworks.read_committed import ROW_TIMEOUT_S
from dqlite._sql.parameters import converted, is_repeatable
from dqlite.django import _private, _settings
from dqlite.django._harmed_tables import HarmedTables
from dqlite.django._migrations import migrate
from dqlite.django._migrations.state import MigrationState
from dqlite.django._raw_rows import ConvertingCursor
from dqlite.django._settings import checks, server
from dqlite.django._settings.shared_options import shared_options
from dqlite.django._sql import date_functions, letter_case, locking
from dqlite.django._transactions import atomic_requests, requests
from dqlite.django._transactions.driver import DriverConnection
from dqlite.django._transactions.modes import Purpose, TransactionModes
from dqlite.django.client import DatabaseClient
from dqlite.django.creation import DatabaseCreation
from dqlite.django.features import DatabaseFeatures
from dqlite.django.introspection import DatabaseIntrospection
from dqlite.django.operations import DatabaseOperations
from dqlite.django.schema import DatabaseSchemaEditor

__all__ = ["CursorWrapper", "DatabaseWrapper"]

_NO_GUARD: Final = nullcontext()

_private.check_overrides()
_private.wrap_validation(letter_case.for_schema)
migrate.install()
server.install()
atomic_requests.install()
checks.install()


class DatabaseWrapper(sqlite.DatabaseWrapper):
    """One connection to a cluster."""

    display_name = "dqlite"
    data_types: ClassVar[Any] = {
        **sqlite.DatabaseWrapper.data_types,
        # Upstream servers return wrong values for NULL in columns declared BOOLEAN, DATE or
        # DATETIME. The lower case tells an import that the times are not SQLAlchemy's.
        "BooleanField": "BOOL",
        "DateField": "DATE_CHAR",
        "DateTimeField": "datetime_char",
    }
    Database = dbapi
    client_class = DatabaseClient
    creation_class = DatabaseCreation
    features_class = DatabaseFeatures
    introspection_class = DatabaseIntrospection
    ops_class = DatabaseOperations
    SchemaEditorClass = DatabaseSchemaEditor
    read_level: ReadLevel | None = None
    """The level of reads outside transactions; see `dqlite.django.reads`. None for the leader."""
    is_for_compiler = False
    """Whether the next cursor runs a statement of the ORM, which converts the values itself."""
    _process: int | None = None
    """The process that opened the connection."""
    _early_savepoints: Mapping[str, BaseException | None] = {}
    """The savepoints from before the first write of the transaction. They were never sent.

    Each has the exception that the program was handling when it created the savepoint.
    """
    _needs_rollback = False
    _requested_rollback: int | None = None
    """The depth of the block that the program has marked by ``set_rollback(True)``, from 0."""

    def __init__(self, settings_dict: dict[str, Any], *args: Any, **kwargs: Any) -> None:
        """Take NAME from a URL in HOST, unless the settings have one."""
        if not settings_dict.get("NAME") and settings_dict.get("HOST"):
            settings_dict["NAME"] = _settings.database_in_host(settings_dict)
        super().__init__(settings_dict, *args, **kwargs)
        self._migrations = MigrationState(self)
        self._modes = TransactionModes(self, self._migrations)
        self.indexes = date_functions.Indexes()

    @property
    def needs_rollback(self) -> bool:
        """Whether `atomic` rolls back on exit, which it does without an exception.

        Django sets this after errors that the program may catch. If the node has ended the
        transaction, the outermost block must try to commit instead, because the commit raises the
        first error. That block resets `in_atomic_block` before it reads this property.
        """
        if not self._needs_rollback or self.in_atomic_block or self._requested_rollback == 0:
            return self._needs_rollback
        return not self._is_broken()

    @needs_rollback.setter
    def needs_rollback(  # pyright: ignore[reportIncompatibleVariableOverride]
        self, value: bool
    ) -> None:
        self._needs_rollback = value

    def set_rollback(self, rollback: bool) -> None:
        """Let the innermost block with a savepoint roll back on exit, without an exception."""
        super().set_rollback(rollback)
        if not rollback:
            self._requested_rollback = None
            return

        # After an error, Django creates no savepoint for an inner block. The request of that block
        # must not pass for one of the outermost block, which would then end without an exception.
        blocks: list[Any] = self.atomic_blocks
        depth = max((depth for depth, block in enumerate(blocks) if block.savepoint), default=0)
        if self._requested_rollback is None or depth < self._requested_rollback:
            self._requested_rollback = depth

    @contextmanager
    def raising_first_error(self) -> Generator[None]:
        """Raise after the body of the current block if a caught error prevents its commit."""
        depth = len(self.atomic_blocks) - 1  # a TestCase has blocks around it
        try:
            yield
        except TransactionManagementError:
            # Django refuses each query after such an error. Only that error can allow a retry.
            self._check_commit(depth)
            raise
        self._check_commit(depth)

    @contextmanager
    def migrating(self) -> Generator[None]:
        """Run the statements of a block without a timeout, unless the user has set one."""
        with self._migrations.migrating():
            yield

    def watching_tables(self) -> AbstractContextManager[HarmedTables]:
        """Return a block that finds the tables whose foreign keys its statements may harm."""
        return self._migrations.watching_tables()

    def announcing_block(self, purpose: Purpose) -> AbstractContextManager[None]:
        """Return a block whose first `atomic` has this purpose. Named modes ignore it."""
        return self._modes.announcing(purpose)

    @cached_property
    def wrap_database_errors(  # pyright: ignore[reportIncompatibleVariableOverride]
        self,
    ) -> DatabaseErrorWrapper:
        """The context that converts the driver's exceptions to Django's."""
        return _ErrorWrapper(self)

    def has_open_transaction(self) -> bool:
        """Return whether a transaction is open, with or without `atomic`."""
        return self.connection is not None and self._driver.in_transaction

    def commit(self) -> None:
        """Commit the transaction, and forget its savepoints."""
        super().commit()
        self._forget_transaction()

    def rollback(self) -> None:
        """Roll back the transaction, and forget its savepoints."""
        super().rollback()
        self._forget_transaction()

    def _forget_transaction(self) -> None:
        self._early_savepoints = {}
        self._modes.forget_transaction()

    def _check_commit(self, depth: int) -> None:
        if self._requested_rollback == depth:
            return

        if self._is_broken():
            wrapped: Any = self.wrap_database_errors
            with wrapped:
                raise self._driver._core.commit_error()  # noqa: SLF001 - of this package
        self.validate_no_broken_transaction()

    def _is_broken(self) -> bool:
        """Return whether the node has ended the transaction, or the session is lost."""
        return self.connection is not None and self._driver.transaction_broken

    def get_connection_params(self) -> dict[str, Any]:
        """Return the arguments of `get_new_connection`; ImproperlyConfigured for wrong settings."""
        settings = self.settings_dict
        if not settings["NAME"]:
            text = f"settings.DATABASES[{self.alias!r}] needs a NAME, the name of a database"
            raise ImproperlyConfigured(text)
        _settings.check_login(settings, self.alias)

        params = _settings.options_in(settings, self.alias)
        _settings.apply_timeout(params)
        cluster = _settings.embedding_of(settings, self.alias)
        params.pop("data_dir", None)
        params.pop("node", None)
        params.pop("isolation_level", None)

        self.transaction_mode = self._modes.checked(params.pop("transaction_mode", None))
        self.init_commands = str(params.pop("init_command", "")).split(";")
        self.enforces_foreign_keys = bool(params.pop("foreign_keys", True))

        level = {name: params.pop(name) for name in ReadLevel._fields if name in params}
        if level and self.read_level is None:
            defaults = {"consistency": "leader", "max_staleness": None, "leader_fallback": False}
            self.read_level = ReadLevel(**{**defaults, **level})
        if level.get("consistency") == "fresh":
            params["consistency"] = "fresh"

        if params.keys() & {"secret", "secret_file"}:
            params["tls"] = _settings.security_in(params)
            params.pop("secret", None)
            params.pop("secret_file", None)

        params["database"] = str(settings["NAME"])
        params["target"] = cluster or _settings.target_in(settings)
        return params

    def connect(self) -> None:
        """Open a connection. With ``data_dir``, keep it unless CONN_MAX_AGE has a limit."""
        # A handler of `connection_created` must not take the cursor for which a compiler waits.
        is_for_compiler, self.is_for_compiler = self.is_for_compiler, False
        super().connect()
        self.is_for_compiler = is_for_compiler

        # Under ASGI, no later request could use the connection.
        has_default = self.settings_dict["CONN_MAX_AGE"] == 0
        is_asgi = requests.present_server() == "asgi"
        if has_default and _settings.is_embedded(self.settings_dict) and not is_asgi:
            _private.keep_open(self)

    def ensure_connection(self) -> None:
        """Open a connection unless there is one that this process has opened.

        A connection that was inherited through a fork belongs to the parent process. Inside a
        transaction it cannot be replaced, and the next statement raises InterfaceError.
        """
        inherited = self.connection is not None and self._process != os.getpid()
        if inherited and not self.in_atomic_block:
            self.close()
        super().ensure_connection()

    @async_unsafe
    def get_new_connection(self, conn_params: dict[str, Any]) -> dbapi.Connection:
        """Connect to the leader."""
        if isinstance(cluster := conn_params.get("target"), Embedding):
            if requests.present_server() is None:
                server.make_reachable(cluster, self.alias)
            else:
                server.serve_for_request(cluster, self.alias)
            cluster.check_node()

        arguments = (dict(conn_params), self.enforces_foreign_keys)
        checked = shared_options(self.alias, arguments, partial(self._options, conn_params))

        connection = DriverConnection(checked)
        core = connection._core  # noqa: SLF001 - of this package
        core.set_migrating(migrating=self._migrations.is_migrating)
        core.unsent_begin = partial(_unsent_begin, weakref.ref(self))
        self._set_up_sessions(connection)
        requests.follow_request(core)

        if not self._reads_locally():  # else the first write searches the leader
            connection._open_session()  # noqa: SLF001
        self._process = os.getpid()
        return connection

    def _options(self, conn_params: dict[str, Any]) -> Options:
        params = dict(conn_params)
        checked = options(
            params.pop("target", None),
            database=params.pop("database"),
            timeout=params.pop("timeout", ...),
            connect_timeout=params.pop("connect_timeout", ...),
            busy_timeout=params.pop("busy_timeout", 5.0),
            types="raw",
            reconnect=True,
            name=params.pop("name", self.alias),
            foreign_keys=self.enforces_foreign_keys,
            **params,
        )
        if _settings.has_default_row_wait(self.settings_dict):
            checked = checked._replace(has_default_wait=True).with_default_wait(ROW_TIMEOUT_S)

        # A project sets `timeout` for its requests, and a migration may take much longer.
        return checked._replace(has_default_timeout=True) if "timeout" in conn_params else checked

    def _set_up_sessions(self, connection: dbapi.Connection) -> None:
        """Let each new session run the initial commands, also after a failover."""
        script = ";".join(command for command in self.init_commands if command.strip())
        connection.on_connect = (lambda session: session.executescript(script)) if script else None

    def get_database_version(self) -> tuple[int, ...]:
        """Return the SQLite version of the server."""
        self.ensure_connection()
        answering: dbapi.Connection = connection_for(
            self._driver, self.read_level, "SELECT sqlite_version()"
        )
        return answering.server_version

    def create_cursor(self, name: str | None = None) -> CursorWrapper:
        """Return a cursor that accepts Django's placeholders."""
        driver: Any = self.connection
        cursor: CursorWrapper = driver.cursor(CursorWrapper if self.is_for_compiler else _RawCursor)
        self.is_for_compiler = False  # an `execute_wrapper` may run raw SQL
        cursor.backend = self
        cursor.read_level = self.read_level
        return cursor

    def take_write_lock(self) -> None:
        """Take the write lock until the transaction ends; do nothing under autocommit."""
        self._modes.take_write_lock()

    def is_before_first_write_of_block(self) -> bool:
        """Return whether `atomic` has a transaction that the node does not know yet."""
        return self.in_atomic_block and self._is_before_first_write()

    def is_concurrent(self) -> bool:
        """Return whether transactions write without the write lock."""
        return self._modes.is_concurrent()

    def disable_constraint_checking(self) -> bool:
        """Stop enforcing foreign keys; return False inside `atomic`, where this is impossible."""
        if self.is_before_first_write_of_block():
            self.take_write_lock()  # else the setting would change, and nothing would restore it

        return super().disable_constraint_checking()

    def enable_constraint_checking(self) -> None:
        """Enforce foreign keys again, unless OPTIONS switch them off."""
        self.ensure_connection()
        if not self.enforces_foreign_keys:
            return
        try:
            super().enable_constraint_checking()
        except BaseException:
            # The next session would inherit the setting, and nobody would switch it on again.
            if not self._driver.in_transaction:
                self._driver._core.forget_lost_session()  # noqa: SLF001 - of this package
            raise

    def is_usable(self) -> bool:
        """Return True if the node still responds and is the leader."""
        if self.connection is None:  # packages ask before they connect
            return False
        if self._reads_locally():
            return not self._driver.closed  # it replaces a lost session itself
        try:
            # Django closes an unusable connection. Else the next request would fail for the
            # temporary objects of an earlier one.
            decider = self._driver._core.decider  # noqa: SLF001 - of this package
            return self._driver.ping() and not decider.has_lost_objects
        except dbapi.InterfaceError:  # closed, or inherited through a fork
            return False

    def is_in_memory_db(self) -> bool:
        """Return False: the data is stored by the cluster."""
        return False

    def _set_autocommit(self, autocommit: bool) -> None:
        self._modes.set_autocommit(autocommit=autocommit)

    def _start_transaction_under_autocommit(self) -> None:
        """Begin the transaction of `atomic`."""
        self._early_savepoints = {}
        self._requested_rollback = None

        self._modes.begin()

    def _is_before_first_write(self) -> bool:
        return self.connection is not None and self._driver.is_before_first_write

    def _savepoint(self, sid: str) -> None:
        """Create a savepoint. Before the first write, the beginning of the transaction is one."""
        if self._is_before_first_write():
            self._early_savepoints = {**self._early_savepoints, sid: sys.exc_info()[1]}
            self._modes.log_unsent(f'SAVEPOINT "{sid}"')
        else:
            self._forget_early_savepoint(sid)  # names repeat after `clean_savepoints()`
            self._modes.begin_for_savepoint(sid)
            super()._savepoint(sid)

    def _savepoint_rollback(self, sid: str) -> None:
        """Roll back to a savepoint. A broken transaction has none left, and its commit raises."""
        # Django has removed the block of this savepoint from the list.
        was_requested = self._requested_rollback == len(self.atomic_blocks)
        self._requested_rollback = None  # the request was for this block, not for outer ones

        if sid not in self._early_savepoints:
            if not self._is_broken():
                super()._savepoint_rollback(sid)
            return

        # All writes came after this savepoint, so outer blocks can go on even after a failover.
        # But a block that has caught the error would then lose its writes without an exception.
        is_raising = sys.exc_info()[1] is not self._early_savepoints[sid]
        if is_raising or was_requested or not self._is_broken():
            _private.roll_back_inside_block(self)

    def _savepoint_commit(self, sid: str) -> None:
        if sid in self._early_savepoints:
            self._forget_early_savepoint(sid)
            self._modes.log_unsent(f'RELEASE SAVEPOINT "{sid}"')
        elif sid == self._modes.opening_savepoint:
            with self.cursor() as cursor:
                cursor.execute("COMMIT")
            self._modes.forget_transaction()
        else:
            super()._savepoint_commit(sid)

    def _forget_early_savepoint(self, sid: str) -> None:
        self._early_savepoints = {
            other: error for other, error in self._early_savepoints.items() if other != sid
        }

    def _reads_locally(self) -> bool:
        return self.read_level is not None and self.read_level.consistency in {"local", "fresh"}

    @property
    def _driver(self) -> DriverConnection:
        return cast("DriverConnection", self.connection)


class CursorWrapper(dbapi.Cursor):
    """A cursor that accepts Django's placeholders, ``%s`` and ``%(name)s``."""

    backend: DatabaseWrapper | None = None
    read_level: ReadLevel | None = None
    _own: dbapi.Connection | None = None
    """The connection of the backend, while another one answers a read."""

    def execute(self, query: str, params: Any = None, **_: Any) -> Any:
        """Run one statement; without parameters the text is sent unchanged."""
        backend, is_ordinary = self.backend, self._is_ordinary()

        if backend is not None and isinstance(query, str) and locking.has_mark(query):
            if backend.features.has_select_for_update:
                query = locking.raw_with_lock(query)
            if locking.has_mark(query):
                backend.take_write_lock()

        sql, values = _for_driver(query, params)
        if is_ordinary:
            return super().execute(sql, values)

        self._choose_connection(sql)
        with self._confirming(), self._watching(sql), self._guarding(sql):
            return super().execute(sql, values)

    def _is_ordinary(self) -> bool:
        """Return whether statements run at the connection's own level, and in no migration."""
        backend, level = self.backend, self.read_level
        if self._own is not None or backend is None:
            return False

        migrations = backend._migrations  # noqa: SLF001 - ours
        if migrations.lease is not None or migrations.harmed_tables is not None:
            return False
        return level is None or level.consistency == self._connection.consistency

    def _choose_connection(self, query: str) -> None:
        self._connection, self._own = self._own or self._connection, None
        found = connection_for(self._connection, self.read_level, query)
        if found is not self._connection:
            self._connection, self._own = found, self._connection

    def _confirming(self) -> AbstractContextManager[None]:
        return confirming(self._connection._core, self.read_level)  # noqa: SLF001 - of this package

    def _watching(self, sql: str) -> AbstractContextManager[None]:
        """Return the block in which a schema editor learns what a statement changes."""
        backend = self.backend
        tables = None if backend is None else backend._migrations.harmed_tables  # noqa: SLF001
        return _NO_GUARD if tables is None else tables.watching(sql)

    def _guarding(self, query: str) -> AbstractContextManager[None]:
        """Return the block in which a run of migrations proves that it still has the lease."""
        backend = self.backend
        if backend is None or (lease := backend._migrations.lease) is None:  # noqa: SLF001 - ours
            return _NO_GUARD

        core = self._connection._core  # noqa: SLF001 - of this package
        return lease.guarding(core, query, is_autocommit=backend.autocommit)

    def executemany(self, query: str, param_list: Iterable[Any], **_: Any) -> Any:
        """Run one statement with each set of parameters."""
        self._choose_connection(query)

        sets = param_list
        if is_repeatable(sets):
            first = next(iter(sets), None)
        else:
            peeked, sets = tee(iter(sets))
            first = next(peeked, None)

        if isinstance(first, Mapping):
            sql, sets = _with_names(query, first), converted(_bindable_by_name, sets)
        else:
            sql, sets = _converted(query), converted(_bindable_in_order, sets)

        with self._confirming(), self._watching(sql), self._guarding(sql):
            return super().executemany(sql, sets)


class _RawCursor(  # pyright: ignore[reportIncompatibleMethodOverride]
    CursorWrapper, ConvertingCursor
):
    """The cursor of ``connection.cursor()`` and ``raw()``."""


class _ErrorWrapper(DatabaseErrorWrapper):
    """Lets the modes see each error of the driver, before Django copies its text."""

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc_value: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if exc_value is None:
            return

        if isinstance(exc_value, exceptions.Error):
            self.wrapper._modes.note_error(exc_value)  # noqa: SLF001 - ours
        super().__exit__(exc_type, exc_value, traceback)


def _unsent_begin(backend: weakref.ref[DatabaseWrapper]) -> TransactionControl | None:
    # A strong reference would keep the connection of an ended thread open until a collection.
    found: Any = backend()
    if found is None or not found.is_before_first_write_of_block():
        return None
    return found.connection.control


def _for_driver(query: str, params: Any) -> tuple[str, Any]:
    """Return a statement with SQLite's placeholders, and its parameters."""
    if params is None:
        return query, ()

    # The check of an abstract class is slow.
    if not isinstance(params, (tuple, list)) and isinstance(params, Mapping):
        return _with_names(query, params), _bindable_by_name(params)
    return _converted(query), _bindable_in_order(params)


def _with_names(query: str, names: Iterable[str]) -> str:
    return query % {name: f":{name}" for name in names}


def _converted(query: str) -> str:
    if "%%" not in query:
        return query.replace("%s", "?")
    return sqlite.FORMAT_QMARK_REGEX.sub("?", query).replace("%%", "%")


def _bindable_by_name(params: Mapping[str, Any]) -> dict[str, Any]:
    return dict(zip(params, _bindable_in_order(params.values()), strict=True))


def _bindable_in_order(params: Iterable[Any]) -> list[Any]:
    return [str(value) if isinstance(value, decimal.Decimal) else value for value in params]
