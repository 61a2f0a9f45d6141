"""Runs requests whose round trips a test counts, and prints the Python calls of a query.

usage: cost.py URL OPTIONS
"""

import json
import sys

import django
from django.conf import settings

OPTIONS = {"consistency": "fresh", **json.loads(sys.argv[2])}
DATABASE = {"ENGINE": "dqlite.django", "HOST": sys.argv[1], "OPTIONS": OPTIONS}
settings.configure(DATABASES={"default": DATABASE})
django.setup()

from django.db import connection, models, transaction  # noqa: E402


class Item(models.Model):  # noqa: DJ008
    n = models.IntegerField(default=0)

    class Meta:
        app_label = "shop"


def page():
    for _ in range(20):
        Item.objects.get(id=1)


@transaction.atomic
def order():
    for _ in range(3):
        Item.objects.get(id=1)
    for _ in range(3):
        Item.objects.create()
    for _ in range(2):
        Item.objects.filter(id=1).update(n=models.F("n") + 1)


@transaction.atomic
def locked_change():
    Item.objects.select_for_update().get(id=1).save()


@transaction.atomic
def nested_block():
    Item.objects.create()
    with transaction.atomic():
        Item.objects.create()


@transaction.atomic
def repeated_lock():
    for _ in range(3):
        Item.objects.select_for_update().get(id=1)


@transaction.atomic
def lock_after_write():
    Item.objects.create()
    Item.objects.select_for_update().get(id=1)


def count_calls():
    def count(frame, event, _):
        if event == "call" and frame.f_globals["__name__"].startswith("dqlite"):
            calls.append(frame.f_code)

    calls = []
    sys.setprofile(count)
    Item.objects.get(id=1)
    sys.setprofile(None)
    print(len(calls))


with connection.schema_editor() as editor:
    editor.create_model(Item)
Item.objects.create()

for work in page, order, locked_change, nested_block, repeated_lock, lock_after_write, count_calls:
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT 'next: {work.__name__}'")
    work()
