"""The node's `django_*` functions give the results of Django's own SQLite backend."""

from __future__ import annotations

import contextlib
import datetime as dt
import json
import random
import sqlite3
from collections.abc import Iterator

import pytest
from django.db.backends.sqlite3 import _functions

import dqlite

DATE_PERIODS = ["year", "quarter", "month", "week", "day"]
TIME_PERIODS = ["hour", "minute", "second"]
PARTS = [*DATE_PERIODS, *TIME_PERIODS, "iso_year", "week_day", "iso_week_day"]
ZONES = [
    "NULL, NULL",
    "'Europe/Prague', 'UTC'",
    "'UTC', 'Europe/Prague'",
    "'Australia/Lord_Howe', 'America/New_York'",
    "'Africa/Casablanca', 'Pacific/Apia'",
    "'America/Port-au-Prince', 'Etc/GMT-3'",
    "'UTC+02:30', 'UTC'",
    "'-03:00', 'Asia/Kolkata'",
    "'Etc/GMT+10', 'UTC'",
]
CALLS = [
    *(f"django_datetime_cast_time(value, {zones})" for zones in ZONES),
    *(f"django_datetime_cast_date(value, {zones})" for zones in ZONES),
    *(f"django_datetime_extract('{part}', value, {ZONES[1]})" for part in PARTS),
    *(f"django_datetime_trunc('{it}', value, {ZONES[1]})" for it in DATE_PERIODS + TIME_PERIODS),
    *(f"django_date_trunc('{it}', date(value), NULL, NULL)" for it in DATE_PERIODS),
    *(f"django_time_trunc('{it}', substr(value, 12), NULL, NULL)" for it in TIME_PERIODS),
    *(f"django_time_extract('{it}', substr(value, 12))" for it in TIME_PERIODS),
    f"django_time_trunc('minute', value, {ZONES[3]})",
    "django_date_extract('week', date(value))",
    "django_time_diff(substr(value, 12), '12:00:00.5')",
    "django_timestamp_diff(value, '2000-01-01 00:00:00.000001')",
    "django_timestamp_diff(date(value), '2000-01-01')",
    "django_format_dtdelta('+', key * 9876543210, value)",
    "django_format_dtdelta(' - ', value, key * 9876543210)",
    "django_format_dtdelta('-', date(value), (key - 50) * 9876543210)",
    "django_format_dtdelta('*', key, 3) || django_format_dtdelta('/', key, 2)",
]


def moments() -> Iterator[str | None]:
    """Yield random moments, the weeks around new years, and the hours around changes of offset."""
    chosen, new = random.Random(4), dt.datetime.fromisoformat
    for first, years in ((new("0002-01-01"), 9990), (new("1880-01-01"), 220)):
        yield from (str(first + dt.timedelta(365 * years * chosen.random())) for _ in range(40))
    for start, step in (
        ("2020-12-25", dt.timedelta(days=1)),
        ("2024-12-25", dt.timedelta(days=1)),
        ("2024-03-31", dt.timedelta(minutes=30)),
        ("2024-10-27", dt.timedelta(minutes=30)),
        ("2011-12-29", dt.timedelta(hours=6)),
    ):
        yield from (str(new(start) + step * steps) for steps in range(12))
    yield None


def test_results_equal_those_of_django(conn: dqlite.Connection) -> None:
    values = json.dumps(list(moments()))
    with contextlib.closing(sqlite3.connect(":memory:")) as local:
        _functions.register(local)
        for call in CALLS:
            query = f"SELECT value, {call} FROM json_each(?)"
            expected = local.execute(query, [values]).fetchall()
            assert list(map(tuple, conn.fetch(query, values))) == expected, call


@pytest.mark.parametrize("zone", ["America/New_York", "America/Sao_Paulo", "Pacific/Easter"])
def test_last_day_of_the_calendar_has_its_time_zone(conn: dqlite.Connection, zone: str) -> None:
    query = "SELECT django_datetime_trunc('second', '9999-12-31 23:59:59', ?, 'UTC')"
    with contextlib.closing(sqlite3.connect(":memory:")) as local:
        _functions.register(local)
        assert (conn.fetchval(query, zone),) == local.execute(query, [zone]).fetchone()


@pytest.mark.parametrize("value", ["", "2024-02-30", "2024-01-01 25:00", "é", 5, b"2024-01-01"])
def test_what_is_no_date_gives_null(conn: dqlite.Connection, value: object) -> None:
    assert conn.fetchval("SELECT django_date_extract('year', ?)", value) is None


@pytest.mark.parametrize(
    ("call", "text"),
    [
        ("django_date_extract('age', '2024-01-01')", "Unsupported lookup type: 'age'"),
        ("django_format_dtdelta('+', '9999-12-31 23:59:59', 1e6)", "outside the years"),
        ("django_format_dtdelta('-', '2024-01-01', -1 << 63)", "outside the years"),
        ("django_datetime_cast_date('2024-01-01', 'Mars/Olympus', 'UTC')", "no such time zone"),
        ("django_datetime_cast_date('2024-01-01', 'Asia/../UTC', 'UTC')", "no such time zone"),
    ],
)
def test_bad_arguments_are_errors(conn: dqlite.Connection, call: str, text: str) -> None:
    with pytest.raises(dqlite.OperationalError, match=text):
        conn.fetchval(f"SELECT {call}")
