"""Works of SQLAlchemy's ORM, and of pandas on its engine."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import repeat

import pandas as pd
from drivers import sqlalchemy_url
from sqlalchemy import Engine, create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from everyday.catalog import Turns, work
from everyday.system import System

REQUESTS = 500


class Base(DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "items"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    price: Mapped[int]


@work("SQLAlchemy: `add_all` of 3,000", has_transactions=True)
def add_all(system: System) -> Turns:
    def run() -> None:
        with Session(engine) as session, session.begin():
            session.add_all(Item(name=f"name {i}", price=i) for i in range(3000))

    system.items(0)
    with connected(system) as engine:
        yield from repeat(run)


@work(f"SQLAlchemy: {REQUESTS} sessions that read", has_transactions=True)
def requests(system: System) -> Turns:
    def run() -> None:
        for key in range(1, REQUESTS + 1):
            with Session(engine) as session:
                session.get_one(Item, key)

    system.items(REQUESTS)
    with connected(system) as engine:
        yield from repeat(run)


@work("SQLAlchemy: the same with asyncio", has_transactions=True)
def async_requests(system: System) -> Turns:
    async def run() -> None:
        for key in range(1, REQUESTS + 1):
            async with AsyncSession(engine) as session:
                await session.get_one(Item, key)

    system.items(REQUESTS)
    url = sqlalchemy_url(system.target, read_committed=system.read_committed)
    engine = create_async_engine(f"sqlite+aiosqlite:///{system.target}" if system.is_file else url)
    with asyncio.Runner() as runner:
        try:
            runner.run(run())
            yield from repeat(lambda: runner.run(run()))
        finally:
            runner.run(engine.dispose())


@work("pandas: `to_sql` of 30,000", has_transactions=True)
def to_sql(system: System) -> Turns:
    frame = pd.DataFrame({"name": [f"name {i}" for i in range(30_000)], "price": range(30_000)})
    system.items(0)
    with connected(system) as engine:
        yield from repeat(partial(frame.to_sql, "items", engine, if_exists="append", index=False))


@work("pandas: `read_sql` of 100,000")
def read_sql(system: System) -> Turns:
    system.items(100_000)
    with connected(system) as engine:
        yield from repeat(partial(pd.read_sql, "SELECT * FROM items", engine))


@contextmanager
def connected(system: System) -> Iterator[Engine]:
    """An engine whose pool has its connection already."""
    engine = create_engine(sqlalchemy_url(system.target, read_committed=system.read_committed))
    try:
        engine.connect().close()
        yield engine
    finally:
        engine.dispose()
