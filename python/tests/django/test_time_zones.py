"""The SQL for time zones gives the results of Python's `zoneinfo`."""

from __future__ import annotations

import datetime as dt
import random
import sqlite3
import zoneinfo
from collections.abc import Callable

import pytest

from dqlite.django._sql import time_zones

ZONES = [
    "Africa/Casablanca",  # irregular changes until 2087
    "America/New_York",
    "America/Sao_Paulo",
    "Asia/Kolkata",
    "Asia/Tokyo",
    "Australia/Lord_Howe",  # changes by half an hour
    "Europe/Dublin",
    "Europe/Prague",
    "Pacific/Apia",  # skipped a day
    "UTC",
]


def text(moment: dt.datetime) -> str:
    return moment.replace(tzinfo=None).isoformat(" ")


def moments() -> list[dt.datetime]:
    chosen = random.Random(4)
    years = [chosen.randint(2, 9998) for _ in range(300)]
    years += [chosen.randint(1850, 2130) for _ in range(700)]
    seconds = [chosen.randrange(365 * 86_400) for _ in years]
    return [
        dt.datetime(year, 1, 1) + dt.timedelta(seconds=second)
        for year, second in zip(years, seconds, strict=True)
    ]


def evaluate(form: Callable[[str, str], str], zone: str) -> list[str]:
    """Convert all moments with SQLite; Django doubles percent signs."""
    sql = f"SELECT {form('?1', zone)}".replace("%%", "%")
    connection = sqlite3.connect(":memory:")
    found = [connection.execute(sql, (text(moment),)).fetchone()[0] for moment in moments()]
    connection.close()
    return found


@pytest.mark.parametrize("zone", ZONES)
def test_from_utc_matches_zoneinfo(zone: str) -> None:
    clock = zoneinfo.ZoneInfo(zone)
    expected = [text(m.replace(tzinfo=dt.timezone.utc).astimezone(clock)) for m in moments()]
    assert evaluate(time_zones.from_utc, zone) == expected


@pytest.mark.parametrize("zone", ZONES)
def test_to_utc_matches_zoneinfo(zone: str) -> None:
    clock = zoneinfo.ZoneInfo(zone)
    expected = [text(m.replace(tzinfo=clock).astimezone(dt.timezone.utc)) for m in moments()]
    assert evaluate(time_zones.to_utc, zone) == expected


@pytest.mark.parametrize(("name", "hours"), [("UTC+02:30", 2.5), ("UTC-01:00", -1)])
def test_offset_in_zone_name_is_added(name: str, hours: float) -> None:
    expected = [text(moment + dt.timedelta(hours=hours)) for moment in moments()]
    assert evaluate(time_zones.from_utc, name) == expected
