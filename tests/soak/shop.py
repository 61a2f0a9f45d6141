"""The work that goes through Django: orders in concurrent transactions, and migrations."""

import itertools
import random
import threading

import django.db
import models
from django.core.handlers.wsgi import WSGIHandler
from django.db import connection
from django.db.migrations import AddField, AddIndex, RemoveField, RemoveIndex
from django.db.migrations.state import ModelState, ProjectState
from django.db.models import CharField, F, Index
from django.http import HttpResponse
from django.test import RequestFactory
from django.urls import path
from trial import Told, told_by

import dqlite
from dqlite.django.retry import run_atomic

ITEMS = 50
FIRST_STOCK = 1_000_000
# With its rebuilt copy, the table is larger than the memory of a node.
REVIEWS = 120_000
FEED_RETENTION_BYTES = 8 << 20
TRACKED_TABLES = ("shop_item", "shop_order", "shop_delivery", "shop_shipment")
ORDER_PAUSE_S = 0.2
ERRORS = (django.db.Error, dqlite.Error)

MIGRATIONS = (
    AddField("Review", "mood", CharField(max_length=10, default="fair")),
    AddIndex("Review", Index(fields=["stars", "mood"], name="by_stars")),
    RemoveIndex("Review", "by_stars"),
    RemoveField("Review", "mood"),
)

# The error of the request that this thread is serving.
_request = threading.local()


def create(trial):
    with connection.schema_editor() as editor:
        for model in models.ALL:
            editor.create_model(model)
    models.Item.objects.bulk_create(models.Item(stock=FIRST_STOCK) for _ in range(ITEMS))
    models.Visits.objects.create(total=0)
    connection.close()

    with trial.connect() as conn:
        for first in range(0, REVIEWS, 2000):
            conn.execute(
                "WITH n(id) AS (SELECT ?1 + 1 UNION ALL SELECT id + 1 FROM n WHERE id < ?1 + 2000) "
                "INSERT INTO shop_review "
                "SELECT id, id % 5, printf('%s %0400d', hex(randomblob(16)), id) FROM n",
                [first],
            )
        for table in TRACKED_TABLES:
            conn.track_changes(table)
        conn.set_change_retention(FEED_RETENTION_BYTES)


def place_order(client, number):
    """Take from the stock, and put the job that ships the order."""
    # Half of the orders want the first item.
    item_id = random.choice([1, random.randint(1, ITEMS)])
    quantity = random.randint(1, 5)

    # The first way loses an update unless the transaction is serializable.
    if number % 2 == 0:
        item = models.Item.objects.get(id=item_id)
        item.stock -= quantity
        item.save()
    else:
        models.Item.objects.filter(id=item_id).update(stock=F("stock") - quantity)

    order = models.Order.objects.create(
        client=client, number=number, item_id=item_id, quantity=quantity
    )
    with connection.wrap_database_errors:
        connection.connection.queue("ship").put(order.id)


def order_view(_, client, number):
    try:
        run_atomic(place_order, client, number)
    except ERRORS as error:
        _request.error = error
        raise
    return HttpResponse()


urlpatterns = [path("<client>/<int:number>", order_view)]


def order_by_requests(trial, client):
    """Send requests, whose view retries without a token."""
    ledger = trial.ledgers[client] = bytearray()
    application = WSGIHandler()

    while trial.rest(ORDER_PAUSE_S):
        _request.error = None
        request = RequestFactory().post(f"/{client}/{len(ledger)}")
        response = application(request.environ, lambda *_: None)
        response.close()

        if response.status_code == 200:
            ledger.append(Told.APPLIED)
            trial.note_order()
        else:
            assert _request.error, f"status {response.status_code} without an error of a database"
            ledger.append(told_by(_request.error))
            trial.note_exception("request", _request.error)
    connection.close()


def order_with_tokens(trial, client):
    """Repeat each order until its token tells that it is applied."""
    ledger = trial.ledgers[client] = bytearray()

    while trial.rest(ORDER_PAUSE_S):
        number = len(ledger)
        ledger.append(Told.UNKNOWN)
        while ledger[number] != Told.APPLIED and not trial.is_over.is_set():
            try:
                run_atomic(place_order, client, number, token=f"{client} {number}", if_applied=None)
            except ERRORS as error:
                trial.note_exception("order", error)
                trial.rest(ORDER_PAUSE_S)
            else:
                ledger[number] = Told.APPLIED
                trial.note_order()
    connection.close()


def migrate(trial):
    """Add a column to the large table, index it, and remove both, again and again."""
    states = [ProjectState()]
    states[0].add_model(ModelState.from_model(models.Review))
    for operation in MIGRATIONS:
        states.append(states[-1].clone())
        operation.state_forwards("shop", states[-1])

    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE migrated (step INTEGER)")

    while trial.rest(trial.long_pause_s):
        try:
            with trial.large_migration:
                trial.begin_call()
                _migrate_once(states)
            trial.count("migrations")
        except ERRORS as error:
            trial.note_exception("migration", error)
            connection.close()
    connection.close()


def _migrate_once(states):
    """As Django's command does, record each step in its own transaction."""
    with connection.schema_editor() as editor, connection.cursor() as cursor:
        (done,) = cursor.execute("SELECT count(*) FROM migrated").fetchone()
        step = done % len(MIGRATIONS)
        before, after = list(itertools.pairwise(states))[step]

        MIGRATIONS[step].database_forwards("shop", editor, before, after)
        cursor.execute("INSERT INTO migrated VALUES (%s)", [step])
