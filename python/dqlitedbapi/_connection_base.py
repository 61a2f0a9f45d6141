"""Base class of the synchronous and the asyncio connection."""

from __future__ import annotations

import math
import os
import weakref
from collections.abc import Callable
from time import monotonic
from typing import Any, Final, NoReturn

from dqlite import _native
from dqlite._core.executor import Executor
from dqlite._core.options import Options, Target, options
from dqlite._sql.text import CHANGING
from dqlite.aio._discovery.dial_bridge import reject_all
from dqlite.exceptions import (
    ClosedError,
    Error,
    InterfaceError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
)
from dqliteclient import (
    CLOSE_TIMEOUT_FLOOR,
    CLOSE_TIMEOUT_FLOOR_RATIONALE,
    DEFAULT_CLOSE_TIMEOUT_SECONDS,
    DEFAULT_TIMEOUT_SECONDS,
    DialFunc,
    parse_address,
    validate_positive_int_or_none,
    validate_timeout,
)
from dqliteclient._validate import DEFAULT_MAX_CONTINUATION_FRAMES, DEFAULT_MAX_TOTAL_ROWS
from dqlitedbapi._cursor_base import CursorBase, StatementResult, checked_factory
from dqlitedbapi._sql import default_session_mode, validate_session_mode
from dqlitedbapi.exceptions import (
    ErrorAttributes,
    is_busy,
    is_no_transaction_error,
    raise_translated,
)
from dqlitedbapi.types import RowFactory

TYPED: Final = _native.Projection("result", "tuple", "client", tags=True)
"""All rows as tuples, with the wire type of each value."""

LEVELS: Final = frozenset({"", "DEFERRED", "IMMEDIATE", "EXCLUSIVE"})

_BUSY_PAUSES_S: Final = (0.002, 0.1)
"""The first and the longest pause while the database is locked."""


class ConnectionBase(ErrorAttributes):
    """Checks the arguments and stores the state of a connection.

    A lost connection is not reopened: it is `invalidated` and `closed`.
    """

    def __init__(
        self,
        address: str,
        *,
        database: str = "default",
        timeout: float = DEFAULT_TIMEOUT_SECONDS,
        max_total_rows: int | None = DEFAULT_MAX_TOTAL_ROWS,
        max_continuation_frames: int | None = DEFAULT_MAX_CONTINUATION_FRAMES,
        max_message_size: int | None = None,
        trust_server_heartbeat: bool = False,  # noqa: ARG002 - every wait has a deadline
        close_timeout: float = DEFAULT_CLOSE_TIMEOUT_SECONDS,
        dial_timeout: float | None = None,
        attempt_timeout: float | None = None,
        dial_func: DialFunc | None = None,
        busy_timeout: float = 5.0,
        session_mode: str | None = None,
    ) -> None:
        """Check the arguments; ProgrammingError for an invalid one. Timeouts are in seconds."""
        _check_address(address, database)
        try:
            self._busy_timeout = _checked_busy_timeout(busy_timeout)
            for name, seconds in (
                ("timeout", timeout),
                ("dial_timeout", dial_timeout),
                ("attempt_timeout", attempt_timeout),
            ):
                if seconds is not None:
                    validate_timeout(seconds, name=name)
            validate_timeout(
                close_timeout,
                name="close_timeout",
                min_value=CLOSE_TIMEOUT_FLOOR,
                min_value_rationale=CLOSE_TIMEOUT_FLOOR_RATIONALE,
            )
            for name, number in (
                ("max_total_rows", max_total_rows),
                ("max_continuation_frames", max_continuation_frames),
                ("max_message_size", max_message_size),
            ):
                validate_positive_int_or_none(number, name)
            self._session_mode = (
                default_session_mode()
                if session_mode is None
                else validate_session_mode(session_mode)
            )
        except (TypeError, ValueError) as error:
            raise ProgrammingError(str(error)) from error
        self._address = address
        self._dial_func = dial_func
        self._database = database
        self._timeout = timeout
        self._connect_timeout = min(
            timeout if seconds is None else seconds for seconds in (dial_timeout, attempt_timeout)
        )
        self._default_session_mode = self._session_mode
        self._max_total_rows = max_total_rows
        self._core: Executor | None = None
        self._trace: Callable[[str], object] | None = None
        self._closed = False
        self._invalidated = False
        self._in_block = False
        self._row_factory: RowFactory | None = None
        self._autocommit: bool | int = True
        self._isolation_level: str | None = None
        self._total_changes = 0
        self._cursors: weakref.WeakSet[CursorBase] = weakref.WeakSet()
        self._pid = os.getpid()
        self.messages: list[tuple[type[Exception], Exception]] = []

    @property
    def address(self) -> str:
        """The address that was passed to the constructor."""
        return self._address

    @property
    def closed(self) -> bool:
        """True if the connection was closed or lost."""
        return self._closed or self._invalidated

    @property
    def invalidated(self) -> bool:
        """True if the connection was lost before it was closed."""
        return self._invalidated and not self._closed

    @property
    def in_transaction(self) -> bool:
        """True if a transaction is open, according to the server's last response."""
        return self._core is not None and not self.closed and self._core.in_transaction

    @property
    def total_changes(self) -> int:
        """The number of rows changed by INSERT, UPDATE and DELETE."""
        return self._total_changes

    @property
    def session_mode(self) -> str:
        """The mode of a plain BEGIN: immediate, exclusive, deferred or read_only."""
        return self._session_mode

    @property
    def default_session_mode(self) -> str:
        """The initial session mode, which a pool restores."""
        return self._default_session_mode

    @property
    def busy_timeout(self) -> float:
        """How long a statement waits for the write lock, in seconds."""
        return self._busy_timeout

    @busy_timeout.setter
    def busy_timeout(self, value: float) -> None:
        self._check_caller()
        try:
            self._busy_timeout = _checked_busy_timeout(value)
        except (TypeError, ValueError) as error:
            raise ProgrammingError(str(error)) from error

    @property
    def max_total_rows(self) -> int | None:
        """A larger result raises OperationalError and closes the connection."""
        return self._max_total_rows

    @property
    def row_factory(self) -> RowFactory | None:
        """The row factory of new cursors; None for tuples."""
        return self._row_factory

    @row_factory.setter
    def row_factory(self, value: RowFactory | None) -> None:
        self._check_caller()
        self._row_factory = checked_factory(value)

    @property
    def text_factory(self) -> type[str]:
        """Always str."""
        return str

    @text_factory.setter
    def text_factory(self, value: type[str]) -> None:
        self._check_caller()
        if value is not str:
            text = "text_factory is not supported; TEXT is always returned as str"
            raise NotSupportedError(text)

    @property
    def autocommit(self) -> bool | int:
        """Always true: each statement is committed automatically unless BEGIN was executed."""
        return self._autocommit

    @autocommit.setter
    def autocommit(self, value: bool | int) -> None:
        self._check_caller()
        if value is not True and (isinstance(value, bool) or value != -1):
            text = "autocommit cannot be turned off; use explicit BEGIN and COMMIT"
            raise NotSupportedError(text)
        self._autocommit = value

    @property
    def isolation_level(self) -> str | None:
        """Accepted for compatibility with ``sqlite3``; it has no effect."""
        return self._isolation_level

    @isolation_level.setter
    def isolation_level(self, value: str | None) -> None:
        self._check_caller()
        given: Any = value
        if given is not None and (not isinstance(given, str) or given.upper() not in LEVELS):
            text = f"isolation_level must be None or one of {sorted(LEVELS)!r}; got {given!r}"
            raise ProgrammingError(text)
        self._isolation_level = None if value is None else value.upper()

    def force_close_transport(self) -> None:
        """Close the socket from any thread; a running statement raises InterfaceError."""
        self._closed = True
        for cursor in list(self._cursors):
            cursor.let_go()
        self._close_transport()

    def apply_stdlib(self, stdlib: dict[str, Any]) -> None:
        """Apply keywords of ``sqlite3.connect``; NotSupportedError for an unsupported one."""
        if "isolation_level" in stdlib:
            self.isolation_level = stdlib.pop("isolation_level")
        if "autocommit" in stdlib:
            self.autocommit = stdlib.pop("autocommit")
        if stdlib:
            text = f"connect() does not support stdlib sqlite3 keyword(s) {sorted(stdlib)}"
            raise NotSupportedError(text)

    def refuse_keywords(self, unsupported: dict[str, object]) -> None:
        """Raise NotSupportedError if `cursor` was called with keywords."""
        if unsupported:
            text = f"cursor() does not support keyword(s) {sorted(unsupported)}"
            raise NotSupportedError(text)

    def changed(self, rows: int) -> None:
        """Add to the number of changed rows. For cursors."""
        self._total_changes += rows

    def check_usable(self) -> None:
        """Raise InterfaceError if the connection is closed or lost. For cursors."""
        self._check_process()
        if self._closed:
            text = f"Connection is closed (id={id(self)})"
            raise ClosedError(text)
        if self._invalidated:
            text = (
                f"Connection invalidated (id={id(self)}): the session was lost; "
                "open a new connection"
            )
            raise InterfaceError(text)

    def _check_caller(self) -> None:
        """Raise if the calling thread may not use the connection."""

    def _close_transport(self) -> None:
        raise NotImplementedError

    def _check_process(self) -> None:
        if os.getpid() != self._pid:
            text = (
                "Connection used after fork; reconstruct it in the child process "
                f"(created in pid {self._pid}, current pid {os.getpid()})"
            )
            raise InterfaceError(text)

    async def _run(
        self,
        core: Executor,
        verb: str,
        sql: str,
        values: tuple[Any, ...],
        only_if: Callable[[], bool] | None = None,
    ) -> StatementResult:
        """Run one statement; wait up to `busy_timeout` for the write lock."""
        until, pauses = None, None
        while True:
            try:
                result = await self._perform(core, sql, values, only_if)
                break
            except OperationalError as error:
                until = until or monotonic() + self._busy_timeout
                if not is_busy(error) or core.broken or (left := until - monotonic()) <= 0:
                    raise
                pauses = pauses or _native.Backoff(*_BUSY_PAUSES_S)
                await core.sleep(min(pauses.pause(), left))
                self.check_usable()
        if result is not None and verb in CHANGING:
            self.changed(max(result.rowcount, 0))
        limit = self._max_total_rows
        if result is not None and limit is not None and len(result.rows) > limit:
            self._invalidated = True
            core.mark(broken=core.in_transaction)
            core.close()
            text = f"a result of {len(result.rows)} rows exceeds max_total_rows={limit}"
            raise OperationalError(text)
        return StatementResult.of(verb, result)

    async def _perform(
        self, core: Executor, sql: str, values: tuple[Any, ...], only_if: Callable[[], bool] | None
    ) -> _native.Result | None:
        try:
            result: _native.Result | None = await core.perform(
                TYPED, sql, (values,), only_if=only_if
            )
        except BaseException as error:
            # A session is replaced only while no call has reported its loss.
            self._invalidated |= core.address is None
            if not isinstance(error, Error):
                raise
            if self._closed:
                text = f"Connection force-closed during operation (id={id(self)})"
                raise InterfaceError(text) from error
            raise_translated(error)
        return result

    async def _end(self, verb: str) -> None:
        """Commit or roll back the open transaction; nothing happens without one."""
        self._check_caller()
        self.check_usable()
        if self._in_block:
            text = f"{verb}() cannot be called inside transaction(): the context manager ends it"
            raise InterfaceError(text)
        if self._core is None:
            return

        sql = verb.upper()
        self._core.check_end(sql)
        try:
            if self._core.in_transaction:
                await self._run(self._core, verb, sql, (), self._core.still_open(sql))
        except OperationalError as error:
            if verb == "commit" or not is_no_transaction_error(error):
                raise

    def _check_nothing_lost(self) -> None:
        """Raise if a transaction was lost with the session, unless the program has closed it."""
        if not self._closed and self._core is not None and self._core.broken:
            raise_translated(self._core.commit_error())

    def _set_in_block(self, is_inside: bool) -> None:
        """Enter or leave `transaction`. Inside it, no statement runs after the node's rollback."""
        self._in_block = is_inside
        if self._core is not None:
            self._core.is_managed = is_inside

    def _check_not_nested(self) -> None:
        self.check_usable()
        if self._in_block:
            text = "Nested transaction() blocks are not supported; use SAVEPOINT"
            raise InterfaceError(text)

    async def _abort_block(self) -> bool:
        """Roll back after an exception in a block; return False if that fails."""
        self._set_in_block(False)
        try:
            if not self.closed:
                await self._end("rollback")
        except Error:
            return False
        return True

    async def _set_session_mode(self, mode: str) -> None:
        self._check_caller()
        try:
            new_mode = validate_session_mode(mode)
        except ValueError as error:
            raise ProgrammingError(str(error)) from error
        self.check_usable()
        if new_mode != self._session_mode and self._core is not None:
            if self.in_transaction:
                text = "set_session_mode() cannot be called inside a transaction"
                raise InterfaceError(text)
            if "read_only" in {new_mode, self._session_mode}:
                on = int(new_mode == "read_only")
                await self._run(self._core, "pragma", f"PRAGMA query_only = {on}", ())
        self._session_mode = new_mode

    def _options(self, target: Target) -> Options:
        return options(
            target,
            database=self._database,
            timeout=self._timeout,
            connect_timeout=self._connect_timeout,
            types="raw",
            redirect_policy=None if self._dial_func is None else reject_all,
        ).without_busy_retries()

    def _state_name(self) -> str:
        if self._closed:
            return "closed"
        if self._invalidated:
            return "invalidated"
        return "unused" if self._core is None else "connected"

    def _implicit(self) -> None:
        """Return None, because no transaction begins implicitly. For `Job.complete`."""

    def __reduce__(self) -> NoReturn:
        """Raise TypeError: a socket cannot be pickled."""
        text = (
            f"cannot pickle {type(self).__name__!r}: it owns a live socket; "
            "reconstruct the connection from its arguments in the consumer process"
        )
        raise TypeError(text)


def _check_address(address: Any, database: Any) -> None:
    if not isinstance(address, str):
        text = f"address must be a 'host:port' string, got {type(address).__name__}"
        raise ProgrammingError(text)
    try:
        parse_address(address)
    except ValueError as error:
        text = f"Invalid address: {error}"
        raise ProgrammingError(text) from error
    if not isinstance(database, str) or not database or database != database.strip():
        text = "database must be a non-empty string without surrounding whitespace"
        raise ProgrammingError(text)


def _checked_busy_timeout(value: Any) -> float:
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        text = f"busy_timeout must be a number (seconds), got {type(value).__name__}"
        raise TypeError(text)
    if not math.isfinite(value) or value < 0:
        text = f"busy_timeout must be a non-negative finite number, got {value}"
        raise ValueError(text)
    return float(value)
