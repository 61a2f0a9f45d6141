"""Requests behind `RetryMiddleware`, beside another client. Usage: retried.py HOST MODE"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import logging
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from typing import Any
from unittest import TestCase, mock

import django
import pytest
from django.conf import settings
from django.core.files.uploadedfile import SimpleUploadedFile
from django.core.handlers.asgi import ASGIHandler
from django.db import OperationalError, connection, connections, transaction
from django.http import HttpResponse
from django.test import Client, override_settings
from django.urls import path

import dqlite
from dqlite.testing import free_addresses

HOST, MODE = sys.argv[1:]

settings.configure(
    DATABASES={
        # With ATOMIC_REQUESTS, the first database has the innermost block.
        "inner": {"ENGINE": "dqlite.django", "NAME": "inner", "HOST": HOST},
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
        "lost": {
            "ENGINE": "dqlite.django",
            "NAME": "lost",
            "HOST": free_addresses(1)[0],
            "OPTIONS": {"connect_timeout": 0.1},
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

    # The node releases the lock a moment later, and no connection here waits for a lock.
    while True:
        with contextlib.suppress(dqlite.BusyError):
            other.executescript("BEGIN IMMEDIATE; ROLLBACK")
            return
        time.sleep(0.01)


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


def repeated_post_is_a_warning() -> None:
    """A GET should have no effects, so its retry is only information."""
    for method, level in ("POST", "WARNING"), ("GET", "INFO"):
        prepare(write_beside_rival)
        with TestCase().assertLogs("dqlite.django") as logs:
            Client().generic(method, "/atomic")
        assert [it.levelname for it in logs.records] == [level]


def failover_is_retried() -> None:
    """That holds also if the view has caught the error."""

    def catch(_: Any) -> None:
        with contextlib.suppress(OperationalError):
            fail_over_once()

    for work, view in ((fail_over_once, "/plain"), (fail_over_once, "/atomic"), (catch, "/atomic")):
        send(work, view)
        assert (len(runs), logged()) == (2, 1)


def run_atomic_that_only_reads_is_no_effect() -> None:
    """It uses `on_commit` itself."""
    from dqlite.django.retry import run_atomic  # noqa: PLC0415 - needs the settings

    send(lambda _: (run_atomic(run, "SELECT 1"), fail_over_once()), "/plain")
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


def failed_search_for_the_leader_is_not_retried() -> None:
    """The request has waited for `connect_timeout` already."""

    def work(_: Any) -> None:
        run("SELECT 1", "lost")

    with pytest.raises(OperationalError, match="leader"):
        send(work, "/plain")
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


def sent_once(work: Callable[[Any], object], **arguments: Any) -> None:
    """Check that a failover after the work ends the request."""
    with pytest.raises(OperationalError, match="lost"):
        send(lambda request: (work(request), fail_over_once()), "/plain", **arguments)
    assert len(runs) == 1


def any_use_of_another_backend_is_an_effect() -> None:
    """A SELECT may call a function that writes."""

    def call_procedure(_: Any) -> None:
        with connections["foreign"].cursor() as cursor, contextlib.suppress(AttributeError):
            cursor.callproc("write")  # SQLite has no procedures

    sent_once(lambda _: transaction.on_commit(lambda: None, "foreign"))
    sent_once(lambda _: run("SELECT 1", "foreign"))
    sent_once(call_procedure)


def aliases_of_the_request_are_watched() -> None:
    """The second request finds the connection open, but not in the settings."""

    def write(model: str, _: Any) -> None:
        alias = f"like_{model}"
        with mock.patch.dict(connections.settings, {alias: connections.settings[model]}):
            run("CREATE TABLE IF NOT EXISTS t (x)", alias)

    for model in ("inner", "foreign"):
        sent_once(partial(write, model))
        sent_once(partial(write, model))
        connections[f"like_{model}"].close()


def alias_for_reading_takes_no_lock() -> None:
    """One alias shares the database with the writer. The other cannot write."""

    def work(_: Any) -> None:
        with transaction.atomic():
            write_beside_rival()
        with transaction.atomic("same"), transaction.atomic("reading"):
            run("SELECT n FROM counter", "same")
            run("INSERT INTO log VALUES (2)")

    same = {**connections.settings["default"], "ATOMIC_REQUESTS": False}
    options = {"transaction_mode": MODE, "init_command": "PRAGMA query_only = ON"}
    reading = {**same, "NAME": "reading", "OPTIONS": options}
    with mock.patch.dict(connections.settings, same=same, reading=reading):
        send(work, "/plain")
        connections["same"].close()
        connections["reading"].close()
    assert (len(runs), logged()) == (2, 2)


def executemany_makes_a_shared_alias_a_writer() -> None:
    """The request cannot run again after its first commit, so its next block needs the lock."""

    def work(_: Any) -> str:
        with connection.cursor() as cursor:
            cursor.executemany("INSERT INTO log VALUES (%s)", [[1], [2]])
        with transaction.atomic():
            return write_beside_rival()

    same = {**connections.settings["default"], "ATOMIC_REQUESTS": False}
    with mock.patch.dict(connections.settings, same=same):
        send(work, "/plain")
    assert (runs, logged()) == (["locked"], 3)


def commit_without_a_write_is_no_effect() -> None:
    """With ATOMIC_REQUESTS, the inner database commits before the outer one has its conflict."""

    def write_many(_: Any) -> None:
        with connections["inner"].cursor() as cursor:
            cursor.executemany("INSERT INTO t VALUES (%s)", [[1], [2]])

    run("CREATE TABLE IF NOT EXISTS t (x)", "inner")
    with mock.patch.dict(connections.settings["inner"], ATOMIC_REQUESTS=True):
        send(lambda _: (run("SELECT * FROM t", "inner"), write_beside_rival())[1])
    assert (runs[1:], logged()) == (["locked"], 1)

    sent_once(write_many)
    sent_once(transaction.atomic("inner")(write_many))


def any_exception_after_a_failure_is_retried() -> None:
    """The causes of the exception need not lead to the failure, as in an exception group."""

    def replace_error(_: Any) -> None:
        try:
            fail_over_once()
        except OperationalError:
            raise LookupError from None

    def go_on(_: Any) -> None:
        with contextlib.suppress(OperationalError), transaction.atomic(savepoint=False):
            run("INSERT INTO log VALUES (1)")
            if len(runs) == 1:
                lose_session()
            run("SELECT 1")
        run("SELECT 1")

    for work, view in ((replace_error, "/plain"), (go_on, "/atomic")):
        send(work, view)
        assert (len(runs), logged()) == (2, 1)

    with pytest.raises(ZeroDivisionError):
        send(lambda _: 1 / 0)
    assert len(runs) == 1


class ErrorPage:
    """A middleware that answers each exception."""

    def __init__(self, get_response: Any) -> None:
        """Wrap the view."""
        self.get_response = get_response

    def __call__(self, request: Any) -> Any:
        """Pass the request on."""
        return self.get_response(request)

    def process_exception(self, *_: Any) -> HttpResponse:
        """Hide the exception from earlier middleware."""
        return HttpResponse(status=503)


def audit(get_response: Any) -> Any:
    """Return a middleware that writes for each response."""
    return lambda request: (get_response(request), run("INSERT INTO log VALUES (2)"))[0]


def other_middleware_sees_the_failed_run() -> None:
    """An error page does not prevent the retry. A write does, unless its middleware comes first."""
    (retry,) = settings.MIDDLEWARE
    with override_settings(MIDDLEWARE=[retry, f"{__name__}.ErrorPage"]):
        send(write_beside_rival)
    assert (runs[1:], logged()) == (["locked"], 1)

    with override_settings(MIDDLEWARE=[f"{__name__}.audit", retry]):
        send(write_beside_rival)
    assert (runs[1:], logged()) == (["locked"], 2)

    with (
        override_settings(MIDDLEWARE=[retry, f"{__name__}.audit"]),
        mock.patch.object(logging.getLogger("dqlite.django"), "warning") as warning,
        pytest.raises(OperationalError, match="is locked"),
    ):
        send(write_beside_rival)
    assert (len(runs), logged(), warning.call_count) == (1, 1, 1)


def client_error_after_a_failure_is_retried() -> None:
    """A handler may answer a conflict with status 409."""
    with (
        override_settings(MIDDLEWARE=[*settings.MIDDLEWARE, f"{__name__}.ErrorPage"]),
        mock.patch.object(ErrorPage, "process_exception", return_value=HttpResponse(status=409)),
    ):
        send(write_beside_rival)
    assert (runs[1:], logged()) == (["locked"], 1)


def session_in_a_cache_is_written_once() -> None:
    """No rollback reaches the cache."""
    with override_settings(
        MIDDLEWARE=[*settings.MIDDLEWARE, "django.contrib.sessions.middleware.SessionMiddleware"],
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
    ):
        sent_once(lambda request: request.session.cycle_key())
        sent_once(lambda request: request.session.save())
        sent_once(lambda request: request.session.delete())


def task_of_a_failed_run_cannot_write() -> None:
    """A task has the context of the run that has started it."""
    contexts = []

    def work(_: Any) -> None:
        contexts.append(contextvars.copy_context())
        fail_over_once()

    send(work, "/plain")
    with pytest.raises(OperationalError, match="runs it again"):
        contexts[0].run(run, "INSERT INTO log VALUES (2)")
    assert (len(runs), logged()) == (2, 1)


def parse_form(get_response: Any) -> Any:
    """Return a middleware that reads the form."""
    return lambda request: (request.POST, get_response(request))[1]


def closed_upload_is_not_retried() -> None:
    """The second run could not read it."""
    form = {"file": SimpleUploadedFile("a.txt", b"text")}
    with override_settings(MIDDLEWARE=[f"{__name__}.parse_form", *settings.MIDDLEWARE]):
        sent_once(lambda request: request.FILES["file"].close(), data=form)


def manual_transaction_is_retried_with_the_lock() -> None:
    """That holds also for a connection that never has autocommit."""

    def commit(_: Any) -> str:
        try:
            run("INSERT INTO log VALUES (1)")
            state = write_beside_rival()
            if len(runs) == 1 and state == "locked":  # DEFERRED has no conflict after a write
                lose_session()
            transaction.commit()
        finally:
            transaction.rollback()
        return state

    def switch_and_commit(request: Any) -> str:
        transaction.set_autocommit(False)
        try:
            return commit(request)
        finally:
            transaction.set_autocommit(True)

    send(switch_and_commit, "/plain")
    assert (runs[1:], logged()) == (["locked"], 2)

    connection.close()
    with mock.patch.dict(connection.settings_dict, AUTOCOMMIT=False):
        send(commit, "/plain")
    connection.close()
    assert (runs[1:], logged()) == (["locked"], 2)


def open_transaction_is_not_continued() -> None:
    """The second run would add its write to that of the first."""

    def write(_: Any) -> None:
        transaction.set_autocommit(False, "inner")
        run("INSERT INTO t VALUES (1)", "inner")

    sent_once(write)
    connections["inner"].close()


def raw_input_is_read_once() -> None:
    """The second run would find it empty."""
    arguments = {"data": b"body", "content_type": "text/plain"}
    sent_once(lambda request: request.META["wsgi.input"].read(), **arguments)
    sent_once(lambda request: request.environ["wsgi.input"].readline(), **arguments)


def replaced_body_is_discarded() -> None:
    """A middleware that decodes the body must not decode it twice."""

    def decode(request: Any) -> bytes:
        request._body = request.body[1:]  # noqa: SLF001 - as such middleware does
        fail_over_once()
        return request.body

    send(decode, "/plain", data=b"body", content_type="text/plain")
    assert runs[1:] == [b"body"[1:]]


def body_of_python_3_10_is_read() -> None:
    """Its temporary files have no `seekable`."""
    missing = mock.PropertyMock(side_effect=AttributeError)
    prepare(lambda request: (request.read(), write_beside_rival())[0])
    with mock.patch.object(tempfile.SpooledTemporaryFile, "seekable", missing, create=True):
        assert asyncio.run(send_by_asgi(b"body")) == 200
    assert runs[1:] == [b"body"]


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
    repeated_post_is_a_warning()
    failover_is_retried()
    run_atomic_that_only_reads_is_no_effect()
    attempts_are_limited()
    timeout_of_the_lock_is_not_retried()
    failed_search_for_the_leader_is_not_retried()
    unknown_outcome_is_not_retried()
    request_with_effects_is_not_retried()
    any_use_of_another_backend_is_an_effect()
    aliases_of_the_request_are_watched()
    alias_for_reading_takes_no_lock()
    executemany_makes_a_shared_alias_a_writer()
    commit_without_a_write_is_no_effect()
    any_exception_after_a_failure_is_retried()
    other_middleware_sees_the_failed_run()
    client_error_after_a_failure_is_retried()
    session_in_a_cache_is_written_once()
    task_of_a_failed_run_cannot_write()
    closed_upload_is_not_retried()
    manual_transaction_is_retried_with_the_lock()
    open_transaction_is_not_continued()
    raw_input_is_read_once()
    replaced_body_is_discarded()
    body_of_python_3_10_is_read()
    each_run_reads_the_whole_body()
    connections.close_all()
    other.close()


if __name__ == "__main__":
    main()
