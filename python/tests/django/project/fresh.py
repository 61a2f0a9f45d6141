"""Requests pages at the level ``fresh``, each with a write of the parent process."""

import asyncio
import io
import sys

import django
from asgiref.testing import ApplicationCommunicator
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.db import connection, transaction
from django.http import HttpResponse
from django.urls import path

INSERT = "INSERT INTO t (a) VALUES (1)"
SETTINGS = {
    "kept": {"CONN_MAX_AGE": None},
    "new": {},
    "atomic": {"CONN_MAX_AGE": None, "ATOMIC_REQUESTS": True},
}


def count():
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM t")
        return cursor.fetchone()[0]


def view(_request):
    # A request in a transaction keeps the state of its first read.
    if not connection.in_atomic_block:
        count()
    input("insert a row\n")

    (before,) = {count() for _ in range(5)}
    with connection.cursor() as cursor:
        cursor.execute(INSERT)
    return HttpResponse(f"{before} {count()}")


urlpatterns = [path("", view)]


def with_wsgi():
    environ = {"REQUEST_METHOD": "GET", "PATH_INFO": "/", "wsgi.input": io.BytesIO()}
    response = get_wsgi_application()(environ, lambda *_: None)
    response.close()
    return response.content


async def with_asgi():
    scope = {"type": "http", "method": "GET", "path": "/"}
    request = ApplicationCommunicator(get_asgi_application(), scope)
    await request.send_input({"type": "http.request"})
    await request.receive_output(45)
    body = (await request.receive_output(45))["body"]
    await request.wait(45)
    return body


if __name__ == "__main__":
    hosts, name, server, setting = sys.argv[1:]
    database = {"ENGINE": "dqlite.django", "NAME": name, "HOST": hosts, **SETTINGS[setting]}
    database["OPTIONS"] = {"consistency": "fresh", "transaction_mode": "CONCURRENT"}
    settings.configure(
        DATABASES={"default": database}, ROOT_URLCONF=__name__, DEBUG_PROPAGATE_EXCEPTIONS=True
    )
    django.setup()

    for rows in range(0, 40, 2):
        page = with_wsgi() if server == "wsgi" else asyncio.run(with_asgi())
        assert page.decode() == f"{rows + 1} {rows + 2}", page

    # Outside a request, this transaction must begin on the leader: its move would be a conflict.
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SELECT random()")
        cursor.execute("INSERT INTO t (a) VALUES (%s)", cursor.fetchone())
