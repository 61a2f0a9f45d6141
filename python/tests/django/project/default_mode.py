"""Blocks and requests beside other writers. Usage: default_mode.py DATABASE SERVER CHECK...

DATABASE has the settings as JSON. SERVER is ``wsgi``, ``asgi`` or ``client``, for the test client.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest import mock

import django
import pytest
from asgiref.testing import ApplicationCommunicator
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.cache import cache
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.db import OperationalError, connection, connections, models, transaction
from django.http import HttpResponse
from django.test import Client, RequestFactory
from django.test.utils import CaptureQueriesContext, override_settings
from django.urls import path

import dqlite

GIVEN, SERVER, *CHECKS = sys.argv[1:]
DATABASE = {"ENGINE": "dqlite.django.sqlite3", **json.loads(GIVEN)}

settings.configure(
    DATABASES={"default": {**DATABASE, "ATOMIC_REQUESTS": True}, "other": {**DATABASE}},
    ALLOWED_HOSTS=["*"],
    DEBUG_PROPAGATE_EXCEPTIONS=True,
    ROOT_URLCONF=__name__,
)
django.setup()

from dqlite.django.retry import run_atomic  # noqa: E402 - needs the settings

APPLICATION = get_asgi_application() if SERVER == "asgi" else get_wsgi_application()
CHANGE = "UPDATE shop_item SET n = n + 10"
UNRELATED = "INSERT INTO log VALUES (1)"
WAYS_OUT = r"has written nothing.*select_for_update\(\).*'IMMEDIATE'"


class Item(models.Model):  # noqa: DJ008 - never shown
    n = models.IntegerField(default=0)

    class Meta:
        app_label = "shop"


WORK = {}


def view(_request, key):
    WORK[key]()
    return HttpResponse()


urlpatterns = [
    path("atomic/<int:key>", view),
    path("exempt/<int:key>", transaction.non_atomic_requests(partial(view))),
]


def request(method, work, kind="atomic"):
    """Call a function as the view of a request, and raise its exception."""
    WORK[id(work)] = work
    url = f"/{kind}/{id(work)}"

    if SERVER == "asgi":
        asyncio.run(with_asgi(method, url))
    elif SERVER == "wsgi":
        APPLICATION(RequestFactory().generic(method, url).environ, lambda *_: None).close()
    else:
        Client().generic(method, url)


async def with_asgi(method, url):
    client = ApplicationCommunicator(APPLICATION, {"type": "http", "method": method, "path": url})
    await client.send_input({"type": "http.request"})
    await client.wait(60)
    assert (await client.receive_output())["status"] == 200


def rival(busy_timeout=1.0):
    """Return another client. A holder yields before the end of its wait, or never."""
    return dqlite.connect(DATABASE["HOST"], database=DATABASE["NAME"], busy_timeout=busy_timeout)


def rival_runs(sql):
    with rival() as other:
        other.execute(sql)


def assert_firm():
    with pytest.raises(dqlite.BusyError), rival(0.5) as other:
        other.execute(CHANGE)


def needs_lock(work):
    """Return whether a function waits for the write lock, which another client holds."""
    with rival() as other, other.transaction(), ThreadPoolExecutor() as threads:
        outcome = threads.submit(impatiently, work).exception()
    assert outcome is None or "database is locked" in str(outcome), outcome
    return outcome is not None


def impatiently(work):
    options = connections.settings["default"].setdefault("OPTIONS", {})
    options["busy_timeout"] = 0.1
    try:
        work()
    finally:
        del options["busy_timeout"]
        connection.close()


def value():
    return Item.objects.get().n


def add_one():
    Item.objects.update(n=value() + 1)


def with_options(**options):
    """Return a new connection to the same database."""
    other = connection.copy()
    other.settings_dict["OPTIONS"] = options
    return other


# Blocks.


def yielded_block_may_write():
    with transaction.atomic():
        assert value() == 0
        rival_runs(UNRELATED)
        add_one()
        assert_firm()
    assert value() == 1


def conflict_says_why():
    for write in (
        add_one,
        Item.objects.select_for_update().get,
        lambda: connection.cursor().executemany("UPDATE shop_item SET n = %s", [[1], [2]]),
    ):
        before, text = value(), f"database is locked.*yielded the lock.*{WAYS_OUT}"
        with pytest.raises(OperationalError, match=text) as raised, transaction.atomic():
            value()
            rival_runs(CHANGE)
            write()
        assert raised.value.__cause__.sqlite_errorname == "SQLITE_BUSY_SNAPSHOT"
        assert value() == before + 10


def caught_conflict_stays():
    """The block can read on. It cannot write, even after the row has changed back."""
    refused = partial(pytest.raises, OperationalError, match=WAYS_OUT)
    with transaction.atomic(), connection.cursor() as cursor:
        assert value() == 0
        rival_runs(CHANGE)
        with refused(), transaction.atomic():
            add_one()
        assert value() == 0

        rival_runs("UPDATE shop_item SET n = 0")
        with refused():
            cursor.execute(UNRELATED)
        with refused():
            cursor.executemany("INSERT INTO log VALUES (%s)", [[1], [2]])
    assert connection.cursor().execute("SELECT * FROM log").fetchall() == []

    transaction.atomic(add_one)()
    assert value() == 1


def firm_lock_stays():
    locked = Item.objects.select_for_update
    for step in (
        add_one,
        locked().get,
        locked(nowait=True, of=["self"], no_key=True).get,
        locked(skip_locked=True).first,
        Item.objects.filter(id__in=locked()).count,
    ):
        with transaction.atomic():
            step()
            assert_firm()

    # Outside a block, it is a plain query, as on SQLite.
    assert not needs_lock(locked(nowait=True).get)


def lock_is_not_counted_as_a_query():
    with CaptureQueriesContext(connection) as captured, transaction.atomic():
        Item.objects.select_for_update().get()
    assert [query["sql"].split()[0] for query in captured] == ["BEGIN", "SELECT", "COMMIT"]


def own_blocks_are_firm():
    with connection.schema_editor():
        assert_firm()
    with connection.schema_editor(atomic=False), transaction.atomic():
        assert_firm()
    run_atomic(assert_firm)


def run_atomic_retries_a_conflict():
    """The work has a block on an alias of another database."""
    runs = []
    connections["other"].settings_dict["NAME"] += "-other"

    def work():
        with transaction.atomic():
            runs.append(value())
            if len(runs) == 1:
                rival_runs(CHANGE)
            add_one()

    run_atomic(work, using="other")
    assert (runs, value()) == ([0, 10], 11)


def block_without_autocommit():
    """As on SQLite, a block that has begun the transaction also commits it."""

    def read_in_block():
        transaction.set_autocommit(False)
        transaction.atomic(value)()

    assert needs_lock(read_in_block)

    transaction.set_autocommit(False)
    with pytest.raises(OperationalError, match="yielded the lock"), transaction.atomic():
        value()
        rival_runs(CHANGE)
        add_one()
    transaction.atomic(add_one)()
    rival_runs(CHANGE)

    add_one()
    transaction.atomic(add_one)()
    transaction.rollback()
    transaction.set_autocommit(True)
    assert value() == 21


def reader_needs_no_lock():
    def read():
        connections["default"] = with_options(init_command="PRAGMA query_only = ON", timeout=0)
        with transaction.atomic():
            assert Item.objects.select_for_update().get().n == 0

    assert not needs_lock(read)


def credential_needs_no_lock():
    connections["other"] = with_options(secret=os.environ["READ_ONLY_CREDENTIAL"])
    with transaction.atomic("other"):
        assert Item.objects.using("other").select_for_update().get().n == 0


def second_alias_reads_inside_a_block_that_writes():
    items = Item.objects.using("other")
    with transaction.atomic():
        add_one()
        with transaction.atomic("other"):
            assert items.get().n == 0
            with pytest.raises(OperationalError, match="this thread holds the write lock"):
                items.update(n=7)
    assert value() == 1


def waits():
    for options, seconds in (
        ({}, 25),
        ({"transaction_mode": None}, 25),
        ({"timeout": 3}, 3),
        ({"busy_timeout": 2}, 2),
        ({"transaction_mode": "IMMEDIATE"}, 5),
        ({"transaction_mode": "CONCURRENT"}, 5),
    ):
        cursor = with_options(**options).cursor()
        assert cursor.execute("PRAGMA busy_timeout").fetchone() == (seconds * 1000,), options


def writer_outwaits_the_node():
    """The node's own timeout is 5 s."""
    with rival() as other, ThreadPoolExecutor() as threads:
        with other.transaction():
            other.execute(CHANGE)
            order = threads.submit(transaction.atomic(add_one))
            with pytest.raises(TimeoutError):
                order.result(7)
        order.result()
    assert value() == 11


# Requests.


def last_ticket_is_sold_once():
    """No request fails or runs twice."""
    start, runs = threading.Barrier(4), []

    def buy():
        runs.append(value())
        if runs[-1] == 0:
            time.sleep(0.05)  # the payment
            add_one()

    def customer():
        start.wait()
        request("POST", buy)

    with ThreadPoolExecutor(4) as threads:
        for done in [threads.submit(customer) for _ in range(4)]:
            done.result()
    assert (runs, value()) == ([0, 1, 1, 1], 1)


def report_yields_and_keeps_its_snapshot():
    def report():
        assert value() == 0
        rival_runs(CHANGE)
        assert value() == 0

    request("POST", report)
    assert value() == 10


def page_takes_no_lock():
    for method in "GET", "HEAD", "OPTIONS":
        assert not needs_lock(partial(request, method, transaction.atomic(value)))
    for method in "POST", "PUT", "DELETE":
        assert needs_lock(partial(request, method, value))


def page_has_the_lock():
    assert needs_lock(partial(request, "GET", value))


def page_may_write():
    def page():
        value()
        rival_runs(UNRELATED)
        add_one()

    request("GET", page)
    assert value() == 1


def page_explains_its_conflict():
    def page(write):
        value()
        rival_runs(CHANGE)
        write()

    def catch_and_go_on():
        with contextlib.suppress(OperationalError), transaction.atomic():
            add_one()
        rival_runs("UPDATE shop_item SET n = n - 10")
        connection.cursor().execute(UNRELATED)

    for write in add_one, Item.objects.select_for_update().get:
        with pytest.raises(OperationalError, match=f"GET, HEAD or OPTIONS.*{WAYS_OUT}"):
            request("GET", partial(page, write))

    # On a follower's machine, the conflict has ended the transaction.
    with pytest.raises((OperationalError, transaction.TransactionManagementError)):
        request("GET", partial(page, catch_and_go_on))
    assert value() == 20
    assert connection.cursor().execute("SELECT * FROM log").fetchall() == []


def page_locks_for_update():
    def page():
        value()
        Item.objects.select_for_update().get()
        assert_firm()
        add_one()

    request("GET", page)
    assert value() == 1


def pages_with_a_cache_in_the_database_take_turns():
    backend = {"BACKEND": "django.core.cache.backends.db.DatabaseCache", "LOCATION": "cache"}
    with override_settings(CACHES={"default": backend}):
        call_command("createcachetable")

        # Each page finds an expired entry, and deletes it.
        def page():
            cache.get_or_set("menu", value, timeout=-1)
            value()

        with ThreadPoolExecutor(4) as visitors:
            list(visitors.map(lambda _: request("GET", page), range(40)))
        assert needs_lock(partial(request, "GET", value))


def page_locks_for_update_without_the_request():
    # Upstream and 0.4.0 ignore the request for the lock, as any node ignores this PRAGMA.
    with mock.patch("dqlite.django._transactions.modes.TAKE_WRITE_LOCK", "PRAGMA unknown"):
        page_locks_for_update()


def only_the_block_of_a_page_is_deferred():
    own_block = transaction.atomic(value)
    assert needs_lock(partial(request, "GET", own_block, "exempt"))
    assert needs_lock(partial(request, "GET", partial(transaction.on_commit, own_block)))

    def block_after_page():
        request("GET", value)
        own_block()

    assert needs_lock(block_after_page)


def page_stays_on_its_machine():
    """Once the node has joined, the connection of a page has no session with the leader."""
    leader_sessions = []

    def page():
        assert transaction.atomic(value)() == value() == 0
        leader_sessions.append(connection.connection._core.leader_session)  # noqa: SLF001

    with dqlite.Client(DATABASE["HOST"]) as client:
        assert client.leader().address != DATABASE["OPTIONS"]["node"]["address"]

    deadline = time.monotonic() + 60
    while leader_sessions[-3:] != [None] * 3:
        assert time.monotonic() < deadline
        connection.close()
        request("GET", page)
        time.sleep(0.1)


if __name__ == "__main__":
    with connection.schema_editor() as editor:
        editor.create_model(Item)
        editor.execute("CREATE TABLE log (x)")

    for check in CHECKS:
        connection.cursor().execute("DELETE FROM log")
        Item.objects.all().delete()
        Item.objects.create()
        globals()[check]()
