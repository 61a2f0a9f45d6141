"""The row class of dqlite-dbapi."""

from __future__ import annotations

import functools
from collections.abc import Iterator, Sequence
from typing import Any, final

from dqlite.exceptions import MissingColumnError

__all__ = ["Row"]


@final
class Row(Sequence[Any]):
    """A row whose values can be read by position and by column name.

    A name means the first column that has it, regardless of ASCII case, as in ``sqlite3``.
    """

    __slots__ = ("_names", "_positions", "_values")

    _positions: dict[str, int]
    """Set by the first search for a name."""

    def __init__(
        self,
        cursor: object,
        row: Sequence[Any] | None = None,
        *,
        values: Sequence[Any] | None = None,
    ) -> None:
        """Take the names from the cursor's `description`. `values` is another name for `row`."""
        given = [one for one in (row, values) if one is not None]
        if len(given) != 1:
            text = "Row() takes either row or values"
            raise TypeError(text)
        columns: Sequence[Sequence[Any]] = getattr(cursor, "description", None) or ()
        self._names: tuple[str, ...] = tuple(column[0] for column in columns)
        self._values = tuple(given[0])

    def keys(self) -> list[str]:
        """Return the column names in order."""
        return list(self._names)

    def values(self) -> list[Any]:
        """Return the values in order."""
        return list(self._values)

    def items(self) -> list[tuple[str, Any]]:
        """Return pairs of name and value in order."""
        return list(zip(self._names, self._values, strict=False))

    def get(self, key: str, default: Any = None) -> Any:
        """Return the value of the column, or `default` if there is no such column."""
        try:
            return self[key]
        except MissingColumnError:
            return default

    def _asdict(self) -> dict[str, Any]:
        """Return the row as a dict; of several columns with one name the last counts."""
        return dict(self.items())

    def __getitem__(self, key: object) -> Any:
        """Return a value by position or name, or a tuple for a slice."""
        if isinstance(key, (int, slice)):
            return self._values[key]
        if not isinstance(key, str):
            text = f"Row indices must be int or str, not {type(key).__name__}"
            raise TypeError(text)
        positions: dict[str, int] | None = getattr(self, "_positions", None)
        if positions is None:
            positions = self._positions = _positions_of(self._names)
        try:
            return self._values[positions[key.lower() if key.isascii() else key]]
        except LookupError:
            raise MissingColumnError(key) from None

    def __getstate__(self) -> tuple[None, dict[str, Any]]:
        """Return what a pickle contains: the names and the values."""
        return None, {"_names": self._names, "_values": self._values}

    def __iter__(self) -> Iterator[Any]:
        """Iterate over the values."""
        return iter(self._values)

    def __len__(self) -> int:
        """Return the number of columns."""
        return len(self._values)

    def __eq__(self, other: object) -> bool:
        """Compare with the names and values of a row, or with a tuple of values."""
        if isinstance(other, Row):
            return (self._names, self._values) == (other._names, other._values)
        return self._values == other

    def __hash__(self) -> int:
        """Return the hash of the values."""
        return hash(self._values)

    def __repr__(self) -> str:
        """Show names and values."""
        return f"Row({', '.join(f'{name}={value!r}' for name, value in self.items())})"


@functools.lru_cache(64)
def _positions_of(names: tuple[str, ...]) -> dict[str, int]:
    """Return the first position of each name, in lower case if it is ASCII. Rows share it."""
    positions: dict[str, int] = {}
    for position, name in enumerate(names):
        positions.setdefault(name.lower() if name.isascii() else name, position)
    return positions
