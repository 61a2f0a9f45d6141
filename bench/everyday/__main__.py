"""Runs everyday works on one system. `bench/run.py` starts it.

It prints its works as a line of JSON. Then it reads lines. The name of a work prepares a turn, and
an empty line runs that turn. Each reply is a line of JSON, with the `cpu_ms` or an `error`.
"""

from __future__ import annotations

import argparse
import gc
import importlib
import json
import resource
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path

from drivers import set_up_django

from everyday.catalog import WORKS, Turns
from everyday.system import System

MODULES = ["with_django", "with_sqlalchemy", "with_driver", "features", "commands"]


class Client:
    """Holds the work that has begun."""

    def __init__(self, system: System) -> None:
        self.system, self.name = system, ""
        self.turns: Turns | None = None
        self.turn: Callable[[], object] = lambda: None

    def answer(self, line: str) -> None:
        if line:
            self.prepare(line)
        else:
            self.turn()

    def prepare(self, name: str) -> None:
        if self.turns is None or name != self.name:
            if self.turns:
                self.turns.close()
            self.name, self.turns = name, WORKS[name].prepare(self.system)

        self.turn = next(self.turns)
        gc.collect()


def cpu_seconds() -> float:
    """With the commands that have ended."""
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + commands.ru_utime + commands.ru_stime


def limits(system: System) -> dict[str, float | None]:
    """The works that run on this system, each with its limit."""
    return {
        name: work.limit
        for name, work in WORKS.items()
        if work.has_transactions or not system.read_committed
        if work.runs_on_file or not system.is_file
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("target", help="a URL of dqlite or PostgreSQL, or the path of a file")
    parser.add_argument("folder", type=Path, help="for the files of the works")
    parser.add_argument("executable", type=Path, help="the command `dqlite`")
    parser.add_argument("postgres", type=Path, help="the directory of PostgreSQL's programs")
    parser.add_argument("--read-committed", action="store_true", help="use dqlite's row locks")
    system = System(**vars(parser.parse_args()))

    # The models need Django's settings when they are imported.
    set_up_django(system.target, read_committed=system.read_committed, INSTALLED_APPS=["everyday"])
    for module in MODULES:
        importlib.import_module(f"everyday.{module}")
    # Otherwise a collection in a work of Django would also walk through pandas.
    gc.freeze()
    print(json.dumps(limits(system)), flush=True)

    client = Client(system)
    for line in sys.stdin:
        begin = cpu_seconds()
        try:
            client.answer(line.strip())
            reply: object = {"cpu_ms": (cpu_seconds() - begin) * 1000}
        except Exception:  # noqa: BLE001
            reply = {"error": traceback.format_exc()}
        print(json.dumps(reply), flush=True)


if __name__ == "__main__":
    main()
