"""How late a commit reaches a live query, and what watchers of other tables cost.

    make build PROFILE=release && python bench/watch.py

Writers are measured in turns, with and without the watchers.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import os
import resource
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path
from statistics import median

from archive import writes_per_second

import dqlite
import dqlite.aio
from dqlite.testing import Cluster

PROCESSES = multiprocessing.get_context("spawn")
TIMEOUT_S = 60
DELAY_SAMPLES = 200
IDLE_S = 5


def report_changes(url, pipe):
    with dqlite.connect(url) as conn:
        for _ in conn.watch("SELECT a FROM watched"):
            pipe.send(time.monotonic())


def watch_idly(url, count, pipe):
    async def follow(watch):
        async for _ in watch:
            pass

    async def work():
        async with dqlite.aio.connect(url) as conn:
            watches = [conn.watch("SELECT a FROM watched") for _ in range(count)]
            for watch in watches:
                await watch.next()
                await watch.next(0)
            pipe.send(os.getpid())
            await asyncio.gather(*map(follow, watches))

    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    asyncio.run(work())


@contextmanager
def child(work, *args):
    """Run a function in a process; provide a function that returns its next message."""
    ours, theirs = PROCESSES.Pipe()
    process = PROCESSES.Process(target=work, args=(*args, theirs))
    process.start()

    def receive():
        if not ours.poll(TIMEOUT_S):
            raise TimeoutError(work.__name__)
        return ours.recv()

    try:
        yield receive
    finally:
        process.kill()
        process.join()


def delay_ms(writer, url):
    """The median time from the acknowledgement of a write to the watcher's rows."""
    delays = []
    with child(report_changes, url) as receive:
        receive()
        for _ in range(DELAY_SAMPLES):
            time.sleep(0.01)
            writer.execute("UPDATE watched SET a = a + 1")
            acknowledged = time.monotonic()
            delays.append(receive() - acknowledged)
    return median(delays) * 1000


def cpu_percent(pids):
    """The share of one core that these processes use while nothing is written."""

    def seconds():
        fields = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
        return sum(int(one[11]) + int(one[12]) for one in fields) / os.sysconf("SC_CLK_TCK")

    before = seconds()
    time.sleep(IDLE_S)
    return (seconds() - before) / IDLE_S * 100


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--watchers", type=int, default=1000)
    parser.add_argument("--writers", type=int, default=8)
    parser.add_argument("--turns", type=int, default=9)
    parser.add_argument("--seconds", type=float, default=3)
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as directory,
        Cluster(Path(directory)) as cluster,
        dqlite.connect(url := cluster.url("app")) as writer,
    ):
        writer.executescript(
            "CREATE TABLE watched (a); CREATE TABLE t (v); INSERT INTO watched VALUES (0)"
        )
        pids, ratios = [node.pid for node in cluster.nodes], []
        print(f"CPU of three idle nodes: {cpu_percent(pids):.1f} %")
        for turn in range(options.turns):
            alone = writes_per_second(url, options.writers, options.seconds)
            with child(watch_idly, url, options.watchers) as receive:
                pid = receive()
                ratios.append(writes_per_second(url, options.writers, options.seconds) / alone)
                if turn == 0:
                    nodes, client = cpu_percent(pids), cpu_percent([pid])
                    print(f"with the watchers: {nodes:.1f} %; their process: {client:.1f} %")
        print(f"writes with {options.watchers} watchers, to those without: {median(ratios):.3f}")
        follower = next(node for node in cluster.nodes if node is not cluster.leader())
        print(f"delay on the leader: {delay_ms(writer, url):.2f} ms")
        local = f"dqlite://{follower.address}/app?consistency=local"
        print(f"delay on a follower: {delay_ms(writer, local):.2f} ms")


if __name__ == "__main__":
    main()
