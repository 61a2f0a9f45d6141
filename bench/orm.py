"""Django and SQLAlchemy in the worker processes of a web service. `bench/run.py` starts it.

Each transaction inserts two related rows. Prints one line of JSON with the results.
"""

from __future__ import annotations

import argparse
import json
import random
from collections.abc import Callable

from drivers import django_model, set_up_django, sqlalchemy_url
from workers import Request, measure

PROCESSES = 8

Application = tuple[Request, Callable[[], None]]
"""Its work, and what closes its connections."""


def django_orders(url: str, *, read_committed: bool) -> Application:
    set_up_django(url, read_committed=read_committed)
    from django.db import connections, transaction
    from django.db.models import IntegerField, TextField

    orders = django_model("orders", customer=IntegerField()).objects
    lines = django_model("lines", order_id=IntegerField(), article=TextField()).objects

    def request() -> None:
        with transaction.atomic():
            order = orders.create(customer=random.randrange(100_000))
            lines.create(order_id=order.id, article="tea")

    return request, connections.close_all


def sqlalchemy_orders(url: str, *, read_committed: bool) -> Application:
    from sqlalchemy import Column, ForeignKey, Integer, Text, create_engine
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

    engine = create_engine(sqlalchemy_url(url, read_committed=read_committed))

    def request() -> None:
        with Session(engine) as session, session.begin():
            session.add(Order(customer=random.randrange(100_000), lines=[Line(article="tea")]))

    return request, engine.dispose


WORKS = {"django": django_orders, "sqlalchemy": sqlalchemy_orders}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("work", choices=WORKS)
    parser.add_argument("url", help="of dqlite or PostgreSQL")
    parser.add_argument("--read-committed", action="store_true", help="use dqlite's row locks")
    parser.add_argument("--seconds", type=float, default=2.0)
    given = parser.parse_args()

    # The first request loads modules, which the workers then share.
    request, disconnect = WORKS[given.work](given.url, read_committed=given.read_committed)
    request()
    disconnect()

    print(json.dumps(measure(lambda _: request, PROCESSES, given.seconds)))


if __name__ == "__main__":
    main()
