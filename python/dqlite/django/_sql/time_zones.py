# pyright: basic
"""SQL expressions that convert dates and times between UTC and a time zone.

SQLite has no time zone database. The expressions contain the changes of the UTC offset as a binary
search tree. From some year on, the changes follow a rule that depends only on the calendar of the
year. So later years are replaced by one of 14 model years: one for each weekday on which a year can
begin, with and without a leap day.
"""

from __future__ import annotations

import datetime as dt
import functools
import zoneinfo
from typing import Final, NamedTuple

from django.db.backends.utils import split_tzname_delta

_WEEK: Final = dt.timedelta(days=7)
_FIRST_YEAR: Final = 1800
"""No time zone changes its offset before."""
_MODEL_YEARS: Final = (2038, 2101)
"""The first of 28 model years. Some zones have irregular changes until 2087."""
_CYCLE_YEARS: Final = 28


class _Change(NamedTuple):
    """A change of the UTC offset, in seconds."""

    moment: dt.datetime
    before: int
    after: int


class _Zone(NamedTuple):
    """The offsets of a time zone; the last 28 years are the model years."""

    first_offset: int
    changes: tuple[_Change, ...]
    model_year: int
    delta: int
    """An offset that Django has appended to the name, in seconds."""


def is_fixed(name: str) -> bool:
    """Return True if a zone always has the same offset. Its SQL has no subquery then."""
    return not _load(name).changes


def from_utc(value: str, name: str) -> str:
    """Return the SQL of a date and time in UTC as local time."""
    zone = _load(name)
    if zone.delta:
        value = f"datetime({value}, '{zone.delta:+d} seconds')"
    starts = [(change.moment, change.after) for change in zone.changes]
    return _add_offset(value, zone, starts, sign=1)


def to_utc(value: str, name: str) -> str:
    """Return the SQL of a local date and time in UTC.

    As in Python, an ambiguous time is the first one, and a skipped time has the offset before the
    change.
    """
    zone = _load(name)
    starts = [
        (change.moment + dt.timedelta(seconds=max(change.before, change.after)), change.after)
        for change in zone.changes
    ]
    return _add_offset(value, zone, starts, sign=-1)


def _add_offset(
    value: str, zone: _Zone, starts: list[tuple[dt.datetime, int]], *, sign: int
) -> str:
    if not starts:
        seconds = zone.first_offset * sign
        return f"datetime({value}, '{seconds:+d} seconds')" if seconds else value
    tree = _search_tree(zone.first_offset * sign, [(when, by * sign) for when, by in starts])
    # With LIMIT in both queries SQLite computes the columns once. Otherwise it would insert their
    # expressions wherever the tree uses them.
    dates = f"SELECT v, {_model_date(zone.model_year)} AS m FROM (SELECT {value} AS v LIMIT 1)"
    return f"(SELECT datetime(v, {tree} || ' seconds') FROM ({dates} LIMIT 1) LIMIT 1)"


def _search_tree(offset: int, starts: list[tuple[dt.datetime, int]]) -> str:
    """Return the SQL of the offset at the date `m`; `offset` applies before the first change."""
    if not starts:
        return str(offset)
    middle = len(starts) // 2
    start, following = starts[middle]
    earlier = _search_tree(offset, starts[:middle])
    later = _search_tree(following, starts[middle + 1 :])
    return f"CASE WHEN m < '{start:%Y-%m-%d %H:%M:%S}' THEN {earlier} ELSE {later} END"


def _model_date(first: int) -> str:
    """Return the SQL of the date `v`, with the model year if it is later than all of them."""
    new_year, last_day = "substr(v, 1, 4) || '-01-01'", "substr(v, 1, 4) || '-12-31'"
    models = {}
    for year in range(first, first + _CYCLE_YEARS):
        weekday = dt.date(year, 1, 1).isoweekday() % 7
        days = dt.date(year, 12, 31).timetuple().tm_yday
        models[f"{weekday}{days}"] = year
    cases = " ".join(f"WHEN '{key}' THEN '{year}'" for key, year in models.items())
    calendar = f"strftime('%%w', {new_year}) || strftime('%%j', {last_day})"
    model = f"CASE {calendar} {cases} END || substr(v, 5)"
    return f"CASE WHEN v < '{first + _CYCLE_YEARS}' THEN v ELSE {model} END"


@functools.lru_cache(64)
def _load(name: str) -> _Zone:
    """Return the offsets of a zone; Django may append an offset to its name."""
    name, sign, offset = split_tzname_delta(name)
    hours, minutes = map(int, offset.split(":")) if offset else (0, 0)
    delta = (hours * 3600 + minutes * 60) * (-1 if sign == "-" else 1)
    clock = zoneinfo.ZoneInfo(name or "UTC")
    regular, irregular = _MODEL_YEARS
    first = regular if _is_regular(clock) else irregular
    start = dt.datetime(_FIRST_YEAR, 1, 1, tzinfo=dt.timezone.utc)
    end = dt.datetime(first + _CYCLE_YEARS, 1, 1, tzinfo=dt.timezone.utc)
    return _Zone(_offset(clock, start), tuple(_changes(clock, start, end)), first, delta)


def _is_regular(clock: zoneinfo.ZoneInfo) -> bool:
    """Return True if the changes from 2038 on repeat every 28 years."""
    first = _MODEL_YEARS[0]
    cycles = [
        [
            (change.moment.replace(year=change.moment.year - shift), change.after)
            for change in _changes(
                clock,
                dt.datetime(first + shift, 1, 1, tzinfo=dt.timezone.utc),
                dt.datetime(first + shift + _CYCLE_YEARS, 1, 1, tzinfo=dt.timezone.utc),
            )
        ]
        for shift in (0, _CYCLE_YEARS)
    ]
    return cycles[0] == cycles[1]


def _changes(clock: zoneinfo.ZoneInfo, start: dt.datetime, end: dt.datetime) -> list[_Change]:
    changes: list[_Change] = []
    before = _offset(clock, start)
    while start < end:
        following = start + _WEEK
        after = _offset(clock, following)
        if after != before:
            changes.append(_Change(_change_time(clock, start, following), before, after))
            before = after
        start = following
    return [change for change in changes if change.moment < end]


def _change_time(clock: zoneinfo.ZoneInfo, before: dt.datetime, after: dt.datetime) -> dt.datetime:
    """Return the first second with the offset of `after`."""
    second, offset = dt.timedelta(seconds=1), _offset(clock, after)
    while after - before > second:
        middle = before + (after - before) // (2 * second) * second
        before, after = (before, middle) if _offset(clock, middle) == offset else (middle, after)
    return after


def _offset(clock: zoneinfo.ZoneInfo, moment: dt.datetime) -> int:
    offset = moment.astimezone(clock).utcoffset()
    return 0 if offset is None else int(offset.total_seconds())
