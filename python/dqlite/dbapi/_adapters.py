"""Adapters and converters of this process, as in ``sqlite3``."""

from __future__ import annotations

import datetime as dt
import re
from collections import ChainMap
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, cast

from dqlite import _native, exceptions
from dqlite._exception_bridge import reclassify

PARSE_DECLTYPES: Final = 1
PARSE_COLNAMES: Final = 2
MAX_VARIABLES: Final = 250_000
"""The number of parameters that a node takes for a statement."""

_AS_THEY_ARE: Final = frozenset(
    {type(None), bool, int, float, str, bytes, bytearray, memoryview}
) | {dt.datetime, dt.date, dt.time}

# The forms that the converters of sqlite3 read. They drop what follows the microseconds, such as
# an offset. Other forms of ISO 8601 are errors there.
_DATE: Final = re.compile(rb"(\d+)-(\d+)-(\d+)")
_TIMESTAMP: Final = re.compile(_DATE.pattern + rb" (\d+):(\d+):(\d+)(?:\.(\d{0,5})|\.(\d{6}).*)?")

adapters: Final[dict[type, Callable[[Any], Any]]] = {}
_converters: Final[dict[str, Callable[[bytes], Any]]] = {}


class PrepareProtocol:
    """The protocol that is passed to ``__conform__`` when a value is bound."""


def register_adapter(type_: type, adapter: Callable[[Any], Any], /) -> None:
    """Replace values of exactly this type by ``adapter(value)`` before they are bound."""
    adapters[type_] = adapter


def unregister_adapter(type_: type, /) -> None:
    """Remove the adapter of a type; nothing happens if there is none."""
    adapters.pop(type_, None)


def register_converter(name: str, converter: Callable[[bytes], Any], /) -> None:
    """Replace values of a type by ``converter(bytes)`` when they are fetched.

    `name` is the name in brackets after a column name (``PARSE_COLNAMES``), or the first word of
    the declared type (``PARSE_DECLTYPES``). DATE and TIMESTAMP have converters by default. With
    upstream servers, the only declared types are BOOLEAN, DATE, DATETIME and TIMESTAMP.
    """
    _converters[name.upper()] = converter


def _to_date(text: bytes) -> dt.date:
    if found := _DATE.fullmatch(text):
        return dt.date(*map(int, found.groups()))
    return dt.date.fromisoformat(_time_text(text)[:10])


def _to_datetime(text: bytes) -> dt.datetime:
    found = _TIMESTAMP.fullmatch(text)
    if found is None:
        return dt.datetime.fromisoformat(_time_text(text))

    year, month, day, hour, minute, second = map(int, found.groups()[:6])
    micros = int((found[7] or found[8] or b"").ljust(6, b"0"))
    return dt.datetime(year, month, day, hour, minute, second, micros)  # noqa: DTZ001 - as sqlite3


def _to_date_or_datetime(text: bytes) -> dt.date:
    return _to_date(text) if _DATE.fullmatch(text) else _to_datetime(text)


def _time_text(text: bytes) -> str:
    # `fromisoformat` would take the milliseconds 1712031512345 for a time in the year 1712.
    if text[4:5] != b"-":
        message = f"{text!r} is no date of the form YYYY-MM-DD; register a converter for its type"
        raise ValueError(message)
    return text.decode()


class Converters(NamedTuple):
    """The converters by their names in upper case."""

    declared: Mapping[str, Callable[[bytes], Any]]
    """For declared types."""
    named: Mapping[str, Callable[[bytes], Any]]
    """For names in brackets."""
    hinted: Mapping[str, Callable[[bytes], Any]]
    """For upstream servers, which do not tell DATE, DATETIME and TIMESTAMP apart."""


_ALL: Final = ChainMap(_converters, {"DATE": _to_date, "TIMESTAMP": _to_datetime})

WITH_DEFAULTS: Final = Converters(_ALL, _ALL, ChainMap(_converters, {"DATE": _to_date_or_datetime}))
"""The registered converters, and those for DATE and TIMESTAMP that ``sqlite3`` has by default."""

FOR_FRAMEWORKS: Final = Converters(_converters, _ALL, _converters)
"""No defaults for declared types: the column types of SQLAlchemy expect the stored text."""


def adapt(value: Any, proto: type = PrepareProtocol, alt: Any = ..., /) -> Any:
    """Return the value to bind; AdapterLookupError (or `alt`) if there is no adapter."""
    adapter = adapters.get(_type(value))
    if adapter is not None:
        return adapter(value)
    conform = getattr(value, "__conform__", None)
    if conform is not None and (adapted := conform(proto)) is not None:
        return adapted
    if alt is not ...:
        return alt
    if _type(value) in _AS_THEY_ARE:
        return value
    text = f"can't adapt type {type(value).__name__!r}"
    raise exceptions.AdapterLookupError(text)


def adapted(params: Any) -> Any:
    """Return the parameters with adapters applied; the same object if none applies."""
    if isinstance(params, dict):
        named = cast("dict[str, Any]", params)
        if any(_adapts(value) for value in named.values()):
            return {name: _bindable(value) for name, value in named.items()}
        return named
    if isinstance(params, (tuple, list)):
        values = cast("tuple[Any, ...]", params)
        if len(values) > MAX_VARIABLES:
            raise _too_many(len(values))

        # Most parameters are of the plain types, and this test calls no Python code for each one.
        kinds = set(map(type, values))
        if kinds <= _AS_THEY_ARE and kinds.isdisjoint(adapters):
            return values
        return tuple(map(_bindable, values)) if any(map(_adapts, values)) else values
    return params


def _too_many(count: int) -> exceptions.Error:
    """Return the error of ``sqlite3``: libraries compare ``args`` with it, and split their rows."""
    code = _native.code_names()["SQLITE_ERROR"]
    error = exceptions.ProgrammingError("too many SQL variables", code, outcome="not_sent")
    error.message += f": {count} parameters, more than {MAX_VARIABLES}"
    return reclassify(error, exceptions.OperationalError)


def _type(value: Any) -> type[Any]:
    return cast("type[Any]", type(value))


def _adapts(value: Any) -> bool:
    kind = _type(value)
    return kind in adapters or (kind not in _AS_THEY_ARE and hasattr(value, "__conform__"))


def _bindable(value: Any) -> Any:
    return adapt(value, PrepareProtocol, value)
