"""Requests behind `RetryMiddleware`, beside another client. Usage: retried.py HOST MODE"""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

import django
import pytest
from django.conf import settings
from django.core.files.uploadedfile import SimpleUploadedFile
from django.core.handlers.asgi import ASGIHandler
from django.db import OperationalError, connection, connections, transaction
from django.http import HttpResponse
from django.test import Client
from django.urls import path

import dqlite

HOST, MODE = sys.argv[1:]

settings.configure(
    DATABASES={
        "default": {
            "ENGINE": "dqlite.django",
            "NAME": "app",
            "HOST": HOST,
            "ATOMIC_REQUESTS": True,
            "OPTIONS": {
                "transaction_mode": MODE,
                "busy_timeout": 0,
                "init_command": "PRAGMA cache_size = -600",
            },
        },
        "foreign": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
    },
    MIDDLEWARE=["dqlite.django.middleware.RetryMiddleware"],
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    FILE_UPLOAD_MAX_MEMORY_SIZE=1000,
    LOGGING_CONFIG=None,
)
django.setup()

other = dqlite.connect(f"dqlite://{HOST}/app", busy_timeout=0)
works: list[Callable[[Any], object]] = []
runs: list[object] = []
"""What each run of the present request has returned."""


def atomic_view(request: Any) -> HttpResponse:
    """Run the present work."""
    runs.append(None)
    runs[-1] = works[-1](request)
    return HttpResponse()


@transaction.non_atomic_requests
def plain_view(request: Any) -> HttpResponse:
    """Run the present work without a transaction."""
    return atomic_view(request)


urlpatterns = [path("atomic", atomic_view), path("plain", plain_view)]


def prepare(work: Callable[[Any], object]) -> None:
    """Choose the work of the next request. Its first query is new, so the node learns nothing."""
    works.append(work)
    runs.clear()
    other.execute("DELETE FROM log")


def send(work: Callable[[Any], object], view: str = "/atomic", **arguments: Any) -> None:
    """Send a request. The client raises each error that Django reports."""
    prepare(work)
    assert Client().post(view, **arguments).status_code == 200


def run(sql: str, alias: str = "default") -> Any:
    """Run a statement on a connection of Django."""
    with connections[alias].cursor() as cursor:
        return cursor.execute(sql).fetchall()


def logged() -> int:
    """Return the number of committed writes."""
    return other.fetchval("SELECT count(*) FROM log")


def write_beside_rival(_: Any = None) -> str:
    """Read and write, with a conflict unless the block has the lock."""
    run(f"SELECT n AS n{len(works)} FROM counter")
    try:
        other.execute("UPDATE counter SET n = n + 1")
    except dqlite.BusyError:
        state = "locked"
    else:
        state = "not locked"
    run("INSERT INTO log VALUES (1)")
    return state


def fail_over_once(_: Any = None) -> None:
    """Lose the transaction in the first run."""
    with transaction.atomic():
        run("INSERT INTO log VALUES (1)")
        if len(runs) == 1:
            lose_session()


def lose_session() -> None:
    """End the session as a failover does."""
    connection.connection._core.session.terminate()  # noqa: SLF001 - nothing public does


def conflict_is_retried_with_the_lock() -> None:
    """The request commits once, and calls its function of `on_commit` once."""
    hooks = []

    def work(request: Any) -> str:
        assert not hasattr(request, "cached")
        request.cached = True
        transaction.on_commit(lambda: hooks.append(len(runs)))
        return write_beside_rival()

    connection.close()
    send(work)
    assert (runs[1:], hooks, logged()) == (["locked"], [2], 1)


def failover_is_retried() -> None:
    """That holds also if the view has caught the error."""

    def catch(_: Any) -> None:
        with contextlib.suppress(OperationalError):
            fail_over_once()

    for work, view in ((fail_over_once, "/plain"), (fail_over_once, "/atomic"), (catch, "/atomic")):
        send(work, view)
        assert (len(runs), logged()) == (2, 1)


def attempts_are_limited() -> None:
    """The error of the last run is reported."""
    with pytest.raises(OperationalError, match="lost"):
        send(lambda _: (run("INSERT INTO log VALUES (1)"), lose_session()))
    assert (len(runs), logged()) == (8, 0)


def timeout_of_the_lock_is_not_retried() -> None:
    """Another run would only make the queue longer."""

    def work(_: Any) -> None:
        other.execute("BEGIN IMMEDIATE")
        run("INSERT INTO log VALUES (1)")

    with pytest.raises(OperationalError, match="is locked"):
        send(work)
    other.execute("ROLLBACK")
    assert len(runs) == 1


def unknown_outcome_is_not_retried() -> None:
    """The node commits, but its answer is lost."""
    core = connection.connection._core  # noqa: SLF001 - no public call loses an answer
    attempt = core._attempt  # noqa: SLF001 - as above

    async def lose_answer(projection: Any, sql: str, *rest: Any) -> Any:
        answer = await attempt(projection, sql, *rest)
        if sql.startswith("INSERT") and not core.in_transaction:
            raise dqlite.ConnectionLostError(sql, outcome="unknown")
        if sql == "COMMIT":
            raise dqlite.AmbiguousCommitError(sql, outcome="unknown")
        return answer

    def catch_and_fail(_: Any) -> None:
        with contextlib.suppress(OperationalError):
            run("INSERT INTO log VALUES (1)")
        fail_over_once()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(core), "_attempt", lose_only_on(core, lose_answer))
        insert = lambda _: run("INSERT INTO log VALUES (1)")  # noqa: E731 - one of three works
        for work, view in ((insert, "/atomic"), (insert, "/plain"), (catch_and_fail, "/plain")):
            with pytest.raises(OperationalError):
                send(work, view)
            assert (len(runs), logged()) == (1, 1)


def lose_only_on(core: Any, replacement: Any) -> Any:
    """Return a method that calls the replacement only for this executor."""
    original = type(core)._attempt  # noqa: SLF001 - see the caller
    return lambda self, *rest: replacement(*rest) if self is core else original(self, *rest)


def request_with_effects_is_not_retried() -> None:
    """Its later blocks take the lock, so that they have no conflict."""
    effects = [
        partial(run, "UPDATE counter SET n = 0"),
        transaction.atomic(partial(run, "UPDATE counter SET n = 0")),
        partial(transaction.on_commit, lambda: None),
        lambda: connection.connection.queue("mail").put("hello"),
        partial(run, "CREATE TABLE IF NOT EXISTS t (x)", "foreign"),
    ]
    for effect in effects:
        send(
            lambda _, first=effect: (first(), transaction.atomic(write_beside_rival)())[1], "/plain"
        )
        assert runs == ["locked"]

        with pytest.raises(OperationalError, match="lost"):
            send(lambda _, first=effect: (first(), fail_over_once()), "/plain")
        assert len(runs) == 1


def each_run_reads_the_whole_body() -> None:
    """The first run may have read all of it, or a part."""
    body = b"one line\n" * 500
    seen = []

    def reading(read: Callable[[Any], object]) -> Callable[[Any], object]:
        seen.clear()
        return lambda request: (seen.append(read(request)), write_beside_rival())

    for read in (
        lambda request: request.body,
        lambda request: request.read(),
        lambda request: request.read(13) if len(runs) == 1 else b"".join(request),
        lambda request: request.readline() if len(runs) == 1 else request.body,
    ):
        send(reading(read), data=body, content_type="text/plain")
        assert seen[1:] == [body]

    form = {"name": "Ada", "file": SimpleUploadedFile("a.txt", body)}
    send(reading(lambda request: (request.POST["name"], request.FILES["file"].read())), data=form)
    assert seen == [("Ada", body)] * 2

    for read in (lambda request: request.body, lambda request: request.read()):
        prepare(reading(read))
        assert asyncio.run(send_by_asgi(body)) == 200
        assert (seen, logged()) == ([body] * 2, 1)


async def send_by_asgi(body: bytes) -> int:
    """Return the status of the response."""
    received: asyncio.Queue[Any] = asyncio.Queue()
    sent: asyncio.Queue[Any] = asyncio.Queue()
    received.put_nowait({"type": "http.request", "body": body})
    await ASGIHandler()(
        {"type": "http", "method": "POST", "path": "/atomic"}, received.get, sent.put
    )
    return sent.get_nowait()["status"]


def main() -> None:
    """Run all checks."""
    other.executescript("CREATE TABLE counter AS SELECT 0 AS n; CREATE TABLE log (x)")
    conflict_is_retried_with_the_lock()
    failover_is_retried()
    attempts_are_limited()
    timeout_of_the_lock_is_not_retried()
    unknown_outcome_is_not_retried()
    request_with_effects_is_not_retried()
    each_run_reads_the_whole_body()
    connections.close_all()
    other.close()


if __name__ == "__main__":
    main()
