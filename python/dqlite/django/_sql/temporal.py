# pyright: basic
"""SQL expressions for dates and times.

Dates and times are stored as text: ``YYYY-MM-DD``, ``HH:MM:SS[.ffffff]``, or both separated by a
space. SQLite's functions support milliseconds only, so these expressions cut the fraction off and
append it again. Percent signs are doubled because Django uses them for placeholders.

Defaults, generated columns, indexes and constraints cannot contain a subquery. So these expressions
repeat their argument where that is short enough, and the caller repeats its parameters.
"""

from __future__ import annotations

from typing import Final

from dqlite.django._sql import time_zones

_THURSDAY: Final = "date({v}, '-3 days', 'weekday 4')"

_EXTRACT: Final = {
    "year": "CAST(strftime('%%Y', {v}) AS INTEGER)",
    "month": "CAST(strftime('%%m', {v}) AS INTEGER)",
    "day": "CAST(strftime('%%d', {v}) AS INTEGER)",
    "hour": "CAST(strftime('%%H', {v}) AS INTEGER)",
    "minute": "CAST(strftime('%%M', {v}) AS INTEGER)",
    "second": "CAST(strftime('%%S', {v}) AS INTEGER)",
    "week_day": "CAST(strftime('%%w', {v}) AS INTEGER) + 1",
    "iso_week_day": "(CAST(strftime('%%w', {v}) AS INTEGER) + 6) %% 7 + 1",
    "week": f"(CAST(strftime('%%j', {_THURSDAY}) AS INTEGER) - 1) / 7 + 1",
    "quarter": "(CAST(strftime('%%m', {v}) AS INTEGER) + 2) / 3",
    "iso_year": f"CAST(strftime('%%Y', {_THURSDAY}) AS INTEGER)",
}
_DATE: Final = {
    "year": "strftime('%%Y-01-01', {v})",
    "quarter": (
        "strftime('%%Y-', {v}) || "
        "printf('%%02d-01', (CAST(strftime('%%m', {v}) AS INTEGER) - 1) / 3 * 3 + 1)"
    ),
    "month": "strftime('%%Y-%%m-01', {v})",
    "week": "date({v}, 'weekday 0', '-6 days')",
    "day": "date({v})",
}
_TIME: Final = {
    "hour": "strftime('%%H:00:00', {v})",
    "minute": "strftime('%%H:%%M:00', {v})",
    "second": "strftime('%%H:%%M:%%S', {v})",
}

# Microseconds since 1970 for a date and time; since midnight for a time.
_MICROSECONDS: Final = (
    "(CAST(strftime('%%s', substr({v}, 1, 19)) AS INTEGER) * 1000000"
    " + CAST(substr(substr({v}, 21) || '000000', 1, 6) AS INTEGER))"
)
_OF_DAY: Final = (
    "(CAST(strftime('%%s', substr({v}, 1, 8)) AS INTEGER) * 1000000"
    " + CAST(substr(substr({v}, 10) || '000000', 1, 6) AS INTEGER))"
)


class UnsupportedZoneError(Exception):
    """Never raised, as all time zones are supported; exists for code that catches it."""


def whole_seconds(sql: str) -> str:
    """Return a date and time without the fraction."""
    return f"substr({sql}, 1, 19)"


def shifted(sql: str, zone: str | None, stored: str) -> str:
    """Return a stored date and time in the time zone `zone`, without the fraction."""
    if zone is None or zone == stored:
        return whole_seconds(sql)
    return time_zones.from_utc(time_zones.to_utc(whole_seconds(sql), stored), zone)


def extract(lookup: str, sql: str) -> str:
    """Return a part of a date or time as an integer; KeyError for an unknown part."""
    return f"({_EXTRACT[lookup].format(v=sql)})"


def truncate_date(lookup: str, sql: str) -> str:
    """Return the first day of the period, as a date."""
    return f"({_DATE[lookup].format(v=sql)})"


def truncate_time(lookup: str, sql: str) -> str:
    """Return the beginning of the period, as a time."""
    return _TIME[lookup].format(v=sql)


def truncate(lookup: str, sql: str) -> str:
    """Return the beginning of the period, as a date and time."""
    if lookup in _DATE:
        return f"({truncate_date(lookup, sql)} || ' 00:00:00')"
    return f"(date({sql}) || ' ' || {truncate_time(lookup, sql)})"


def local_time(local: str, stored: str) -> str:
    """Return the time of a local date and time, with the fraction of the stored one."""
    return f"(strftime('%%H:%%M:%%S', {local}) || substr({stored}, 20))"


def difference(left: str, right: str, *, of_day: bool) -> str:
    """Return `left` minus `right` in microseconds."""
    form = _OF_DAY if of_day else _MICROSECONDS
    return f"({form.format(v=left)} - {form.format(v=right)})"


def moved(connector: str, left: str, right: str) -> str:
    """Return a date, or date and time, plus or minus microseconds; the operands may be swapped."""
    swapped = "typeof(a) = 'integer' AND typeof(b) = 'text'"
    when, by = f"CASE WHEN {swapped} THEN b ELSE a END", f"CASE WHEN {swapped} THEN a ELSE b END"
    sum_of = f"{_MICROSECONDS.format(v='d')} {connector} n"
    seconds, rest = (
        "(m - ((m %% 1000000) + 1000000) %% 1000000) / 1000000",
        "((m %% 1000000) + 1000000) %% 1000000",
    )
    shown = (
        "CASE WHEN length(d) = 10 THEN date(s, 'unixepoch') "
        "WHEN r = 0 THEN datetime(s, 'unixepoch') "
        "ELSE datetime(s, 'unixepoch') || printf('.%%06d', r) END"
    )
    return (
        f"(SELECT {shown} FROM (SELECT d, {seconds} AS s, {rest} AS r FROM "
        f"(SELECT d, {sum_of} AS m FROM (SELECT {when} AS d, {by} AS n FROM "
        f"(SELECT {left} AS a, {right} AS b)))))"
    )
