"""An order service with FastAPI and SQLAlchemy that loses no request in a failover.

Run ``uvicorn orders_api:app`` on three machines, each with this variable::

    DQLITE_URL="dqlite://h1,h2,h3/shop?data_dir=/var/lib/shop&secret_file=/etc/shop/secret"

Without ``data_dir``, the service starts no node, and uses a cluster that runs already.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import FastAPI, Header, HTTPException
from pydantic import BaseModel
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from dqlite.sqlalchemy import run_async_transaction, url

engine = create_async_engine(url(os.environ["DQLITE_URL"], sqlite=True))
sessions = async_sessionmaker(engine, expire_on_commit=False)


class Base(DeclarativeBase):
    """The tables of the service."""


class Item(Base):
    """An item and its stock."""

    __tablename__ = "items"
    id: Mapped[int] = mapped_column(primary_key=True)
    stock: Mapped[int]


class NewOrder(BaseModel):
    """The body of a request for an order."""

    item: int
    count: int


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[None]:
    """Create the tables at the start, and close the connections at the end."""
    async with engine.begin() as connection:
        # All machines start together, and only one of them must find the tables missing.
        await connection.exec_driver_sql("BEGIN IMMEDIATE")
        await connection.run_sync(Base.metadata.create_all)
    yield
    await engine.dispose()


app = FastAPI(lifespan=lifespan)


@app.post("/orders")
async def order(new: NewOrder, idempotency_key: Annotated[str, Header()]) -> dict[str, int | None]:
    """Take items from the stock, once for each idempotency key."""

    async def take(session: AsyncSession) -> int:
        item = await session.get(Item, new.item)
        if item is None or item.stock < new.count:
            raise HTTPException(409, "not in stock")
        item.stock -= new.count
        return item.stock

    # A client that repeats a request with the same key gets None instead of a second order.
    left = await run_async_transaction(sessions, take, token=idempotency_key, if_applied=None)
    return {"left": left}


@app.get("/items/{number}")
async def stock(number: int) -> dict[str, int]:
    """Return the stock of an item."""
    async with sessions() as session:
        item = await session.get(Item, number)
    if item is None:
        raise HTTPException(404, "no such item")
    return {"stock": item.stock}


@app.put("/items/{number}")
async def restock(number: int, count: int) -> None:
    """Set the stock of an item."""

    async def store(session: AsyncSession) -> None:
        await session.merge(Item(id=number, stock=count))

    await run_async_transaction(sessions, store)
