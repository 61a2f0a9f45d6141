"""Fills the default database, or checks through the ORM that it has those rows."""

import datetime as dt
import sys
import uuid
from decimal import Decimal

import django

django.setup()

from django.contrib.auth.models import Group, Permission  # noqa: E402
from django.contrib.contenttypes.models import ContentType  # noqa: E402
from django.db import connection, models  # noqa: E402
from store.models import Book, Line, Log, Tag, Thing  # noqa: E402

LONG_AGO = dt.datetime(2001, 1, 1, tzinfo=dt.timezone.utc)
TAG = uuid.UUID(int=5)
VALUES = {
    "name": "Ü 100%s",
    "is_paid": False,
    "at": dt.datetime(2026, 10, 25, 2, 30, 0, 123456, dt.timezone(dt.timedelta(hours=1))),
    "day": dt.date(1, 1, 1),
    "time": dt.time(23, 59, 59, 999999),
    "took": dt.timedelta(days=-99999, microseconds=1),
    "token": uuid.UUID("6f1c2a9e-0b7d-4c55-9a31-2d8e4f6a7b10"),
    "price": Decimal("-12345678901.2345"),
    "ratio": 0.1 + 0.2,
    "data": {"ü": ["😀", 2**70, 1.5, None]},
    "content": bytes(range(256)) * 100,
    "address": "2001:db8::1",
    "numbers": [1, 2],
    "stock": None,
}
things = Thing.everything


def fill():
    # In an old database, content types have other ids than in a new one.
    ContentType.objects.filter(model="book").delete()
    kind = ContentType.objects.create(app_label="store", model="book")
    right = Permission.objects.create(content_type=kind, codename="read")
    Group.objects.create(name="readers").permissions.add(right)

    things.create(id=1, secret="a", kind=kind, **VALUES)
    things.create(id=2, data=models.Value(None, models.JSONField()), ratio=float("inf"))
    Book.everything.create(id=3, pages=300)
    Tag.objects.create(id=TAG, owner_id=1)
    things.filter(id=1).update(parent=3, favourite=TAG, changed=LONG_AGO)
    Thing.tags.through.objects.create(thing_id=1, tag_id=TAG)
    Line.objects.create(thing_id=1, number=1)
    things.bulk_create(Thing(id=number) for number in range(10, 1500))
    things.filter(id=11).update(price=Decimal("1234567890123450000.0000"))  # no float has it

    connection.cursor().execute("SELECT setval('store_thing_id_seq', 5000)")
    connection.cursor().execute("CREATE TABLE legacy AS SELECT 1 AS a")

    # The project has replaced a SearchVectorField by text for its move. That is no search index.
    connection.cursor().execute(
        "ALTER TABLE store_installation ALTER name TYPE tsvector USING name::tsvector"
    )


def check(next_id):
    assert things.filter(id=1).values(*VALUES).get() == VALUES
    for name, value in VALUES.items():
        assert things.filter(id=1, **{name: value}).exists(), name

    first = things.get(id=1)
    assert (first.changed, first.secret, first.kind.model) == (LONG_AGO, "hash of a", "book")
    assert (first.parent_id, first.favourite.owner_id, first.tags.get().id) == (3, 1, TAG)
    assert things.get(data=models.Value(None, models.JSONField())).ratio == float("inf")
    assert things.filter(data__isnull=True).count() == 1491
    assert Book.everything.values_list("pages", "twice").get() == (300, 14)
    assert Group.objects.get().permissions.get().content_type == first.kind

    # The sequence goes on, and the trigger is back.
    new = things.create()
    assert new.id == int(next_id)
    Line.objects.create(thing=new, number=2)
    assert Log.objects.count() == 2
    Log.objects.filter(id=2).delete()
    Line.objects.filter(number=2).delete()
    things.filter(id=new.id)._raw_delete("default")  # noqa: SLF001 - the manager raises


{"fill": fill, "check": check}[sys.argv[1]](*sys.argv[2:])
