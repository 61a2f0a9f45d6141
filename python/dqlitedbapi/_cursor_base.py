"""Base class of the synchronous and the asyncio cursor."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Generator, Sequence
from typing import Any, Final, NoReturn, TypeAlias

from dqlite import _native
from dqlite._sql.text import CHANGING
from dqlite.exceptions import (
    ClosedError,
    DataError,
    InterfaceError,
    NotSupportedError,
    ProgrammingError,
)
from dqlitedbapi._adapt import converted
from dqlitedbapi.types import UNKNOWN, DBAPIType, DescriptionTuple, RowFactory

Description: TypeAlias = tuple[DescriptionTuple, ...] | None

_NULL: Final = 5


class StatementResult:
    """The result of a statement, or of all executions of `executemany`."""

    __slots__ = ("description", "lastrowid", "rowcount", "rows")

    def __init__(self) -> None:
        """Create an empty result."""
        self.description: Description = None
        self.rows: list[tuple[Any, ...]] = []
        self.rowcount = -1
        self.lastrowid: int | None = None

    @classmethod
    def of(cls, verb: str, result: _native.Result | None) -> StatementResult:
        """Convert a native result; DataError for an invalid date or time."""
        made = cls()
        if result is None:
            return made
        made.lastrowid = result.lastrowid
        if not result.columns:
            made.rowcount = result.rowcount if verb in CHANGING else -1
            return made
        tags = result.tags
        made.rows = [converted(row, given) for row, given in zip(result.rows, tags, strict=True)]
        made.description = described(result.columns, tags)
        made.rowcount = -1 if verb == "pragma" else len(made.rows)
        return made

    @classmethod
    def of_busy_timeout(cls, milliseconds: int) -> StatementResult:
        """Return the result of ``PRAGMA busy_timeout``."""
        made = cls()
        made.description = (("busy_timeout", 1, None, None, None, None, None),)
        made.rows = [(milliseconds,)]
        return made

    def add(self, other: StatementResult) -> None:
        """Append the result of the next execution."""
        self.description = self.description or other.description
        self.rows += other.rows
        self.rowcount = max(self.rowcount, 0) + max(other.rowcount, 0)


def described(columns: Sequence[str], tags: Sequence[Sequence[int]]) -> Description:
    """Return PEP 249's description; the type code is that of the first non-NULL value."""
    return tuple(
        (name, _type_code(index, tags), None, None, None, None, None)
        for index, name in enumerate(columns)
    )


def _type_code(index: int, tags: Sequence[Sequence[int]]) -> int | DBAPIType:
    return next((row[index] for row in tags if row[index] != _NULL), UNKNOWN)


class CursorBase:
    """Stores a complete result and the position of the next row."""

    __slots__ = (
        "__weakref__",
        "_arraysize",
        "_closed",
        "_completed",
        "_executing",
        "_index",
        "_lastrowid",
        "_result",
        "_row_factory",
        "messages",
    )

    def __init__(self, row_factory: RowFactory | None) -> None:
        """Create a cursor without a result."""
        self._result = StatementResult()
        self._index = 0
        self._lastrowid: int | None = None
        self._arraysize = 1
        self._closed = False
        self._completed = 0
        self._executing = False
        self._row_factory = row_factory
        self.messages: list[tuple[type[Exception], Exception]] = []

    @property
    def description(self) -> Description:
        """One 7-tuple per column: name and type code; None without a result."""
        return None if self._closed else self._result.description

    @property
    def rowcount(self) -> int:
        """Rows changed, or rows of the result; -1 for PRAGMA and DDL."""
        return self._result.rowcount

    @property
    def lastrowid(self) -> int | None:
        """The row id of this cursor's last INSERT or REPLACE, or None."""
        return self._lastrowid

    @property
    def rownumber(self) -> int | None:
        """The number of the next row, from 0; None without a result."""
        return None if self.description is None else self._index

    @property
    def arraysize(self) -> int:
        """The default number of rows for `fetchmany`."""
        return self._arraysize

    @arraysize.setter
    def arraysize(self, value: int) -> None:
        self._check_caller()
        self._arraysize = _count(value, "arraysize must be")

    @property
    def closed(self) -> bool:
        """True if the cursor was closed."""
        return self._closed

    @property
    def row_factory(self) -> RowFactory | None:
        """The row factory of this cursor; None for tuples."""
        return self._row_factory

    @row_factory.setter
    def row_factory(self, value: RowFactory | None) -> None:
        self._check_caller()
        self._row_factory = checked_factory(value)

    @property
    def completed_iterations(self) -> int:
        """The number of parameter sets that the last `executemany` executed."""
        return self._completed

    def let_go(self) -> None:
        """Close the cursor without a thread check. For connections."""
        self._closed = True
        self._result.rows = []

    def _check_caller(self) -> None:
        """Raise if the calling thread may not use the cursor."""

    def _check(self) -> None:
        self._check_caller()
        if self._closed:
            text = f"Cursor is closed (id={id(self)})"
            raise ClosedError(text)

    @contextlib.contextmanager
    def _exclusive(self) -> Generator[None, None, None]:
        """Clear the previous result and reject concurrent calls during the block."""
        if self._executing:
            text = (
                f"cursor is already executing in another task (id={id(self)}); "
                "use one cursor per task"
            )
            raise InterfaceError(text)
        self._executing = True
        self._set_result(StatementResult())
        self._completed = 0
        try:
            yield
        finally:
            self._executing = False

    def _add(self, total: StatementResult, one: StatementResult, limit: int | None) -> None:
        """Add the result of one execution of `executemany`."""
        total.add(one)
        if limit is not None and (rows := len(total.rows)) > limit:
            text = f"executemany accumulated {rows} RETURNING rows; exceeds max_total_rows={limit}"
            raise DataError(text)
        self._completed += 1

    def _set_result(self, result: StatementResult) -> None:
        self._result = result
        self._index = 0
        if result.lastrowid is not None:
            self._lastrowid = result.lastrowid

    def _next_row(self) -> Any:
        self._check()
        rows = self._result.rows
        if self._index >= len(rows):
            return None
        row: Any = rows[self._index]
        if self._row_factory is not None:
            try:
                row = self._row_factory(self, row)
            except TypeError as error:
                text = f"row_factory call failed: {error}"
                raise DataError(text) from error
        self._index += 1
        return row

    def _next_rows(self, size: int | None) -> list[Any]:
        self._check()
        wanted = self._arraysize if size is None else _count(size, "fetchmany size must be")
        rows: list[Any] = []
        while len(rows) < wanted and self._index < len(self._result.rows):
            rows.append(self._next_row())
        return rows

    def setinputsizes(self, sizes: Sequence[Any] | None, /) -> None:
        """Do nothing; PEP 249 requires the method."""
        self._check_caller()
        given = type(sizes)
        invalid = issubclass(given, (str, bytes, bytearray, memoryview))
        if sizes is not None and (invalid or not issubclass(given, Sequence)):
            text = f"setinputsizes expects a Sequence of size hints, got {given.__name__}"
            raise ProgrammingError(text)

    def setoutputsize(self, size: int | None, column: int | None = None, /) -> None:
        """Do nothing; PEP 249 requires the method."""
        self._check_caller()
        for given in (size, column):
            if given is not None and (isinstance(given, bool) or not _is_int(given)):
                text = (
                    f"setoutputsize expects an int for size and column, got {type(given).__name__}"
                )
                raise ProgrammingError(text)

    def callproc(self, procname: str, parameters: Sequence[Any] | None = None, /) -> NoReturn:
        """Raise NotSupportedError: SQLite has no stored procedures."""
        given = "" if parameters is None else ", ..."
        self._raise_unsupported(f"callproc({procname!r}{given}): SQLite has no stored procedures")

    def nextset(self) -> NoReturn:
        """Raise NotSupportedError: a statement has one result."""
        self._raise_unsupported("nextset(): there are no multiple result sets")

    def scroll(self, value: int, mode: str = "relative", /) -> NoReturn:
        """Raise NotSupportedError: cursors only move forward."""
        self._raise_unsupported(f"scroll({value}, {mode!r}): cursors are not scrollable")

    def _raise_unsupported(self, text: str) -> NoReturn:
        self._check()
        raise NotSupportedError(text)

    def __repr__(self) -> str:
        """Show the state and the row count."""
        state = "closed" if self._closed else "open"
        return f"<{type(self).__name__} rowcount={self.rowcount} {state} at 0x{id(self):x}>"

    def __reduce__(self) -> NoReturn:
        """Raise TypeError: a cursor refers to a connection."""
        text = (
            f"cannot pickle {type(self).__name__!r}: cursors reference a live connection; "
            "fetch the rows and pickle those instead"
        )
        raise TypeError(text)


def _is_int(value: object) -> bool:
    return isinstance(value, int)


def _count(value: Any, subject: str) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or value < 0:
        text = f"{subject} a non-negative int, got {value!r}"
        raise ProgrammingError(text)
    return value


def checked_factory(value: Any) -> Callable[..., Any] | None:
    """Return the row factory; ProgrammingError if it is not callable."""
    if value is None or callable(value):
        return value
    text = f"row_factory must be callable or None, got {type(value).__name__}"
    raise ProgrammingError(text)
