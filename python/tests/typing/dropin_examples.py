"""Type checkers see the names that both modules of `dqlitedbapi` take from one list."""

from __future__ import annotations

from dqlitedbapi import Connection, Error, connect
from dqlitedbapi.aio import AsyncConnection, Row, aconnect


async def connections() -> tuple[Connection, AsyncConnection, type[Row], type[Error]]:
    return connect("h1:9001"), await aconnect("h1:9001"), Row, Error
