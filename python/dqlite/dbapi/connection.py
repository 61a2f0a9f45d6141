"""The PEP 249 connection, and `connect` with the arguments of ``sqlite3``."""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from types import EllipsisType, TracebackType
from typing import Any

from dqlite import connection, exceptions
from dqlite._connect_options import TLS
from dqlite._core.consistency import Consistency
from dqlite._core.options import BYTES_MAX, Options, Secret, Target, Timeout, Types
from dqlite._core.transaction_control import LEGACY_TRANSACTION_CONTROL, TransactionControl
from dqlite._sql.parameters import Params
from dqlite.dbapi._adapters import FOR_FRAMEWORKS, WITH_DEFAULTS
from dqlite.dbapi._blob import Blob, Place
from dqlite.dbapi._limits import limit
from dqlite.dbapi._pep249 import ErrorAttributes, sqlite3_options
from dqlite.dbapi.cursor import Cursor, check_cursor

__all__ = ["Connection", "connect"]


class Connection(ErrorAttributes, connection.Connection):
    """`dqlite.Connection` with the behaviour of ``sqlite3``.

    Rows are tuples unless `row_factory` is set. ``with`` commits, or rolls back after an exception,
    and does not close.
    """

    def __init__(self, checked: Options, control: TransactionControl | None = None) -> None:
        """Made by `connect`."""
        super().__init__(checked, control)
        self.row_factory = None
        self.detect_types = 0
        """``PARSE_COLNAMES``, ``PARSE_DECLTYPES``, both combined, or 0."""
        self.converters = FOR_FRAMEWORKS
        """The converters that `detect_types` applies. For cursors."""
        self._text_factory: Callable[[bytes], Any] = str

    @property
    def text_factory(self) -> Callable[[bytes], Any]:
        """The type of TEXT values: ``str``, or a function that is called with their UTF-8 bytes.

        It applies to statements that are executed afterwards.
        """
        return self._text_factory

    @text_factory.setter
    def text_factory(self, value: Callable[[bytes], Any]) -> None:
        given: Any = value
        if not callable(given):
            text = f"text_factory must be callable, not {type(given).__name__}"
            raise exceptions.ProgrammingError(text, outcome="not_sent")
        self._text_factory = value
        self._core.use_text_factory(value)

    def cursor(self, factory: Callable[[Connection], Any] = Cursor, /) -> Cursor:
        """Return a new cursor of the class `factory`."""
        self._check_open()
        return check_cursor(factory(self))

    def execute(  # pyright: ignore[reportIncompatibleMethodOverride] - as in sqlite3
        self, sql: str, params: Params = (), /, *, timeout: Timeout = ...
    ) -> Cursor:
        """Run one statement on a new cursor, and return the cursor."""
        return self.cursor().execute(sql, params, timeout=timeout)

    def blobopen(  # pyright: ignore[reportIncompatibleMethodOverride] - the base refuses it
        self, table: str, column: str, row: int, /, *, readonly: bool = False, name: str = "main"
    ) -> Blob:
        """Open the BLOB or TEXT in the row with this row id, to read and write parts of it.

        Reads are SELECTs, which read a sixteenth of a large value ahead. Each write is an UPDATE of
        the whole value, which fires triggers and begins no transaction. Use a transaction if others
        may change the value meanwhile.
        """
        place, mode = Place(name, table, column, row), "readonly" if readonly else "writable"
        return Blob(self._value_of, self._core, place, mode)

    def getlimit(  # pyright: ignore[reportIncompatibleMethodOverride] - the base refuses it
        self, category: int, /
    ) -> int:
        """Return a limit of the server, such as ``sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER``."""
        options = self._value_of(
            "SELECT group_concat(compile_options, ' ') FROM pragma_compile_options"
        )
        return limit(category, options.split())

    def commit(self) -> None:
        """Commit the open transaction; nothing happens without one, or in autocommit mode."""
        self._check_open()
        super().commit()

    def rollback(self) -> None:
        """Roll back the open transaction; nothing happens without one."""
        self._check_open()
        super().rollback()

    def __enter__(self) -> Connection:
        """Return the connection itself; no transaction begins."""
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Commit; after an exception, roll back and let the exception pass. Does not close."""
        if exc is None:
            self._leave()
            return
        try:
            self.rollback()
        except exceptions.Error as error:
            error.__context__ = exc

    def _value_of(self, sql: str, *args: Any, timeout: Timeout = ...) -> Any:
        """Return the first cell of a statement that begins no transaction."""
        return self._perform(self._core.projections.cell(0), sql, args, timeout, begins=False)

    def _like(self, checked: Options) -> Connection:
        other = Connection(checked, copy(self._control))
        other.row_factory, other.text_factory = self.row_factory, self.text_factory
        other.detect_types, other.on_connect = self.detect_types, self.on_connect
        other.converters = self.converters
        return other

    def _has_own_transaction(self) -> bool:
        """Return whether `commit` applies.

        In autocommit mode it does not end an explicit BEGIN, as in ``sqlite3``.
        """
        return self.in_transaction and (self._control.manual or self._begun)

    def _check_open(self) -> None:
        if self._core.closed:
            text = "connection is closed"
            raise exceptions.ClosedError(text)

    def _leave(self) -> None:
        try:
            self.commit()
        except exceptions.Error:
            if self.in_transaction:
                self.rollback()
            raise


def connect(  # noqa: PLR0917 - sqlite3's signature
    database: Target | None = None,
    timeout: float = 5.0,
    detect_types: int = 0,
    isolation_level: str | None = "IMMEDIATE",
    check_same_thread: bool = True,
    factory: type[Connection] = Connection,
    cached_statements: int = 128,
    uri: bool = False,
    *,
    autocommit: bool | int = LEGACY_TRANSACTION_CONTROL,
    statement_timeout: float | None = 60.0,
    tls: TLS | bool | None = None,
    secret: Secret | None = None,
    connect_timeout: float | Any = ...,
    types: Types = "raw",
    reconnect: bool = True,
    name: str | None = None,
    max_rows: int | None = None,
    max_frame_bytes: int = BYTES_MAX,
    max_buffered_bytes: int = BYTES_MAX,
    foreign_keys: bool = False,
    consistency: Consistency | EllipsisType = ...,
    max_staleness: float | None = None,
    leader_fallback: bool = False,
) -> Connection:
    """Find the leader, open the database, and return a `Connection`.

    `database` is the target, as in `dqlite.connect`. Times are in seconds: `timeout` limits the
    wait for the write lock, `statement_timeout` each call (None: no limit), `connect_timeout` the
    search for the leader.

    `autocommit` controls implicit transactions. With `LEGACY_TRANSACTION_CONTROL`, INSERT, UPDATE,
    DELETE and REPLACE begin one in the mode `isolation_level`, or none if that is None. With False,
    every statement does except PRAGMA, VACUUM and ATTACH, as PEP 249 requires. With True, no
    statement does.

    As in ``sqlite3``, values are returned as they are stored unless `detect_types` selects
    converters, and foreign keys are not enforced unless `foreign_keys` or a PRAGMA switches them
    on. ``types="auto"`` converts dates and booleans as `dqlite.connect` does. `cached_statements`
    is its ``statement_cache_size``. `check_same_thread` and `uri` have no effect.
    """
    checked = sqlite3_options(locals(), busy_timeout=timeout)
    made = factory(checked, TransactionControl(autocommit, isolation_level))
    made.detect_types, made.converters = int(detect_types), WITH_DEFAULTS
    made._open_session()  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
    return made
