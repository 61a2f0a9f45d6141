"""The views, as one writes them for PostgreSQL: they repeat nothing, and have no tokens."""

import time

from django.db import Error, connection, transaction
from django.http import JsonResponse
from django.urls import path

import dqlite
from shop import outside
from shop.models import Item, Order

# The time in which a request waits for another service, between two of its queries.
SERVICE_CALL_S = 0.02


def place_order(key):
    with transaction.atomic():
        outside.send("payments", key)

        item = Item.objects.select_for_update().get()
        item.sold += 1
        item.save()
        Order.objects.create(key=key)
        with connection.wrap_database_errors:
            connection.connection.queue("ship").put(key)

        transaction.on_commit(lambda: outside.send("mails", key))
    return {}


def find_order(key):
    """Read the customer's order, and then one of which only the outside has told this request."""
    missing = [] if Order.objects.filter(key=key).exists() else [key]

    time.sleep(SERVICE_CALL_S)
    mailed = outside.newest("mails")
    if not Order.objects.filter(key=mailed).exists():
        missing.append(mailed)
    return {"missing": missing}


def order_view(request, key):
    try:
        return JsonResponse(place_order(key) if request.method == "POST" else find_order(key))
    except Error as error:
        outcome = getattr(error.__cause__, "outcome", None)
        text = f"{type(error.__cause__ or error).__name__}: {error}"
        answer = {"error": text, "is_unknown": outcome == dqlite.Outcome.UNKNOWN}
        return JsonResponse(answer, status=503)


urlpatterns = [path("orders/<key>", order_view)]
