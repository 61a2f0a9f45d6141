"""The program of one machine in `partitions.py`. It answers each command with a line of JSON."""

from __future__ import annotations

import asyncio
import json
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import dqlite
import dqlite.aio

START_TIMEOUT_S = 60.0
CALL_PAUSE_S = 0.03
READ, WRITE = "SELECT max(rowid) FROM t", "INSERT INTO t VALUES (1)"


class Calls:
    """Repeats each kind of call on its own connection, until it has succeeded after the healing."""

    def __init__(self, url: str, secret: Path) -> None:
        self.stack = ExitStack()
        self.is_healed = threading.Event()
        fresh, leader, writer = (
            self.stack.enter_context(dqlite.connect(f"{url}?consistency={level}", secret=secret))
            for level in ("fresh", "leader", "fresh")
        )
        writer.execute("CREATE TABLE IF NOT EXISTS t (n)")

        async def connect() -> dqlite.aio.Connection:
            return await dqlite.aio.connect(f"{url}?consistency=fresh", secret=secret)

        runner = self.stack.enter_context(asyncio.Runner())
        asynchronous = runner.run(connect())
        self.stack.callback(lambda: runner.run(asynchronous.close()))

        calls: dict[str, Callable[[], object]] = {
            "fresh read": lambda: fresh.fetchval(READ),
            "fresh read with asyncio": lambda: runner.run(asynchronous.fetchval(READ)),
            "leader read": lambda: leader.fetchval(READ),
            "write": lambda: writer.execute(WRITE),
        }
        threads = self.stack.enter_context(ThreadPoolExecutor(len(calls)))
        self.ends: dict[str, Future[float]] = {}
        for name, call in calls.items():
            call()
            self.ends[name] = threads.submit(self.repeat, call)

    def repeat(self, call: Callable[[], object]) -> float:
        while True:
            with suppress(dqlite.OperationalError):
                call()
                if self.is_healed.is_set():
                    return time.monotonic()
            time.sleep(CALL_PAUSE_S)

    def finish(self) -> dict[str, float]:
        healed = time.monotonic()
        self.is_healed.set()
        with self.stack:
            return {name: end.result() - healed for name, end in self.ends.items()}


def main(host: str, hosts: str, data: str, secret: str, executable: str) -> None:
    addresses = [f"{it}:9001" for it in hosts.split(",")]
    node = dqlite.Node(
        f"{host}:9001", data, cluster=addresses, secret_file=secret, executable=executable
    )
    answer(None)

    for line in sys.stdin:
        match line.strip():
            case "start":
                node.start()
                node.wait_ready(START_TIMEOUT_S, survives=1)
                answer(None)
            case "role":
                answer("leader" if node.is_leader else "follower")
            case "call":
                calls = Calls(f"dqlite://{','.join(addresses)}/bench", Path(secret))
                answer(None)
            case "healed":
                answer(calls.finish())
            case "stop":
                node.stop()
                answer(None)


def answer(value: object) -> None:
    print(json.dumps(value), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
