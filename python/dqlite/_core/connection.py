"""What synchronous and asynchronous connections share: properties and query loggers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Generic, TypeVar

from dqlite import _native, exceptions
from dqlite._connect_options import Timeout
from dqlite._core.consistency import Consistency
from dqlite._core.executor import Executor
from dqlite._core.session_state import refuse_released
from dqlite._core.transaction_control import TransactionControl
from dqlite._core.unsupported import Unsupported
from dqlite._query_log import LoggedQuery, check_callback

E = TypeVar("E", bound=Executor)

_CELL: Final = _native.Projection("value", "tuple")


class SharedConnection(Unsupported, Generic[E]):
    """The part of a connection that does not depend on the way of waiting."""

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
        NotSupportedError on upstream servers and older nodes.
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

    def count_changes(self, answer: object) -> None:
        """Add the rows that a statement changed to `total_changes`."""
        if isinstance(answer, _native.Result) and answer.rowcount > 0:
            self._total_changes += answer.rowcount

    def __reduce__(self) -> Any:
        """Raise TypeError: sockets cannot be pickled."""
        text = "cannot pickle 'Connection': it owns a socket"
        raise TypeError(text)

    def _share_functions(self, other: SharedConnection[E]) -> None:
        """Let a connection without a session use the same functions."""
        other._core.callee.table = self._core.callee.table

    def _implicit(self) -> TransactionControl | None:
        """Return the rules for implicit transactions; None if there are none."""
        return None

    def _has_own_transaction(self) -> bool:
        """Return whether a transaction is open that `commit` and `rollback` end."""
        return self.in_transaction

    async def _ping(self, timeout: Timeout) -> bool:
        control = self._implicit()
        try:
            return bool(await self._core.perform(_CELL, "SELECT 1", (), timeout, control) == 1)
        except (exceptions.OperationalError, exceptions.ProtocolError):
            return False

    async def _server_version(self) -> tuple[int, ...]:
        core = self._core
        if core.server_version is None or not core.usable() or core.closed:
            text: str = await core.perform(_CELL, "SELECT sqlite_version()", ())
            core.server_version = tuple(int(number) for number in text.split("."))
        return core.server_version
