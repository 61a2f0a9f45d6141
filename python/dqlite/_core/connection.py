"""The base class of the synchronous and the asynchronous `Connection`."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, Final, Generic, NoReturn, TypeVar

from dqlite import _native, exceptions
from dqlite._core.backup.database_files import DatabaseFiles
from dqlite._core.consistency import Consistency
from dqlite._core.coordination.companions import Companions
from dqlite._core.executor import Executor
from dqlite._core.query_log import check_callback
from dqlite._core.session.session_state import refuse_released
from dqlite._core.transaction_control import TransactionControl
from dqlite._query_log import LoggedQuery

E = TypeVar("E", bound=Executor)


_EXTENSION: Final = "only nodes load extensions, with their option `extensions`"
_LIMIT: Final = "limits are set on the node"
_CONFIG: Final = "the configuration is set on the node"
_TWO_PHASE: Final = "there are no two-phase commits"


def _unsupported(reason: str) -> Callable[[Callable[..., Any]], Callable[..., NoReturn]]:
    """Let a method raise NotSupportedError."""

    def decorate(declared: Callable[..., Any]) -> Callable[..., NoReturn]:
        @wraps(declared)
        def method(*_args: Any, **_options: Any) -> NoReturn:
            text = f"{declared.__name__}() is not possible on a remote database: {reason}"
            raise exceptions.NotSupportedError(text)

        method.__doc__ = f"Raise NotSupportedError: {reason}."
        return method

    return decorate


class SharedConnection(Generic[E]):
    """The part of a connection that does not depend on the way of waiting."""

    _made_companions: Companions | None = None
    """The connections on which leases and queues wait and renew; made on demand."""

    def __init__(self, core: E) -> None:
        """Use an executor, which a pool may take back."""
        self._begun = False
        """Whether `begin` has begun the open transaction."""
        self._lent: E | None = core
        self._total_changes: int = 0

    @property
    def _core(self) -> E:
        if self._lent is None:
            refuse_released()
        return self._lent

    @property
    def database(self) -> str:
        """The name of the database."""
        return self._core.options.config.database

    @property
    def name(self) -> str:
        """The name given to `connect`, or that of the database."""
        return self._core.options.name

    @property
    def address(self) -> str | None:
        """The node of the current session, or None."""
        return self._core.address

    @property
    def session_number(self) -> int:
        """The number of sessions so far: 1 after connecting, one more after each reconnect."""
        return self._core.session_number

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open, according to the server's last response."""
        return self._core.in_transaction

    @property
    def consistency(self) -> Consistency:
        """The consistency level; see `with_consistency`."""
        return self._core.options.consistency

    @property
    def total_changes(self) -> int:
        """The number of rows that were changed through this object."""
        return self._total_changes

    def set_trace_callback(self, callback: Callable[[str], object] | None) -> None:
        """Call `callback` with each statement before it is sent; None turns this off."""
        if callback is not None:
            check_callback(callback)
        self._core.trace = callback
        self._core.settings_changed()

    def create_function(
        self, name: str, narg: int, func: Callable[..., Any] | None, *, deterministic: bool = False
    ) -> None:
        """Let SQL call `func` with `narg` arguments, or any number for -1; None removes it.

        The node calls this client while the statement runs, so each call costs a round trip. An
        exception fails the statement, and is the ``__cause__`` of its error. `func` must not use
        this connection. Functions survive reconnects; for a pool, define them in its `init`.
        NotSupportedError on upstream servers.
        """
        self._core.define("deterministic" if deterministic else "scalar", name, narg, func)

    def create_aggregate(
        self, name: str, n_arg: int, aggregate_class: Callable[[], Any] | None
    ) -> None:
        """Define an aggregate: a class with ``step`` and ``finalize``. See `create_function`."""
        self._core.define("aggregate", name, n_arg, aggregate_class)

    def create_window_function(
        self, name: str, num_params: int, aggregate_class: Callable[[], Any] | None, /
    ) -> None:
        """Define an aggregate for ``OVER``, whose class also has ``value`` and ``inverse``."""
        self._core.define("window", name, num_params, aggregate_class)

    def create_collation(self, name: str, callback: Callable[[str, str], int] | None, /) -> None:
        """Define an order of texts: the sign of the result compares two. See `create_function`."""
        self._core.define("collation", name, 2, callback)

    def set_authorizer(self, authorizer_callback: Callable[..., int] | None) -> None:
        """Let a function allow or deny each part of a statement, as in ``sqlite3``.

        It can only forbid more than the node does. See `create_function`.
        """
        self._core.define("authorizer", "", 5, authorizer_callback)

    def add_query_logger(self, callback: Callable[[LoggedQuery], object]) -> None:
        """Call `callback` with a `LoggedQuery` after each statement::

            conn.add_query_logger(lambda query: print(f"{query.elapsed:.4f} s  {query.sql}"))

        An exception of the callback reaches the caller of the statement. A pool removes the logger
        when the connection is returned.
        """
        check_callback(callback)
        if callback not in self._core.loggers:
            self._core.loggers.append(callback)
            self._core.settings_changed()

    def remove_query_logger(self, callback: Callable[[LoggedQuery], object]) -> None:
        """Remove a query logger; nothing happens if it is not registered."""
        if callback in self._core.loggers:
            self._core.loggers.remove(callback)
            self._core.settings_changed()

    def _count_changes(self, answer: object) -> None:
        """Add the rows that a statement changed to `total_changes`."""
        if isinstance(answer, _native.Result) and answer.rowcount > 0:
            self._total_changes += answer.rowcount

    # Methods of ``sqlite3`` and PEP 249 that a remote database cannot offer.

    @_unsupported("use timeout= to end statements")
    def set_progress_handler(self, *_args: Any, **_options: Any) -> Any: ...

    @_unsupported(_EXTENSION)
    def enable_load_extension(self, *_args: Any, **_options: Any) -> Any: ...

    @_unsupported(_EXTENSION)
    def load_extension(self, *_args: Any, **_options: Any) -> Any: ...

    @_unsupported("the protocol has no incremental blobs")
    def blobopen(self, *_args: Any, **_options: Any) -> Any: ...

    @_unsupported("one connection cannot replace the data of a cluster")
    def deserialize(self, *_args: Any, **_options: Any) -> Any: ...

    @_unsupported(_LIMIT)
    def getlimit(self, *_args: Any) -> Any: ...

    @_unsupported(_LIMIT)
    def setlimit(self, *_args: Any) -> Any: ...

    @_unsupported(_CONFIG)
    def getconfig(self, *_args: Any) -> Any: ...

    @_unsupported(_CONFIG)
    def setconfig(self, *_args: Any) -> Any: ...

    @_unsupported(_TWO_PHASE)
    def xid(self, *_args: Any) -> Any: ...

    @_unsupported(_TWO_PHASE)
    def tpc_begin(self, *_args: Any) -> Any: ...

    @_unsupported(_TWO_PHASE)
    def tpc_prepare(self, *_args: Any) -> Any: ...

    @_unsupported(_TWO_PHASE)
    def tpc_commit(self, *_args: Any) -> Any: ...

    @_unsupported(_TWO_PHASE)
    def tpc_rollback(self, *_args: Any) -> Any: ...

    @_unsupported(_TWO_PHASE)
    def tpc_recover(self, *_args: Any) -> Any: ...

    def __reduce__(self) -> Any:
        """Raise TypeError: sockets cannot be pickled."""
        text = "cannot pickle 'Connection': it owns a socket"
        raise TypeError(text)

    def _close_companions(self) -> None:
        if self._made_companions is not None:
            self._made_companions.close()

    def _own_executor(self) -> Executor | None:
        return self._core

    def _files(self) -> DatabaseFiles:
        return DatabaseFiles(self._core.options._replace(timeout=self._core.seconds(...)))

    def _implicit(self) -> TransactionControl | None:
        """Return the rules for implicit transactions; None if there are none."""
        return None

    def _has_own_transaction(self) -> bool:
        """Return whether a transaction is open that `commit` and `rollback` end."""
        return self.in_transaction

    async def _server_version(self) -> tuple[int, ...]:
        core = self._core
        if core.server_version is None or not core.usable() or core.closed:
            text: str = await core.perform(core.projections.cell(0), "SELECT sqlite_version()", ())
            core.server_version = tuple(int(number) for number in text.split("."))
        return core.server_version
