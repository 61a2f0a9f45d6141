# ruff: noqa: S608 - all names are quoted
"""`Blob`: reads and writes parts of one value with ordinary statements."""

from __future__ import annotations

import operator
import os
import sys
from collections.abc import Callable
from typing import Any, Final, NamedTuple, SupportsIndex

from dqlite import _native, exceptions
from dqlite._blocking.executor import BlockingExecutor

_MAX_OFFSET: Final = 2**31 - 1
_BYTE_VALUES: Final = range(256)
_BLOCKS: Final = 16
"""The node loads the whole value for each SELECT. A fixed number of them keeps the time linear."""
_READ_AHEAD_MIN_BYTES: Final = 64 << 10
"""Shorter values are cheap to load, and are not read ahead."""


class Place(NamedTuple):
    """The names of a value."""

    schema: str
    table: str
    column: str
    row: int


class Blob:
    """A BLOB or TEXT value as a file of fixed length; see `Connection.blobopen`."""

    __iter__ = None

    def __init__(
        self, value_of: Callable[..., Any], core: BlockingExecutor, place: Place, mode: str
    ) -> None:
        """Made by `Connection.blobopen`; `value_of` runs a statement and returns its first cell."""
        self._value_of, self._core, self._mode = value_of, core, mode
        self._block, self._block_start = b"", 0
        """The bytes that were read ahead, and their offset."""
        self._writes: int | None = None
        """`core.writes` at the last read. A later write or rollback may change the value."""
        core.writes = core.writes or 0
        self._table = ".".join(map(_native.quote_identifier, (place.schema, place.table)))
        self._name = _native.quote_identifier(place.column)
        # SQLite takes an unknown name in quotes for a text, unless it is qualified.
        self._bytes = f"CAST({self._table}.{self._name} AS BLOB)"
        self._is_same = f"_rowid_ = ? AND length({self._bytes}) = ?"
        self._row, self._offset = operator.index(place.row), 0
        length = value_of(
            f"SELECT iif(typeof({self._name}) IN ('blob', 'text'), length({self._bytes}), "
            f"typeof({self._name})) FROM {self._table} WHERE _rowid_ = ?",
            self._row,
        )
        if not isinstance(length, int):
            text = (
                f"cannot open value of type {length}" if length else f"no such rowid: {place.row}"
            )
            raise exceptions.OperationalError(text, outcome="refused")
        self._length = length

    def read(self, length: int = -1, /) -> bytes:
        """Return up to `length` bytes from the offset on, or all of them."""
        left = len(self) - self._offset
        data = self._get(self._offset, left if length < 0 else min(length, left))
        self._offset += len(data)
        return data

    def write(self, data: Any, /) -> None:
        """Overwrite bytes at the offset; ValueError if the value would grow."""
        data = _bytes_of(data)
        if len(data) > len(self) - self._offset:
            text = "data longer than blob length"
            raise ValueError(text)
        self._put(self._offset, data)
        self._offset += len(data)

    def seek(self, offset: int, origin: int = os.SEEK_SET, /) -> None:
        """Set the offset."""
        origins = {os.SEEK_SET: 0, os.SEEK_CUR: self._offset, os.SEEK_END: len(self)}
        if origin not in origins:
            text = "'origin' should be os.SEEK_SET, os.SEEK_CUR, or os.SEEK_END"
            raise ValueError(text)
        offset = operator.index(offset) + origins[origin]
        if offset > _MAX_OFFSET:
            text = "seek offset results in overflow"
            raise OverflowError(text)
        if not 0 <= offset <= self._length:
            text = "offset out of blob range"
            raise ValueError(text)
        self._offset = offset

    def tell(self) -> int:
        """Return the offset."""
        self._check_open()
        return self._offset

    def close(self) -> None:
        """End the use of this object. Idempotent."""
        self._mode, self._block = "closed", b""

    def __len__(self) -> int:
        """Return the number of bytes."""
        self._check_open()
        return self._length

    def __getitem__(self, key: SupportsIndex | slice) -> Any:
        """Return a byte, or the bytes of a slice."""
        places = self._places(key)
        start, count = _span(places)
        data = self._get(start, count)[:: places.step]
        return data if isinstance(key, slice) else data[0]

    def __setitem__(self, key: SupportsIndex | slice, value: Any) -> None:
        """Overwrite a byte, or the bytes of a slice."""
        places = self._places(key)
        if not isinstance(key, slice) and operator.index(value) not in _BYTE_VALUES:
            text = "byte must be in range(0, 256)"
            raise ValueError(text)
        data = _bytes_of(value) if isinstance(key, slice) else bytes([value])
        if len(data) != len(places):
            text = "Blob slice assignment is wrong size"
            raise IndexError(text)
        start, count = _span(places)
        changed = bytearray(count if count == len(data) else self._get(start, count))
        changed[:: places.step] = data
        self._put(start, bytes(changed))

    def __delitem__(self, key: SupportsIndex | slice) -> None:
        """Raise TypeError: the length is fixed."""
        text = "Blob doesn't support item or slice deletion"
        raise TypeError(text)

    def __enter__(self) -> Blob:
        """Return the blob itself."""
        self._check_open()
        return self

    def __exit__(self, *_error: object) -> None:
        """Close it."""
        self._check_open()
        self.close()

    def _places(self, key: Any) -> range:
        """Return the offsets that an index or a slice means."""
        length = len(self)
        if isinstance(key, slice):
            return range(*key.indices(length))
        if not hasattr(key, "__index__"):
            text = "Blob indices must be integers"
            raise TypeError(text)
        index = operator.index(key)
        if not -length <= index < length:
            is_huge = abs(index) > sys.maxsize
            text = "cannot fit 'int' into an index" if is_huge else "Blob index out of range"
            raise IndexError(text)
        return range(index % length, index % length + 1)

    def _get(self, start: int, count: int) -> bytes:
        if count == 0:
            return b""
        if self._writes != self._core.writes or not self._core.usable():
            self._writes, self._block = self._core.writes, b""
            return self._select(start, count)
        size = min(self._length // _BLOCKS + 1, self._core.options.max_frame_bytes // 3)
        if count >= size or self._length < _READ_AHEAD_MIN_BYTES:
            return self._select(start, count)
        if not 0 <= start - self._block_start <= len(self._block) - count:
            # Aligned blocks serve both directions. A part across a border extends its block.
            first = (start + count - 1) // size * size
            lowest = min(first, start)
            self._block, self._block_start = self._select(lowest, first + size - lowest), lowest
        offset = start - self._block_start
        return self._block[offset : offset + count]

    def _select(self, start: int, count: int) -> bytes:
        data: bytes = self._on_row(
            f"SELECT substr({self._bytes}, ?, ?) FROM {self._table} WHERE {self._is_same}",
            start + 1,
            count,
        )
        return data

    def _put(self, start: int, data: bytes) -> None:
        if self._mode == "readonly":
            text = "attempt to write a readonly database"
            raise exceptions.OperationalError(text, outcome="not_sent")
        if not data:
            return
        joined = f"substr({self._bytes}, 1, ?1) || ?2 || substr({self._bytes}, ?3)"
        value = f"iif(typeof({self._name}) = 'text', {joined}, CAST({joined} AS BLOB))"
        sql = f"UPDATE {self._table} SET {self._name} = {value} WHERE {self._is_same} RETURNING 1"
        self._on_row(sql, start, data, start + len(data) + 1)

    def _on_row(self, sql: str, *args: Any) -> Any:
        """Run a statement that ends with the condition `_is_same`."""
        value = self._value_of(sql, *args, self._row, self._length)
        if value is None:
            text = "the row of the blob was deleted, or its length has changed; open it again"
            raise exceptions.OperationalError(text, outcome="refused")
        return value

    def _check_open(self) -> None:
        if self._core.closed or self._mode == "closed":
            what = "database" if self._core.closed else "blob"
            text = f"Cannot operate on a closed {what}."
            raise exceptions.ClosedError(text)


def _span(places: range) -> tuple[int, int]:
    """Return the start and the length of the shortest run of bytes that has all these offsets."""
    return (min(places[0], places[-1]), abs(places[-1] - places[0]) + 1) if places else (0, 0)


def _bytes_of(data: Any) -> bytes:
    view = memoryview(data)
    if not view.c_contiguous:
        text = "the buffer is not contiguous"
        raise BufferError(text)
    return view.tobytes()
