"""Inserts one row without a token, and prints how often the work has run.

The argument is ``run_atomic`` or ``middleware``. ``DQLITE_URL`` names the cluster.
"""

import sys

import django
from django.conf import settings
from django.db import connection, transaction
from django.http import HttpResponse
from django.test import Client
from django.urls import path

runs = []


def work():
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO marks VALUES (1)")
    runs.append(1)


def view(_request):
    with transaction.atomic():
        work()
    return HttpResponse()


urlpatterns = [path("", view)]

if __name__ == "__main__":
    (way,) = sys.argv[1:]
    settings.configure(
        DATABASES={"default": {"ENGINE": "dqlite.django", "NAME": "marks"}},
        MIDDLEWARE=["dqlite.django.middleware.RetryMiddleware"],
        ROOT_URLCONF=__name__,
        ALLOWED_HOSTS=["testserver"],
    )
    django.setup()

    from dqlite.django.retry import run_atomic

    if way == "run_atomic":
        run_atomic(work)
    else:
        assert Client().get("/").status_code == 200
    print(len(runs))
