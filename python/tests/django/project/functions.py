"""Functions that are Python code in Django's SQLite backend. Usage: functions.py HOST NAME.

Those of Django 6 are called by name, so that every supported version can run this.
"""

from __future__ import annotations

import datetime as dt
import functools
import operator
import sys
import time
import uuid

import django
from django.conf import settings
from django.db import connection, models
from django.db.models import functions
from django.test.utils import CaptureQueriesContext

HOST, NAME = sys.argv[1:]

settings.configure(
    DATABASES={"default": {"ENGINE": "dqlite.django", "NAME": NAME, "HOST": HOST}}, TIME_ZONE="UTC"
)
django.setup()

GROUPS = {
    "empty": [None],
    "limits": [-(2**63), 2**63 - 1, None, -1],
    "negative": [-6, -3, -(2**40)],
    "repeated": [12, 12, 10],
}
OPERATORS = {"BIT_AND": operator.and_, "BIT_OR": operator.or_, "BIT_XOR": operator.xor}


def new_uuid(version: int) -> models.Func:
    """Return what Django's UUID4 and UUID7 are."""
    return models.Func(function=f"UUIDV{version}", output_field=models.UUIDField())


class Row(models.Model):  # noqa: DJ008 - never shown
    """A number in a group."""

    group = models.TextField()
    n = models.BigIntegerField(null=True)
    random = models.UUIDField(db_default=new_uuid(4))
    ordered = models.UUIDField(db_default=new_uuid(7))

    class Meta:
        app_label = "shop"


class Stay(models.Model):  # noqa: DJ008 - never shown
    """Functions of dates in each place of a schema."""

    start = models.DateTimeField()
    end = models.DateTimeField()
    booked = models.IntegerField(
        db_default=functions.ExtractYear(models.Value(dt.date(2020, 5, 6)))
    )
    length = models.GeneratedField(
        expression=models.F("end") - models.F("start"),
        output_field=models.DurationField(),
        db_persist=True,
    )

    class Meta:
        app_label = "shop"
        indexes = (models.Index(functions.TruncQuarter("start"), name="quarter"),)
        constraints = (models.CheckConstraint(condition=models.Q(start__hour__gt=8), name="late"),)


class Visit(models.Model):  # noqa: DJ008 - never shown
    """Has no function in its schema."""

    start = models.DateTimeField(null=True)
    day = models.DateField(null=True)
    time = models.TimeField(null=True)

    class Meta:
        app_label = "shop"
        db_table = '"shop_visit"'  # Django accepts a name in quotes


def main() -> None:
    """Fill the table and run all checks."""
    with connection.schema_editor() as editor:
        editor.create_model(Row)
    began = time.time()
    Row.objects.bulk_create(Row(group=group, n=n) for group in GROUPS for n in GROUPS[group])
    uuids(began, time.time())
    any_value()
    dates_in_schema()
    dates_in_queries()
    index_outside_of_model()
    for is_built_in in (True, False):
        connection.features.prefers_built_in_functions = is_built_in
        for function in OPERATORS:
            bit_aggregate(function)
    connection.close()


def uuids(began: float, ended: float) -> None:
    """Each row has its own values, and those of version 7 have the time of the INSERT."""
    for version, column in ((4, "random"), (7, "ordered")):
        values = list(Row.objects.values_list(column, flat=True))
        assert len(set(values)) == len(values)
        assert {(value.version, value.variant) for value in values} == {(version, uuid.RFC_4122)}
    for value in Row.objects.values_list("ordered", flat=True):
        assert int(began * 1000) <= value.int >> 80 <= ended * 1000


def bit_aggregate(function: str) -> None:
    """Compare an aggregate of groups, of filtered rows and of a window with Python's operator."""

    def expected(numbers: list[int | None]) -> int | None:
        known = [n for n in numbers if n is not None]
        return functools.reduce(OPERATORS[function], known) if known else None

    groups = Row.objects.values_list("group").annotate(v=models.Aggregate("n", function=function))
    assert dict(groups) == {group: expected(numbers) for group, numbers in GROUPS.items()}

    some = models.Aggregate(models.F("n") + 1, function=function, filter=models.Q(group="repeated"))
    assert Row.objects.aggregate(v=some) == {"v": expected([n + 1 for n in GROUPS["repeated"]])}

    so_far = models.Window(models.Aggregate("n", function=function), "group", order_by="id")
    assert list(Row.objects.order_by("id").values_list(so_far, flat=True)) == [
        expected(numbers[: end + 1]) for numbers in GROUPS.values() for end in range(len(numbers))
    ]


def any_value() -> None:
    """The value is one of its group."""
    groups = Row.objects.values_list("group").annotate(
        v=models.Aggregate("n", function="ANY_VALUE")
    )
    assert {group for group, value in groups if value in GROUPS[group]} == GROUPS.keys()


def dates_in_schema() -> None:
    """Defaults, generated columns, indexes and constraints accept functions of dates."""
    with connection.schema_editor() as editor:
        editor.create_model(Stay)
    start = dt.datetime(2024, 2, 28, 15, tzinfo=dt.timezone.utc)
    length = dt.timedelta(days=2, microseconds=7)
    Stay.objects.create(start=start, end=start + length)
    assert Stay.objects.values_list("booked", "length").get() == (2020, length)

    first_quarter = dt.datetime(2024, 1, 1, tzinfo=dt.timezone.utc)
    found = Stay.objects.alias(quarter=functions.TruncQuarter("start")).filter(
        quarter=first_quarter
    )
    assert found.count() == 1
    assert "USING INDEX quarter" in found.explain()


def dates_in_queries() -> None:
    """A query computes dates by the node's functions, with the results of plain SQL."""
    with connection.schema_editor() as editor:
        editor.create_model(Visit)
    first = dt.datetime(2020, 12, 20, 23, 59, 59, tzinfo=dt.timezone.utc)
    moments = [first + steps * dt.timedelta(hours=71, microseconds=250_000) for steps in range(60)]
    Visit.objects.bulk_create(Visit(start=it, day=it.date(), time=it.time()) for it in moments)
    Visit.objects.create()
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO shop_visit (start) VALUES ('2024-03-05 12:00:00 +00:00')")
    assert Visit.objects.filter(start__date=dt.date(2024, 3, 5)).count() == 1
    assert Visit.objects.filter(start__month=models.Value("3"), start__year=2024).count() == 1

    of_date, of_time = ["year", "quarter", "month", "week", "day"], ["hour", "minute", "second"]
    of_week = ["iso_year", "week_day", "iso_week_day"]
    cases = [functions.TruncDate("start"), functions.TruncTime("start")]
    for column, periods, parts in (
        ("start", of_date + of_time, of_week),
        ("day", of_date, of_week),
        ("time", of_time, []),
    ):
        cases += [functions.Trunc(column, period) for period in periods]
        cases += [functions.Extract(column, part) for part in periods + parts]
    cases += [functions.Trunc("start", "week", models.DateField())]
    cases += [functions.Trunc("start", "minute", models.TimeField())]
    for column, value in ("start", first), ("day", first.date()), ("time", dt.time(12, 0, 0, 7)):
        cases.append(models.F(column) - models.Value(value))

    for case in cases:
        query = Visit.objects.order_by("id").values_list(case, flat=True)
        with CaptureQueriesContext(connection) as sent:
            computed = list(query.all())
        has_function = "django_" in sent[0]["sql"]
        assert has_function == connection.features.has_built_in_functions, case
        assert "django_" not in str(query.query)

        connection.features.prefers_built_in_functions = False
        assert computed == list(query.all()), case
        del connection.features.prefers_built_in_functions


def index_outside_of_model() -> None:
    """A query uses an index on a date that only a migration knows."""
    month = functions.ExtractMonth("start")
    in_march = Visit.objects.alias(month=month).filter(month=3)
    assert "SCAN" in in_march.explain()

    with connection.schema_editor() as editor:
        editor.execute(models.Index(month, name="month").create_sql(Visit, editor), None)
    assert "USING INDEX month" in in_march.explain()


if __name__ == "__main__":
    main()
    sys.stdout.write("computed\n")
