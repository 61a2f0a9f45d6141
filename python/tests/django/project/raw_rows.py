"""Raw SQL returns dates, times and booleans. Usage: raw_rows.py HOST NAME."""

import datetime as dt
import sys

import django
from django.conf import settings
from django.db import connection, models
from django.db.models.expressions import RawSQL

HOST, NAME = sys.argv[1:]

settings.configure(DATABASES={"default": {"ENGINE": "dqlite.django", "NAME": NAME, "HOST": HOST}})
django.setup()


class Invoice(models.Model):  # noqa: DJ008 - never shown
    created = models.DateTimeField(null=True)
    due = models.DateField(null=True)
    closes = models.TimeField(null=True)
    paid = models.BooleanField(null=True)
    note = models.TextField(default="2026-03-01")

    class Meta:
        app_label = "shop"


CREATED = dt.datetime(2026, 2, 1, 12, 30, 5, 123456)
STORED = (CREATED, dt.date(2026, 3, 1), dt.time(17, 0), True)
COLUMNS = "created, due, closes, paid"


def rows(sql, params=None):
    with connection.cursor() as cursor:
        return cursor.execute(sql, params).fetchall()


def columns_have_their_types():
    found = rows(f"SELECT {COLUMNS}, note, id FROM shop_invoice WHERE id < %s ORDER BY id", [3])
    assert repr(found) == repr([(*STORED, "2026-03-01", 1), (*[None] * 4, "2026-03-01", 2)])

    named = "-- report\nWITH it AS (SELECT * FROM shop_invoice) SELECT due FROM it WHERE id = %(a)s"
    assert rows(named, {"a": 1}) == [(STORED[1],)]
    assert rows(f"UPDATE shop_invoice SET id = 1 WHERE id = 1 RETURNING {COLUMNS}") == [STORED]


def raw_parts_of_querysets_have_their_types():
    first = Invoice.objects.filter(id=1)
    assert first.extra(select={"day": "due"}).get().day == STORED[1]
    assert first.annotate(day=RawSQL("due", ())).get().day == STORED[1]
    assert rows(*first.values("due").query.sql_with_params()) == [(STORED[1],)]

    (invoice,) = Invoice.objects.raw("SELECT *, due AS day FROM shop_invoice WHERE id = 1")
    assert (invoice.created, invoice.day) == (CREATED.replace(tzinfo=dt.UTC), STORED[1])


def each_statement_of_a_cursor_has_its_own_types():
    many = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20000)"
    with connection.cursor() as cursor:
        cursor.execute(f"{many} SELECT due FROM n, shop_invoice WHERE id = 1")
        assert cursor.fetchmany(2) == [(STORED[1],)] * 2
        assert list(cursor) == [(STORED[1],)] * 19998

        assert cursor.execute("SELECT '2026-03-01'").fetchone() == ("2026-03-01",)


def values_of_another_kind_stay():
    odd = (1712031512, "2026-02-30", "", "t")
    rows(f"UPDATE shop_invoice SET ({COLUMNS}) = (%s, %s, %s, %s) WHERE id = 2", odd)
    assert rows(f"SELECT {COLUMNS} FROM shop_invoice WHERE id = 2") == [("1712031512", *odd[1:])]


with connection.schema_editor() as editor:
    editor.create_model(Invoice)
Invoice.objects.create(
    created=CREATED.replace(tzinfo=dt.UTC), due=STORED[1], closes=STORED[2], paid=True
)
Invoice.objects.create()

columns_have_their_types()
raw_parts_of_querysets_have_their_types()
each_statement_of_a_cursor_has_its_own_types()
values_of_another_kind_stay()
