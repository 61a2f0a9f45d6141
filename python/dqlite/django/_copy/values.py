# pyright: basic
"""Converts the values of a column between a database's form and a form that is common to all.

A field that has one of Django's column types is converted as Django's field of that type. Its own
methods do not run, because they may change the data: a field that hashes or encrypts would do that
again, and Wagtail's StreamField drops the blocks that it no longer knows. Only a field with a
type of its own is asked, because nobody else knows its form in each database.
"""

from __future__ import annotations

import datetime as dt
import decimal
import ipaddress
import json
import math
import re
import uuid
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from django.db import models
from django.db.models.expressions import Col

Convert = Callable[[Any], Any]

SQLITE_DIGITS: Final = 15
"""SQLite stores a decimal as a float, and Django reads so many digits of it."""

_EXACT: Final = decimal.Context(prec=decimal.MAX_PREC)
_OF_SQLITE: Final = decimal.Context(prec=SQLITE_DIGITS)
_NOT_ASCII: Final = re.compile(r"[^\0-~]+")
_TEXT_TYPE: Final = re.compile(r"text|(var)?char(\(\d+\))?", re.IGNORECASE)
_NUMBERS: Final = (int, float, decimal.Decimal)
_PLAIN: Final = (*_NUMBERS, str, bytes, list, dict, uuid.UUID, dt.date, dt.time, dt.timedelta)

_CONVERTED_BY_DJANGO: Final = {
    "BooleanField",
    "DateField",
    "DateTimeField",
    "DurationField",
    "TimeField",
    "UUIDField",
}


class Codec(NamedTuple):
    """The conversions of a column in one database. None changes nothing; none gets a NULL."""

    read: Convert | None = None
    """From the driver's value to the common form."""
    write: Convert | None = None
    """From the common form to a parameter."""
    comparable: Convert | None = None
    """From the common form to a value whose ``repr`` is the same only for the same data."""


def stored_field(field: Any) -> Any:
    """Return the field that decides the type of a column: for a foreign key, its target."""
    while field.is_relation:
        field = field.target_field
    return field


def kind_of(field: Any, connections: list[Any]) -> str:
    """Return the name of Django's field class that has such a column, or else "custom"."""
    types = [field.db_type(connection) for connection in connections]

    if types == [models.Field.db_type(field, connection) for connection in connections]:
        return field.get_internal_type()
    if all(_TEXT_TYPE.fullmatch(name) for name in types) and len(set(types)) == 1:
        return "TextField"
    return "custom"


def codec(field: Any, kind: str, connection: Any) -> Codec:  # noqa: PLR0911 - one for each kind
    """Return the conversions for a field of this kind."""
    is_sqlite = connection.vendor == "sqlite"

    if kind in _CONVERTED_BY_DJANGO:
        plain = getattr(models, kind)()
        write = partial(plain.get_db_prep_value, connection=connection, prepared=True)
        read = partial(_read_strictly, _reader(plain, connection))
        return Codec(read, write, _in_utc if kind == "DateTimeField" else None)

    match kind:
        case "BinaryField":
            return Codec(read=lambda value: bytes(memoryview(value)))
        case "DecimalField" if is_sqlite:
            read = partial(_read_decimal, _reader(_plain_decimal(field), connection))
            return Codec(read, _decimal_for_sqlite, _number)
        case "DecimalField":
            return Codec(comparable=_number)
        case "FloatField":
            return Codec(write=_float_for_sqlite if is_sqlite else None, comparable=_number)
        case "GenericIPAddressField":
            write = models.GenericIPAddressField().get_prep_value
            return Codec(str, write, ipaddress.ip_interface)
        case "JSONField":
            # It stays text, so JSON's null differs from NULL, and numbers keep their digits.
            escape = partial(_escaped_json, getattr(field, "encoder", None))
            return Codec(write=escape if is_sqlite else None, comparable=_json_value)
        case "custom":
            write = partial(field.get_db_prep_save, connection=connection)
            return Codec(_reader(field, connection), write, partial(_of_custom_field, field))
        case _:
            return Codec()


def _reader(field: Any, connection: Any) -> Convert:
    """Return the conversion that a query of Django applies to this field."""
    column = Col("", field)
    converters = connection.ops.get_db_converters(column) + column.get_db_converters(connection)

    def read(value: Any) -> Any:
        for convert in converters:
            value = convert(value, column, connection)
        return value

    return read


def _read_strictly(read: Convert, stored: Any) -> Any:
    value = read(stored)
    if value is None:
        text = "Django cannot read it"
        raise ValueError(text)
    return value


def _in_utc(value: dt.datetime) -> dt.datetime:
    return value.astimezone(dt.timezone.utc) if value.tzinfo else value


def _plain_decimal(field: Any) -> Any:
    return models.DecimalField(max_digits=field.max_digits, decimal_places=field.decimal_places)


def _read_decimal(read: Convert, stored: Any) -> decimal.Decimal:
    # Django rounds an integer to 15 digits, although SQLite has all of them. That is right only for
    # one that was a float: SQLite stores 1234567890123450000.00 as 1234567890123450112.
    if isinstance(stored, int):
        rounded = _OF_SQLITE.create_decimal(stored)
        return rounded if float(rounded) == stored else decimal.Decimal(stored)
    return read(stored)


def _decimal_for_sqlite(value: decimal.Decimal) -> str:
    if not value.is_finite() or _OF_SQLITE.create_decimal(value) != value:
        text = f"SQLite keeps only numbers of up to {SQLITE_DIGITS} digits"
        raise ValueError(text)
    return str(value)


def _float_for_sqlite(value: float) -> float:
    if math.isnan(value):
        text = "SQLite would store NULL"
        raise ValueError(text)
    return value


def _number(value: Any) -> decimal.Decimal:
    """Return the same for 1.50 and 1.5, and for -0 and 0."""
    return _EXACT.create_decimal(str(value)).normalize(_EXACT) or decimal.Decimal(0)


def _escaped_json(encoder: Any, text: str) -> str:
    """Spell text as Django does. SQLite compares the spelling, in keys and in ``exact``."""
    return _NOT_ASCII.sub(lambda found: json.dumps(found[0], cls=encoder)[1:-1], text)


def _sorted_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    return dict(sorted(dict(pairs).items()))


_json_value: Final = json.JSONDecoder(
    object_pairs_hook=_sorted_object, parse_float=_number, parse_int=_number
).decode
"""PostgreSQL reorders keys, and spells numbers in its own way."""


def _of_custom_field(field: Any, value: Any) -> Any:
    # The `repr` of an object may show its address, or hide its content.
    if not isinstance(value, _PLAIN):
        value = field.get_prep_value(value)

    match value:
        case dict():
            return _sorted_object(list(value.items()))
        case dt.datetime():
            return _in_utc(value)
        case memoryview():
            return bytes(value)
        case bool():
            return _number(int(value))
        case _:
            return _number(value) if isinstance(value, _NUMBERS) else value
