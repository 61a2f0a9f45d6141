"""Parameters of statements."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, TypeAlias, cast

from dqlite import exceptions

Params: TypeAlias = Sequence[Any] | Mapping[str, Any]
"""Values by position for ``?`` and ``?NNN``, or by name for ``:name``, ``@name`` and ``$name``."""


_VALUES: Final = (str, bytes, bytearray, memoryview)
"""Types that are sequences, and still single values."""


def arguments(params: Any, more: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return parameters as arguments of a native call: one set, or separate values."""
    values: tuple[Any, ...] = (params, *more)
    is_value = isinstance(params, _VALUES) or not isinstance(params, Iterable)
    return values if more or is_value else one_set(cast("Any", params))


def one_set(params: object) -> tuple[Any, ...]:
    """Return a set of parameters as arguments of a native call, or raise ProgrammingError."""
    if isinstance(params, (tuple, list, dict)):
        return (cast("Any", params),)
    if isinstance(params, Mapping):
        return (dict(cast("Mapping[str, Any]", params)),)
    if isinstance(params, _VALUES) or not isinstance(params, Sequence):
        kind = type(cast("Any", params)).__name__
        text = f"parameters must be a sequence or a mapping, not {kind}"
        raise exceptions.ProgrammingError(text)
    return (tuple(cast("Sequence[Any]", params)),)
