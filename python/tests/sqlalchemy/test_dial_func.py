"""`dial_func` and `address` in `connect_args`, as sqlalchemy-dqlite accepts them."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy import exc
from sqlalchemy.ext.asyncio import create_async_engine

import dqlite


class Dialer:
    """Opens streams to one node, whatever the address is."""

    def __init__(self, node: str) -> None:
        self.host, _, self.port = node.rpartition(":")
        self.addresses: list[str] = []

    async def __call__(self, address: str) -> Any:
        self.addresses.append(address)
        return await asyncio.open_connection(self.host, int(self.port))


def has_dial_thread() -> bool:
    return any(thread.name == "dqlite-dial" for thread in threading.enumerate())


def test_all_traffic_uses_dial_func(server: dqlite.Node, database: str) -> None:
    dialer = Dialer(server.address)
    url = f"dqlite://db.invalid:9001/{database}"
    engine = sa.create_engine(url, connect_args={"dial_func": dialer})
    with engine.begin() as c:
        c.execute(sa.text("CREATE TABLE t (x)"))
        c.execute(sa.text("INSERT INTO t VALUES (1)"))
        assert c.execute(sa.text("SELECT x FROM t")).scalar_one() == 1
    assert dialer.addresses[0] == "db.invalid:9001"
    assert has_dial_thread()
    engine.dispose()
    assert not has_dial_thread()


async def test_all_traffic_uses_dial_func_with_asyncio(server: dqlite.Node, database: str) -> None:
    dialer = Dialer(server.address)
    url = f"dqlite+aio://db.invalid:9001/{database}"
    engine = create_async_engine(url, connect_args={"dial_func": dialer})
    async with engine.connect() as c:
        assert (await c.execute(sa.text("SELECT 1"))).scalar_one() == 1
    assert dialer.addresses[0] == "db.invalid:9001"
    await engine.dispose()


def test_failing_dial_func_is_an_operational_error() -> None:
    async def fail(_address: str) -> Any:
        text = "no tunnel"
        raise OSError(text)

    engine = sa.create_engine("dqlite://db.invalid/app", connect_args={"dial_func": fail})
    with pytest.raises(exc.OperationalError, match="no tunnel"):
        engine.connect()
    assert not has_dial_thread()


PROGRAM = """
import asyncio, sys
import sqlalchemy as sa
host, port = sys.argv[1].rsplit(":", 1)
dial = lambda _: asyncio.open_connection(host, int(port))
engine = sa.create_engine("dqlite://db.invalid/app", connect_args={"dial_func": dial})
connection = engine.connect()
print(connection.execute(sa.text("SELECT 7")).scalar_one())
"""


def test_interpreter_exits_with_an_open_connection(server: dqlite.Node) -> None:
    command = [sys.executable, "-c", PROGRAM, server.address]
    done = subprocess.run(command, capture_output=True, text=True, timeout=50, check=True)
    assert done.stdout == "7\n"


def test_address_replaces_the_host_of_the_url(server: dqlite.Node, database: str) -> None:
    url = f"dqlite://db.invalid/{database}"
    engine = sa.create_engine(url, connect_args={"address": server.address})
    with engine.connect() as c:
        assert c.execute(sa.text("SELECT 1")).scalar_one() == 1
    engine.dispose()
