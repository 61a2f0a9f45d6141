"""Parameters of statements."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, TypeAlias, cast

from dqlite import exceptions

Params: TypeAlias = Sequence[Any] | Mapping[str, Any]
"""Values by position for ``?`` and ``?NNN``, or by name for ``:name``, ``@name`` and ``$name``."""


_VALUES: Final = (str, bytes, bytearray, memoryview)
"""Types that are sequences, and still single values."""


class _ConvertedSets:
    """Parameter sets that are converted each time they are read."""

    def __init__(self, convert: Callable[[Any], Any], sets: Iterable[Any]) -> None:
        self._convert, self._sets = convert, sets

    def __iter__(self) -> Iterator[Any]:
        return map(self._convert, self._sets)


def is_repeatable(sets: object) -> bool:
    """Return whether parameter sets can be read twice, as a retry of ``executemany`` must."""
    return type(sets) in {list, tuple, _ConvertedSets}


def converted(convert: Callable[[Any], Any], sets: Iterable[Any]) -> Iterable[Any]:
    """Do what ``map`` does, but keep the sets repeatable if they are."""
    return _ConvertedSets(convert, sets) if is_repeatable(sets) else map(convert, sets)


def arguments(params: Any, more: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return parameters as arguments of a native call: one set, or separate values."""
    values: tuple[Any, ...] = (params, *more)
    if isinstance(params, (tuple, list, dict)):  # the check of an abstract class is slow
        return values

    is_value = isinstance(params, _VALUES) or not isinstance(params, Iterable)
    return values if more or is_value else one_set(cast("Any", params))


def one_set(params: object) -> tuple[Any, ...]:
    """Return a set of parameters as arguments of a native call, or raise ProgrammingError."""
    if isinstance(params, (tuple, list, dict)):
        return (params,)  # pyright: ignore[reportUnknownVariableType] - `cast` is a call
    if isinstance(params, Mapping):
        return (dict(cast("Mapping[str, Any]", params)),)
    if isinstance(params, _VALUES) or not isinstance(params, Sequence):
        kind = type(cast("Any", params)).__name__
        text = f"parameters must be a sequence or a mapping, not {kind}"
        raise exceptions.ProgrammingError(text)
    return (tuple(cast("Sequence[Any]", params)),)


Statement: TypeAlias = str | tuple[str, Params]
"""A statement of a batch: its text, or its text and its parameters."""
