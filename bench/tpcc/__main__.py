"""Clients of TPC-C, each with a process and a warehouse of its own. `bench/run.py` starts them.

Prints one line of JSON with the rate of all five transactions together.
"""

from __future__ import annotations

import argparse
import json

from drivers import Driver
from workers import Request, measure

from tpcc.database import WAREHOUSES
from tpcc.terminal import Terminal


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url", help="of dqlite or PostgreSQL")
    parser.add_argument("--read-committed", action="store_true", help="use dqlite's row locks")
    parser.add_argument("--clients", type=int, default=1, choices=range(1, WAREHOUSES + 1))
    parser.add_argument("--seconds", type=float, default=2.0)
    given = parser.parse_args()

    def start(number: int) -> Request:
        driver = Driver(given.url, read_committed=given.read_committed)
        return Terminal(driver, number + 1).run_next

    print(json.dumps(measure(start, given.clients, given.seconds)))


if __name__ == "__main__":
    main()
