# ruff: noqa: SLF001 - the job of this module
"""All that the dialects use of the private parts of SQLAlchemy and Alembic.

Any release may change these parts. Often nothing would fail: an assignment to a renamed attribute
succeeds, and the override of a renamed method is never called. So each function checks its parts
first, and raises NotSupportedError with the version of the library.

Our subclasses stay in their modules. `OVERRIDDEN` lists the private methods that they override.
Alembic is optional, so only its functions import it.
"""

from __future__ import annotations

import asyncio
import importlib
import inspect
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import cache, partial, wraps
from types import SimpleNamespace
from typing import Any, Final, TypeAlias

from sqlalchemy import Connection, util
from sqlalchemy.connectors import asyncio as connectors
from sqlalchemy.dialects.sqlite.aiosqlite import AsyncAdapt_aiosqlite_connection
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
from sqlalchemy.event import registry
from sqlalchemy.sql import ddl
from sqlalchemy.sql.compiler import SQLCompiler
from sqlalchemy.util import concurrency

from dqlite import exceptions

Block: TypeAlias = AbstractContextManager[object]
DdlBlock: TypeAlias = Callable[[Any, Any, Any], Block]

OVERRIDDEN: Final[dict[type, tuple[str, ...]]] = {
    SQLiteDialect_pysqlite: ("_get_server_version_info", "_set_connection_characteristics"),
    SQLCompiler: ("_deliver_insertmanyvalues_batches",),
    connectors.AsyncAdapt_dbapi_cursor: ("_executemany_async",),
}
if hasattr(connectors, "AsyncAdapt_terminate"):  # from 2.0.44 on
    OVERRIDDEN[connectors.AsyncAdapt_terminate] = (
        "_terminate_force_close",
        "_terminate_graceful_close",
    )


class AdapterWithMutex(AsyncAdapt_aiosqlite_connection):
    """The adapter of aiosqlite, with the lock that SQLAlchemy's general cursors take."""

    __slots__ = ("_execute_mutex",)

    def __init__(self, dbapi: Any, connection: Any) -> None:
        """Adapt an open connection."""
        super().__init__(dbapi, connection)
        self._execute_mutex = asyncio.Lock()  # the base class of SQLAlchemy 2.0 has none


class InsertOfRows:
    """A call of the compiler's ``_deliver_insertmanyvalues_batches``."""

    def __init__(self, compiler: Any, args: tuple[Any, ...], kw: dict[str, Any]) -> None:
        """Take the arguments by their names, because their positions differ among the versions."""
        base: Any = SQLCompiler
        self._deliver = base._deliver_insertmanyvalues_batches
        self._arguments = _signature(self._deliver).bind(compiler, *args, **kw).arguments
        for name in "statement", "parameters", "sort_by_parameter_order":
            if name not in self._arguments:
                raise _unsupported("SQLAlchemy", f"the argument {name}")  # noqa: EM101

        _require(compiler, "_insertmanyvalues")
        self._form = compiler._insertmanyvalues
        self.sql: str = self._arguments["statement"]
        self.rows: Sequence[Sequence[object]] = self._arguments["parameters"]

    def is_plain(self) -> bool:
        """Return whether the rows differ only in VALUES, and no key matches their results."""
        form = self._form
        _require(form, "sentinel_columns", "includes_upsert_behaviors", "is_default_expr")
        _require(form, "num_positional_params_counted")
        if form.sentinel_columns or form.includes_upsert_behaviors or form.is_default_expr:
            return False

        # The first row would give its other parameters, such as those of RETURNING, to all rows.
        return form.num_positional_params_counted == len(self.rows[0])

    def keep_returned_order(self) -> None:
        """Let many rows share a statement, although their results must have their order."""
        self._arguments["sort_by_parameter_order"] = False

    def statements(self, part: slice) -> Iterator[Any]:
        """Return SQLAlchemy's statements for some of the rows."""
        arguments = dict(self._arguments)
        for name in arguments.keys() & {"parameters", "compiled_parameters"}:
            arguments[name] = arguments[name][part]
        return self._deliver(**arguments)


_signature = cache(inspect.signature)


def check_overrides() -> None:
    """Raise unless SQLAlchemy has each private method that our classes override."""
    for base, names in OVERRIDDEN.items():
        _require(base, *names)


def await_(awaitable: Any) -> Any:
    """Wait for a coroutine inside SQLAlchemy's greenlet."""
    return _waiting_function()(awaitable)


@cache
def _waiting_function() -> Any:
    if hasattr(util, "await_only"):  # its name before SQLAlchemy 2.1
        return util.await_only

    _require(concurrency, "await_")
    return concurrency.await_


async def buffer_rows(adapter: Any) -> None:
    """Fetch the rows of the last statement, if it has any, into the adapter of a cursor."""
    _require(adapter, "_cursor", "_rows")
    if adapter._cursor.description:
        adapter._rows = deque(await adapter._cursor.fetchall())


def has_isolation_level(dialect: Any) -> bool:
    """Return whether ``create_engine`` was given an isolation level."""
    _require(dialect, "_on_connect_isolation_level")
    return dialect._on_connect_isolation_level is not None


def is_autocommit(connection: Any) -> bool:
    """Return whether a ``Connection`` has the level AUTOCOMMIT. Only 2.0.43 has a public way."""
    _require(connection, "_is_autocommit_isolation")
    return bool(connection._is_autocommit_isolation())


def call_at_checkin(pooled: Any, reset: Callable[[Any], None]) -> None:
    """Call `reset` with the driver's connection when that returns to its pool."""
    # The proxy passes unknown names on to the driver's connection, which has no such attribute.
    _require(pooled, "_connection_record")
    record = pooled._connection_record
    if record is None:  # a detached connection does not return
        return

    _require(record, "finalize_callback")
    record.finalize_callback.append(reset)


def listen(target: Any, name: str, handler: Callable[..., None]) -> Callable[[], None]:
    """Register an event handler, and return the function that removes it.

    This is what ``event.listen`` does. But in SQLAlchemy 2.0.32, that function does not recognize
    a connection of ``engine.execution_options()`` as a target.
    """
    _require(registry, "_EventKey")
    key_class: Any = registry._EventKey  # pyright: ignore[reportPrivateUsage]
    _require(key_class, "listen", "remove")

    key = key_class(target, name, handler, target)
    key.listen()
    return key.remove


def connections_of(transaction: Any) -> list[tuple[Any, Any, bool]]:
    """Return the connections of a session's transaction.

    Each comes with its own transaction, and with whether the session commits that.
    """
    _require(transaction, "_connections")
    entries = set(transaction._connections.values())  # each is there for its engine, too
    return [(connection, inner, is_own) for connection, inner, is_own, _ in entries]


def commit_at_end_of_block(transaction: Any) -> None:
    """Let ``with session.begin()`` call ``commit`` although its transaction is inactive."""
    _require(transaction, "_transaction_is_active", "_transaction_is_closed")
    is_closed = transaction._transaction_is_closed
    transaction._transaction_is_active = lambda: not is_closed()


def is_in_block_of(connection: Any, transaction: Any) -> bool:
    """Return whether the innermost ``with`` block of a ``Connection`` has this transaction."""
    _require(connection, "_trans_context_manager")
    return connection._trans_context_manager is transaction


def reactivate(connection: Any, transaction: Any) -> None:
    """Make a transaction that was rolled back the active one of its ``Connection`` again."""
    _require(connection, "_transaction")
    _require(transaction, "is_active")
    connection._transaction = transaction
    transaction.is_active = True


def wrap_creation(block: DdlBlock) -> None:
    """Run ``create_all`` and ``create(checkfirst=True)`` in ``block(connection, item, tables)``."""
    _require(ddl, "SchemaGenerator")
    _wrap_visitor(lambda kind, kw: kind is ddl.SchemaGenerator and kw.get("checkfirst"), block)


def wrap_dropping(block: DdlBlock) -> None:
    """Run ``drop_all`` and ``drop`` in ``block(connection, item, tables)``."""
    _require(ddl, "SchemaDropper")
    _wrap_visitor(lambda kind, _: kind is ddl.SchemaDropper, block)


def _wrap_visitor(applies: Callable[[Any, dict[str, Any]], Any], block: DdlBlock) -> None:
    _require(Connection, "_run_ddl_visitor")
    owner: Any = Connection
    original = owner._run_ddl_visitor

    @wraps(original)
    def run_visitor(self: Any, visitorcallable: Any, element: Any, **kw: Any) -> Any:
        if not applies(visitorcallable, kw):
            return original(self, visitorcallable, element, **kw)

        if kw.get("tables") is not None:
            kw["tables"] = list(kw["tables"])  # an iterator would serve only the block
        with block(self, element, kw.get("tables")):
            return original(self, visitorcallable, element, **kw)

    owner._run_ddl_visitor = run_visitor


def is_temporary(table: Any) -> bool:
    """Return whether a ``Table`` is created as a temporary one."""
    _require(table, "_prefixes")
    return any(prefix.upper() in {"TEMP", "TEMPORARY"} for prefix in table._prefixes)


def lock_options(select: Any) -> Any:
    """Return the arguments of a query's ``with_for_update``, or None."""
    _require(select, "_for_update_arg")
    return select._for_update_arg


def current_sources(compiler: Any) -> set[Any]:
    """Return the joins, tables and subqueries in the FROM of the query that is being compiled."""
    _require(compiler, "stack")
    return set(compiler.stack[-1]["asfrom_froms"])


def wrap_run_migrations(wrapper: Callable[..., None]) -> None:
    """Let ``MigrationContext.run_migrations`` call ``wrapper(original, context, **kw)``."""
    from alembic.runtime.migration import MigrationContext  # noqa: PLC0415 - optional

    _require(MigrationContext, "run_migrations", library="Alembic")
    original = MigrationContext.run_migrations

    @wraps(original)
    def run_migrations(self: MigrationContext, **kw: Any) -> None:
        wrapper(original, self, **kw)

    MigrationContext.run_migrations = run_migrations  # type: ignore[method-assign]


@contextmanager
def wrapping_revisions(context: Any, block: Callable[..., Block]) -> Generator[None]:
    """Run each revision in ``block(name, is_last=...)``. That ends before its version is stored."""
    _require(context, "_migrations_fn", library="Alembic")
    original = context._migrations_fn

    def steps(*args: Any) -> Iterator[Any]:
        due = list(original(*args))
        for step in due:
            _require(step, "migration_fn", "short_log", library="Alembic")
            around = partial(block, step.short_log, is_last=step is due[-1])
            step.migration_fn = _inside(around, step.migration_fn)
            yield step

    context._migrations_fn = steps
    try:
        yield
    finally:
        context._migrations_fn = original


def _inside(block: Callable[[], Block], function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def run(*args: Any, **kw: Any) -> Any:
        with block():
            return function(*args, **kw)

    return run


def wrap_batch(block: Callable[[Any], Block]) -> None:
    """Run the statements of ``batch_alter_table`` in ``block(migration_context)``."""
    from alembic.operations.batch import BatchOperationsImpl  # noqa: PLC0415 - optional

    _require(BatchOperationsImpl, "flush", library="Alembic")
    original = BatchOperationsImpl.flush

    @wraps(original)
    def flush(self: BatchOperationsImpl) -> None:
        _require(self, "operations", library="Alembic")
        with block(self.operations.get_context()):  # pyright: ignore[reportUnknownMemberType]
            original(self)

    BatchOperationsImpl.flush = flush  # type: ignore[method-assign]


def only_reads(context: Any) -> bool:
    """Return whether a ``MigrationContext`` applies no revision, as in ``current`` and ``check``.

    Among Alembic's commands, ``upgrade``, ``downgrade`` and ``stamp`` have a destination. A
    program's own function may apply revisions without one.
    """
    _require(context, "opts", library="Alembic")
    options = context.opts

    # If one of these two keys is renamed, a run only takes a lease that it does not need.
    if options.get("dont_mutate"):
        return True
    if getattr(options.get("fn"), "__module__", None) != "alembic.command":
        return False

    _check_destination_key()
    return "destination_rev" not in options


def _check_destination_key() -> None:
    """Raise if the key has another name. Each ``upgrade`` would run without the lease."""
    from alembic.config import Config  # noqa: PLC0415 - optional
    from alembic.runtime.environment import EnvironmentContext  # noqa: PLC0415 - optional

    script: Any = SimpleNamespace(as_revision_number=str)
    try:
        EnvironmentContext(Config(), script, destination_rev="head").get_revision_argument()
    except KeyError as error:
        raise _unsupported("Alembic", "the option destination_rev") from error  # noqa: EM101


def is_table_of_batch(name: str) -> bool:
    """Return whether a table is the new one that a batch of Alembic fills, and then renames."""
    from alembic.operations.batch import ApplyBatchImpl  # noqa: PLC0415 - optional

    _require(ApplyBatchImpl, "_calc_temp_name", library="Alembic")
    prefix = ApplyBatchImpl._calc_temp_name("")  # pyright: ignore[reportPrivateUsage]
    return name.startswith(prefix)


def _unsupported(library: str, part: str) -> exceptions.NotSupportedError:
    version = importlib.import_module(library.lower()).__version__
    text = (
        f"dqlite needs {part}, which {library} {version} has changed or removed. Upgrade dqlite, "
        f"or install a version of {library} that it supports"
    )
    return exceptions.NotSupportedError(text, outcome="not_sent")


def _require(owner: object, *names: str, library: str = "SQLAlchemy") -> None:
    for name in names:
        if not hasattr(owner, name):
            owner_name = getattr(owner, "__name__", type(owner).__name__)
            raise _unsupported(library, f"{owner_name}.{name}")
