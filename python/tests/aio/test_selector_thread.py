"""Event loops without `add_reader`, such as the proactor loop of Windows."""

from __future__ import annotations

import asyncio
import socket
import threading
from contextlib import closing

import pytest

import dqlite.aio
from dqlite.aio._selector_thread import SelectorThread

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"


class LikeProactor(asyncio.SelectorEventLoop):
    """Raises NotImplementedError where the proactor loop does."""

    add_reader = asyncio.AbstractEventLoop.add_reader
    add_writer = asyncio.AbstractEventLoop.add_writer
    remove_reader = asyncio.AbstractEventLoop.remove_reader
    remove_writer = asyncio.AbstractEventLoop.remove_writer


def selector_threads() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name == "dqlite-selector"]


def join(threads: list[threading.Thread]) -> None:
    for thread in threads:
        thread.join(45)
        assert not thread.is_alive()


def test_statements_run_and_the_thread_ends_with_the_connection(url: str) -> None:
    async def work() -> None:
        conn = await dqlite.aio.connect(url)
        assert selector_threads()
        # It is larger than the buffers of a socket, so the connection also waits to write.
        blob = bytes(8 << 20)
        assert await conn.fetchval("SELECT ?", blob) == blob
        numbers = await asyncio.gather(*(conn.fetchval("SELECT ?", n) for n in range(50)))
        assert numbers == list(range(50))
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(conn.fetchval(ENDLESS), 0.05)
        assert await conn.fetchval("SELECT 1") == 1
        await conn.close()

    with closing(LikeProactor()) as loop:
        loop.run_until_complete(work())
        join(selector_threads())


def test_thread_ends_with_its_loop() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        with closing(LikeProactor()) as loop:
            SelectorThread(loop).add_reader(ours.fileno(), pytest.fail)
            threads = selector_threads()
        assert threads
        join(threads)
