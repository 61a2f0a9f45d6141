"""Django and SQLAlchemy in the worker processes of a web service. `bench/run.py` starts it.

    orm.py django|sqlalchemy|requests URL [--mode MODE] [--seconds S]

`django` and `sqlalchemy` insert two related rows in a transaction. `requests` calls a Django
application with `ATOMIC_REQUESTS` through WSGI. Prints one line of JSON with the results.
"""

from __future__ import annotations

import argparse
import gc
import io
import json
import math
import multiprocessing
import os
import random
import sys
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from typing import Any
from urllib.parse import parse_qsl, urlsplit

PROCESSES = 8
ARTICLES = 10_000
SHARE_OF_WRITERS = 0.1
WARM_UP_CALLS = 10
START_TIMEOUT_S = 20
CONFLICTS = ("database is locked", "could not serialize")
"""The errors that count as failed requests. Any other ends the run."""

Call = Callable[[], tuple[str, bool]]
"""Does one piece of work. Returns "readers" or "writers", and whether it succeeded."""
Application = tuple[Call, Callable[[], None]]
"""Its work, and what closes its connections."""
Record = tuple[str, bool, float]
"""The result of a call, and its latency in milliseconds."""

urlpatterns: list[Any] = []
inherited: dict[str, Any] = {}
"""What the workers get through `fork`."""


def set_up_django(url: str, mode: str | None, **more: Any) -> None:
    import django
    from django.conf import settings

    if url.startswith("postgresql"):
        from psycopg import IsolationLevel

        options = dict(parse_qsl(urlsplit(url).query))
        options |= {"isolation_level": IsolationLevel[mode]} if mode else {}
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}
        database |= {"USER": "postgres", "OPTIONS": options}
    else:
        os.environ["DQLITE_URL"] = url
        name = dict(parse_qsl(urlsplit(url).query))["database"]
        option = "isolation_level" if mode == "READ_COMMITTED" else "transaction_mode"
        database = {"ENGINE": "dqlite.django", "NAME": name, "OPTIONS": {option: mode}}
    settings.configure(
        DATABASES={"default": database | {"CONN_MAX_AGE": None} | more},
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
        ROOT_URLCONF=__name__,
        DEBUG_PROPAGATE_EXCEPTIONS=True,
        LOGGING_CONFIG=None,
    )
    django.setup()


def model(table: str, **fields: Any) -> Any:
    from django.db import models

    meta = type("Meta", (), {"app_label": "bench", "db_table": table})
    return type(table.title(), (models.Model,), {"__module__": __name__, "Meta": meta, **fields})


def django_orders(url: str, mode: str | None) -> Application:
    set_up_django(url, mode)
    from django.db import connections, models, transaction

    orders = model("orders", customer=models.IntegerField()).objects
    lines = model("lines", order_id=models.IntegerField(), article=models.TextField()).objects

    def call() -> tuple[str, bool]:
        with transaction.atomic():
            order = orders.create(customer=random.randrange(100_000))
            lines.create(order_id=order.id, article="tea")
        return "writers", True

    return call, connections.close_all


def django_requests(url: str, mode: str | None) -> Application:
    """A blog. Readers get an article and its comments; writers read it and add a comment."""
    set_up_django(url, mode, ATOMIC_REQUESTS=True)
    from django.core.handlers.wsgi import WSGIHandler
    from django.db import OperationalError, connections, models
    from django.http import JsonResponse
    from django.urls import path

    articles = model("articles", text=models.TextField(), comments=models.IntegerField()).objects
    comments = model("comments", article_id=models.IntegerField(), text=models.TextField()).objects

    def view(request: Any, key: int) -> JsonResponse:
        article = articles.get(id=key)
        if request.method == "POST":
            comments.create(article_id=key, text="a comment")
            article.comments += 1
            article.save(update_fields=["comments"])
            return JsonResponse({"comments": article.comments})
        texts = [comment.text for comment in comments.filter(article_id=key)]
        assert len(texts) == article.comments, "an update was lost, or the reads do not agree"
        return JsonResponse({"text": article.text, "comments": texts})

    urlpatterns.append(path("<int:key>", view))
    application = WSGIHandler()

    def call() -> tuple[str, bool]:
        writes = random.random() < SHARE_OF_WRITERS
        who, method = ("writers", "POST") if writes else ("readers", "GET")
        request = {"REQUEST_METHOD": method, "PATH_INFO": f"/{random.randint(1, ARTICLES)}"}
        try:
            response = application(request | {"wsgi.input": io.BytesIO()}, lambda *_: None)
        except OperationalError as error:
            if not any(text in str(error) for text in CONFLICTS):
                raise
            return who, False
        response.close()
        assert response.status_code == 200
        return who, True

    return call, connections.close_all


def sqlalchemy_orders(url: str, _mode: str | None) -> Application:
    from sqlalchemy import Column, ForeignKey, Integer, Text, create_engine
    from sqlalchemy.dialects import registry
    from sqlalchemy.orm import DeclarativeBase, Session, relationship

    class Base(DeclarativeBase):
        pass

    class Line(Base):
        __tablename__ = "lines"
        id = Column(Integer, primary_key=True)
        order_id = Column(ForeignKey("orders.id"))
        article = Column(Text)

    class Order(Base):
        __tablename__ = "orders"
        id = Column(Integer, primary_key=True)
        customer = Column(Integer)
        lines = relationship(Line)

    if url.startswith("postgresql"):
        engine = create_engine(url.replace("postgresql", "postgresql+psycopg", 1))
    else:
        os.environ["DQLITE_URL"] = url
        registry.register("dqlite", "dqlite.sqlalchemy", "DqliteDialect")
        engine = create_engine("dqlite://")

    def call() -> tuple[str, bool]:
        with Session(engine) as session, session.begin():
            session.add(Order(customer=random.randrange(100_000), lines=[Line(article="tea")]))
        return "writers", True

    return call, engine.dispose


WORK = {"django": django_orders, "sqlalchemy": sqlalchemy_orders, "requests": django_requests}


def work(seconds: float) -> list[Record]:
    """Runs in each worker. All begin to measure at the same time."""
    call = inherited["call"]
    for _ in range(WARM_UP_CALLS):
        call()
    inherited["ready"].wait(START_TIMEOUT_S)
    records, asked = [], time.perf_counter()
    end = asked + seconds
    while True:
        who, succeeded = call()
        answered = time.perf_counter()
        if answered > end:
            return records
        records.append((who, succeeded, (answered - asked) * 1000))
        asked = answered


def results(records: list[Record], seconds: float) -> dict[str, float]:
    """Throughput and latency are those of the calls that succeeded."""
    result = {"per_second": sum(succeeded for _, succeeded, _ in records) / seconds}
    for prefix in ("", "readers_", "writers_"):
        chosen = [record for record in records if record[0].startswith(prefix[:-1])]
        times = sorted(time for _, succeeded, time in chosen if succeeded)
        result[f"{prefix}failed"] = 1 - len(times) / len(chosen) if chosen else math.nan
        for name, percent in (("median", 50), ("p99", 99)):
            at = (len(times) - 1) * percent // 100
            result[f"{prefix}{name}_ms"] = times[at] if times else math.nan
    return result


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("work", choices=WORK)
    parser.add_argument("url", help="of the Unix socket of dqlite or PostgreSQL")
    parser.add_argument("--mode", help="Django's transaction_mode, or an isolation level")
    parser.add_argument("--seconds", type=float, default=2.0)
    given = parser.parse_args()
    context = multiprocessing.get_context("fork")
    inherited["call"], disconnect = WORK[given.work](given.url, given.mode)
    # The first call loads modules, which the workers then share.
    inherited["call"]()
    disconnect()
    gc.freeze()
    inherited["ready"] = context.Barrier(PROCESSES)
    with ProcessPoolExecutor(PROCESSES, context) as workers:
        each = list(workers.map(work, [given.seconds] * PROCESSES))
    json.dump(results([record for one in each for record in one], given.seconds), sys.stdout)


if __name__ == "__main__":
    main()
