"""How often the usual work of web applications has conflicts, in the worst case.

Eight processes begin each round together, and pause for 1 ms after each statement. Each cell has a
new database, so the node learns anew. The first second is not counted. Then the cells of a row take
turns. Nothing retries. The table has the median rate of the turns, and the share of
failures among all their calls.
"""

from __future__ import annotations

import argparse
import gc
import io
import itertools
import multiprocessing
import random
import statistics
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from multiprocessing.sharedctypes import Synchronized
from multiprocessing.synchronize import Barrier
from pathlib import Path
from typing import Any, NamedTuple

import django
import sqlalchemy as sa
from django.conf import settings
from measure import digits
from sqlalchemy import orm
from sqlalchemy.dialects.sqlite import insert

import dqlite
import dqlite.sqlalchemy.sqlite
from dqlite.testing import Cluster, free_addresses

CLIENTS = 8
ROWS = 100
PAUSE_S = 0.001
LEARNING_S = 1.0
ROUND_TIMEOUT_S = 60

settings.configure(
    DATABASES={"default": {"ENGINE": "dqlite.django", "NAME": "none", "CONN_MAX_AGE": None}},
    INSTALLED_APPS=[
        f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "sessions")
    ],
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    ALLOWED_HOSTS=["testserver"],
    ROOT_URLCONF=__name__,
    SECRET_KEY=uuid.uuid4().hex,
    DEBUG_PROPAGATE_EXCEPTIONS=True,
    LOGGING_CONFIG=None,
)
django.setup()

# ruff: noqa: E402 - these modules need the settings
from django.apps import apps
from django.contrib import admin
from django.contrib.auth.models import User
from django.contrib.contenttypes.models import ContentType
from django.contrib.messages.storage.cookie import CookieStorage
from django.contrib.sessions.backends.db import SessionStore
from django.core.handlers.wsgi import WSGIHandler
from django.core.paginator import Paginator
from django.db import OperationalError, connection, models
from django.db.models.functions import Now
from django.db.transaction import atomic
from django.http import HttpResponse
from django.test import RequestFactory
from django.urls import path


class Tag(models.Model):  # noqa: DJ008 - never shown
    name = models.TextField(unique=True)

    class Meta:
        app_label = "auth"
        db_table = "tag"


class Article(models.Model):  # noqa: DJ008 - never shown
    views = models.IntegerField(default=0)
    tags = models.ManyToManyField(Tag)

    class Meta:
        app_label = "auth"  # the admin needs an installed application
        db_table = "article"


class Comment(models.Model):  # noqa: DJ008 - never shown
    article = models.ForeignKey(Article, models.CASCADE)
    at = models.DateTimeField(db_default=Now())

    class Meta:
        app_label = "auth"
        db_table = "comment"


class Base(orm.DeclarativeBase):
    pass


class MappedTag(Base):
    __tablename__ = "tag"
    id = sa.Column(sa.Integer, primary_key=True)
    name = sa.Column(sa.Text)


class MappedComment(Base):
    __tablename__ = "comment"
    id = sa.Column(sa.Integer, primary_key=True)
    article_id = sa.Column(sa.ForeignKey("article.id"))


class MappedArticle(Base):
    __tablename__ = "article"
    id = sa.Column(sa.Integer, primary_key=True)
    views = sa.Column(sa.Integer, default=0)
    comments = orm.relationship(MappedComment)


class Turn(NamedTuple):
    """What the work of one client in one round depends on."""

    round: int
    client: int

    @property
    def new_key(self) -> str:
        return f"new {self.round}"


def any_row() -> int:
    return random.randint(1, ROWS)


@atomic
def insert_with_child(_: Turn) -> None:
    Comment.objects.create(article=Article.objects.create())


@atomic
def count_unread(_: Turn) -> None:
    Article.objects.filter(pk=1).update(views=models.F("views") + 1)


@atomic
def lock_first(_: Turn) -> None:
    article = Article.objects.select_for_update().get(pk=1)
    article.views += 1
    article.save()


@atomic
def only_paginate(_: Turn) -> None:
    list(Paginator(Article.objects.order_by("-pk"), 10).page(1))


@atomic
def change_any(_: Turn) -> None:
    article = Article.objects.get(pk=any_row())
    article.views += 1
    article.save()


@atomic
def load_and_count(turn: Turn) -> None:
    Article.objects.get(pk=1)
    count_unread(turn)


@atomic
def load_and_lock(turn: Turn) -> None:
    Article.objects.get(pk=1)
    lock_first(turn)


@atomic
def get_or_create(turn: Turn) -> None:
    Tag.objects.get_or_create(name=turn.new_key)


def without_atomic(turn: Turn) -> None:
    tag, _ = Tag.objects.get_or_create(name=turn.new_key)
    Article(pk=1).tags.add(turn.round % ROWS + 1)
    tag.delete()


@atomic
def paginate_and_write(turn: Turn) -> None:
    if turn.client % 2:
        only_paginate(turn)
        Comment.objects.create(article_id=1)
    else:
        Article.objects.create()


@atomic
def read_session(turn: Turn) -> None:
    SessionStore(f"session-{turn.client // 4}").get("user")
    Comment.objects.create(article_id=1)


def read_and_save_session(turn: Turn) -> None:
    """As with ATOMIC_REQUESTS, Django's middleware saves the session after the transaction."""
    read_session(turn)
    if turn.client % 4 == turn.round % 4:
        session = SessionStore(f"session-{turn.client // 4}")
        session["round"] = turn.round
        session.save()


@atomic
def save_in_admin(turn: Turn) -> None:
    """The block stands for ATOMIC_REQUESTS. The admin's own block would take the lock."""
    request: Any = RequestFactory().post("/", {"views": turn.round * CLIENTS + turn.client})
    request.user = User(pk=1, is_superuser=True, is_staff=True)
    request._messages = CookieStorage(request)  # noqa: SLF001 - as Django's middleware does
    request.csrf_processing_done = True
    response = admin.site.get_model_admin(Article).change_view(request, "1")
    assert response.status_code == 302


def mapped_change_any(session: orm.Session, _: Turn) -> None:
    session.get_one(MappedArticle, any_row()).views += 1


def mapped_load_and_count(session: orm.Session, _: Turn) -> None:
    session.get_one(MappedArticle, 1).views = MappedArticle.views + 1


def mapped_get_or_create(session: orm.Session, turn: Turn) -> None:
    if session.scalar(sa.select(MappedTag).filter_by(name=turn.new_key)) is None:
        session.add(MappedTag(name=turn.new_key))


def mapped_upsert(session: orm.Session, turn: Turn) -> None:
    session.execute(insert(MappedTag).values(name=turn.new_key).on_conflict_do_nothing())


def mapped_paginate_and_write(session: orm.Session, turn: Turn) -> None:
    if turn.client % 2:
        session.scalar(sa.select(sa.func.count()).select_from(MappedArticle))
        session.scalars(sa.select(MappedArticle).order_by(MappedArticle.id.desc()).limit(10)).all()
        session.add(MappedComment(article_id=1))
    else:
        session.add(MappedArticle())


def mapped_insert_with_child(session: orm.Session, _: Turn) -> None:
    session.add(MappedArticle(comments=[MappedComment()]))


DJANGO: dict[str, Callable[[Turn], None]] = {
    "Django: insert with a child": insert_with_child,
    "Django: a counter that is not read": count_unread,
    "Django: `select_for_update` first": lock_first,
    "Django: only paginate": only_paginate,
    "Django: change one of 100 rows": change_any,
    "Django: load a row, add to its counter": load_and_count,
    "Django: load a row, `select_for_update`": load_and_lock,
    "Django: `get_or_create` of a new key": get_or_create,
    "Django: `get_or_create`, `add`, `delete` outside `atomic()`": without_atomic,
    "Django: paginate and write, beside inserts": paginate_and_write,
    "Django: read a shared session, and write": read_and_save_session,
    "Django: save one row in the admin": save_in_admin,
}
SQLALCHEMY: dict[str, Callable[[orm.Session, Turn], None]] = {
    "SQLAlchemy: insert with a child": mapped_insert_with_child,
    "SQLAlchemy: change one of 100 rows": mapped_change_any,
    "SQLAlchemy: load a row, add to its counter": mapped_load_and_count,
    "SQLAlchemy: get or create a new key": mapped_get_or_create,
    "SQLAlchemy: `DO NOTHING` of a new key": mapped_upsert,
    "SQLAlchemy: paginate and write, beside inserts": mapped_paginate_and_write,
}


class Side(NamedTuple):
    """A column of the table."""

    name: str
    address: str
    mode: str
    consistency: str = "leader"


class Tally(NamedTuple):
    """The calls of one client, or of all, in one turn of the measurement."""

    calls: int
    failures: int
    seconds: float


def view(request: Any) -> HttpResponse:
    DJANGO[request.META["work"]](request.META["turn"])
    return HttpResponse()


admin.site.register(Article, fields=["views"])
urlpatterns = [path("", view), path("admin/", admin.site.urls)]
process: dict[str, Any] = {}
"""What the process of a client keeps between its turns."""


def create_database(side: Side) -> None:
    """Gives Django's connection a new database with its rows."""
    name = uuid.uuid4().hex
    options = {"transaction_mode": side.mode, "consistency": side.consistency}
    connection.settings_dict.update(HOST=side.address, NAME=name, OPTIONS=options)
    with connection.schema_editor() as editor:
        for model in apps.get_models():
            editor.create_model(model)

    with atomic():
        Article.objects.bulk_create(Article() for _ in range(ROWS))
        Tag.objects.bulk_create(Tag(name=number) for number in range(ROWS))
        User.objects.create(username="admin")
        ContentType.objects.clear_cache()
        ContentType.objects.get_for_model(Article)
        for number in range(CLIENTS // 4):
            SessionStore(f"session-{number}").save(must_create=True)


def django_client(work: str) -> Callable[[Turn], None]:
    def pause_after(execute: Any, *statement: Any) -> Any:
        result = execute(*statement)
        time.sleep(PAUSE_S)
        return result

    connection.execute_wrappers.append(pause_after)
    application = WSGIHandler()

    def call(turn: Turn) -> None:
        request = {"REQUEST_METHOD": "POST", "PATH_INFO": "/", "wsgi.input": io.BytesIO()}
        response = application(request | {"work": work, "turn": turn}, lambda *_: None)
        response.close()
        assert response.status_code == 200

    return call


def sqlalchemy_client(work: str, side: Side) -> Callable[[Turn], None]:
    name = connection.settings_dict["NAME"]
    url = f"sqlite+dqlite://{side.address}/{name}?session_mode={side.mode.lower()}"
    engine = sa.create_engine(f"{url}&consistency={side.consistency}")
    sa.event.listen(engine, "after_cursor_execute", lambda *_: time.sleep(PAUSE_S))

    def call(turn: Turn) -> None:
        with orm.Session(engine) as session, session.begin():
            SQLALCHEMY[work](session, turn)

    return call


def start_client(work: str, side: Side, barrier: Barrier, began: Synchronized[float]) -> None:
    call = django_client(work) if work in DJANGO else sqlalchemy_client(work, side)
    process.update(call=call, barrier=barrier, began=began, rounds=itertools.count())


def begin_round() -> float:
    """Waits for the other clients. All get the same time, so they stop after the same round."""
    process["barrier"].wait(ROUND_TIMEOUT_S)
    return process["began"].value


def run_client(seconds: float, client: int) -> Tally:
    calls = failures = 0
    first = now = begin_round()
    while now < first + seconds:
        try:
            process["call"](Turn(next(process["rounds"]), client))
        except (OperationalError, sa.exc.OperationalError) as error:
            if "database is locked" not in str(error):
                raise
            failures += 1
        calls += 1
        now = begin_round()
    return Tally(calls, failures, now - first)


def measure(pool: ProcessPoolExecutor, seconds: float) -> Tally:
    running = [pool.submit(run_client, seconds, client) for client in range(CLIENTS)]
    calls, failures, times = zip(*(one.result() for one in running), strict=True)
    return Tally(sum(calls), sum(failures), times[0])


@contextmanager
def clients(work: str, side: Side) -> Iterator[ProcessPoolExecutor]:
    """Starts the clients on a new database, and lets the node learn."""
    create_database(side)
    # The first call loads modules, which the clients then share.
    if work in DJANGO:
        DJANGO[work](Turn(round=-1, client=0))
    orm.configure_mappers()
    connection.close()
    gc.freeze()

    context = multiprocessing.get_context("fork")
    began = context.Value("d")

    def note_time() -> None:
        began.value = time.monotonic()

    barrier = context.Barrier(CLIENTS, note_time)
    with ProcessPoolExecutor(CLIENTS, context, start_client, (work, side, barrier, began)) as pool:
        measure(pool, LEARNING_S)
        yield pool


def print_row(work: str, sides: list[Side], turns: int, seconds: float) -> None:
    taken: dict[Side, list[Tally]] = {side: [] for side in sides}
    with ExitStack() as stack:
        pools = {side: stack.enter_context(clients(work, side)) for side in sides}
        for turn in range(turns):
            first = turn % len(sides)
            for side in sides[first:] + sides[:first]:
                taken[side].append(measure(pools[side], seconds))

    cells = []
    for tallies in taken.values():
        rate = statistics.median((one.calls - one.failures) / one.seconds for one in tallies)
        # A median would hide a single failure.
        share = sum(one.failures for one in tallies) / sum(one.calls for one in tallies)
        cells.append(f"{digits(rate, '/s')} | {digits(100 * share, ' %')}")
    print(f"| {work} | {' | '.join(cells)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("words", nargs="*", help="measure only the rows with one of these words")
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3, help="of each turn")
    parser.add_argument("--other", type=Path, help="another executable, for one more column")
    parser.add_argument("--fresh", action="store_true", help="one more column, beside a follower")
    given = parser.parse_args()

    with ExitStack() as stack:

        def start(**options: Any) -> str:
            (address,) = free_addresses(1)
            folder = stack.enter_context(tempfile.TemporaryDirectory())
            return stack.enter_context(dqlite.Node(address, folder, **options)).address

        address = start()
        sides = [
            Side("`IMMEDIATE`", address, "IMMEDIATE"),
            Side("`CONCURRENT`", address, "CONCURRENT"),
        ]
        if given.fresh:
            folder = stack.enter_context(tempfile.TemporaryDirectory())
            cluster = stack.enter_context(Cluster(folder))
            near = next(node for node in cluster.nodes if node is not cluster.leader())
            sides.append(Side("`fresh`, follower", near.address, "CONCURRENT", consistency="fresh"))
        if given.other:
            sides.append(Side("other, `CONCURRENT`", start(executable=given.other), "CONCURRENT"))

        print(f"| calls | {' | '.join(f'{side.name} | failed' for side in sides)} |")
        print("|---" * (1 + 2 * len(sides)) + "|")
        for work in (*DJANGO, *SQLALCHEMY):
            if not given.words or any(word in work for word in given.words):
                print_row(work, sides, given.turns, given.seconds)


if __name__ == "__main__":
    main()
