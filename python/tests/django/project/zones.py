"""Expressions that need a subquery in plain SQL. Usage: zones.py HOST NAME [plain].

With `plain`, the node has no time zone database.
"""

from __future__ import annotations

import datetime as dt
import sys

import django
from django.conf import settings
from django.db import IntegrityError, connection, models
from django.db.models import F, Value, functions

HOST, NAME, *PLAIN = sys.argv[1:]

settings.configure(
    DATABASES={"default": {"ENGINE": "dqlite.django", "NAME": NAME, "HOST": HOST}},
    TIME_ZONE="Europe/Prague",
)
django.setup()

START = dt.datetime(2024, 7, 1, 23, 30, 0, 5, tzinfo=dt.timezone.utc)
HOUR = dt.timedelta(hours=1)


class Visit(models.Model):  # noqa: DJ008 - never shown
    """Has no function in its schema."""

    start = models.DateTimeField()
    day = models.DateField()

    class Meta:
        app_label = "shop"


class Shift(models.Model):  # noqa: DJ008 - never shown
    """Has built-in functions in each place of a schema."""

    start = models.DateTimeField()
    code = models.TextField(db_default=functions.LPad(Value("7"), 3, Value("0")))
    end = models.GeneratedField(
        expression=F("start") + HOUR, output_field=models.DateTimeField(), db_persist=True
    )

    class Meta:
        app_label = "shop"
        constraints = (models.UniqueConstraint(functions.TruncDate("start"), name="daily"),)


def queries() -> None:
    """Built-in functions and plain SQL give the same results."""
    with connection.schema_editor() as editor:
        editor.create_model(Visit)
    Visit.objects.create(start=START, day=functions.TruncDate(Value(START)))
    assert connection.features.prefers_built_in_functions == (not PLAIN)
    cases = {
        F("day"): dt.date(2024, 7, 2),
        functions.TruncTime("start"): dt.time(1, 30, 0, 5),
        functions.ExtractHour("start"): 1,
        F("start") - HOUR: START - HOUR,
        models.ExpressionWrapper(F("day") - HOUR, models.DateField()): dt.date(2024, 7, 1),
        functions.Reverse(functions.RPad(Value("ab"), 5, Value("xy"))): "xyxba",
        functions.Repeat(Value("ab"), 2): "abab",
        F("id").bitxor(3): 2,
    }
    assert Visit.objects.values_list(*cases).get() == tuple(cases.values())


def schema() -> None:
    """A day has one shift, and queries use the index."""
    with connection.schema_editor() as editor:
        editor.create_model(Shift)
    Shift.objects.create(start=START)
    Shift.objects.create(start=START - 2 * HOUR)
    found = Shift.objects.filter(start__date=dt.date(2024, 7, 2))
    assert found.values_list("code", "end").get() == ("007", START + HOUR)
    assert "USING INDEX daily" in found.explain()
    last_day = functions.TruncDate(models.Max("start"))
    assert Shift.objects.aggregate(day=last_day) == {"day": dt.date(2024, 7, 2)}
    try:
        Shift.objects.create(start=START + HOUR)
    except IntegrityError:
        return
    raise AssertionError


if __name__ == "__main__":
    queries()
    if not PLAIN:
        schema()
    connection.close()
    sys.stdout.write("converted\n")
