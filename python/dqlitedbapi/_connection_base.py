"""Base class of the synchronous and the asyncio connection."""

from __future__ import annotations

import math
import os
from collections.abc import Callable
from typing import Any, Final, NoReturn

from dqlite import _native
from dqlite._connect_options import Options, Target, options
from dqlite._discovery.dial_bridge import reject_all
from dqlite.exceptions import (
    ClosedError,
    DataError,
    InterfaceError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
)
from dqliteclient import (
    CLOSE_TIMEOUT_FLOOR,
    CLOSE_TIMEOUT_FLOOR_RATIONALE,
    DialFunc,
    parse_address,
    validate_positive_int_or_none,
    validate_timeout,
)
from dqlitedbapi._sql import default_session_mode, validate_session_mode
from dqlitedbapi.exceptions import ErrorAttributes
from dqlitedbapi.types import RowFactory

TYPED: Final = _native.Projection("result", "tuple", "client", tags=True)
"""All rows as tuples, with the wire type of each value."""

LEVELS: Final = frozenset({"", "DEFERRED", "IMMEDIATE", "EXCLUSIVE"})


class ConnectionBase(ErrorAttributes):
    """Checks the arguments and stores the state of a connection.

    A lost connection is not reopened: it is `invalidated` and `closed`.
    """

    def __init__(
        self,
        address: str,
        *,
        database: str,
        timeout: float,
        max_total_rows: int | None,
        max_continuation_frames: int | None,
        max_message_size: int | None,
        close_timeout: float,
        dial_timeout: float | None,
        attempt_timeout: float | None,
        dial_func: DialFunc | None,
        busy_timeout: float,
        session_mode: str | None,
    ) -> None:
        """Check the arguments; ProgrammingError for an invalid one."""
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
        self._closed = False
        self._invalidated = False
        self._in_block = False
        self._row_factory: RowFactory | None = None
        self._autocommit: bool | int = True
        self._isolation_level: str | None = None
        self._total_changes = 0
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

    def _check_process(self) -> None:
        if os.getpid() != self._pid:
            text = (
                "Connection used after fork; reconstruct it in the child process "
                f"(created in pid {self._pid}, current pid {os.getpid()})"
            )
            raise InterfaceError(text)

    def _check_outside(self, method: str) -> None:
        if self._in_block:
            text = f"{method}() cannot be called inside transaction(): the context manager ends it"
            raise InterfaceError(text)

    def _check_not_nested(self) -> None:
        if self._in_block:
            text = "Nested transaction() blocks are not supported; use SAVEPOINT"
            raise InterfaceError(text)

    def _checked_mode(self, mode: str) -> str:
        try:
            return validate_session_mode(mode)
        except ValueError as error:
            raise ProgrammingError(str(error)) from error

    def _options(self, target: Target) -> Options:
        return options(
            target,
            database=self._database,
            timeout=self._timeout,
            connect_timeout=self._connect_timeout,
            busy_timeout=0.0,
            types="raw",
            reconnect=False,
            name=None,
            redirect_policy=None if self._dial_func is None else reject_all,
        )

    def _state_name(self, connected: bool) -> str:
        if self._closed:
            return "closed"
        if self._invalidated:
            return "invalidated"
        return "connected" if connected else "unused"

    def __reduce__(self) -> NoReturn:
        """Raise TypeError: a socket cannot be pickled."""
        text = (
            f"cannot pickle {type(self).__name__!r}: it owns a live socket; "
            "reconstruct the connection from its arguments in the consumer process"
        )
        raise TypeError(text)


def checked_factory(value: Any) -> Callable[..., Any] | None:
    """Return the row factory; ProgrammingError if it is not callable."""
    if value is None or callable(value):
        return value
    text = f"row_factory must be callable or None, got {type(value).__name__}"
    raise ProgrammingError(text)


def too_many_rows(limit: int, given: int) -> OperationalError:
    """Return the error for a result above `max_total_rows`."""
    return OperationalError(f"a result of {given} rows exceeds max_total_rows={limit}")


def too_many_returned(limit: int, given: int) -> DataError:
    """Return the error for an `executemany` that returned more than `max_total_rows`."""
    text = f"executemany accumulated {given} RETURNING rows; exceeds max_total_rows={limit}"
    return DataError(text)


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
