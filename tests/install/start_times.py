"""Prints how long `import dqlite` and a new node take. Run it in an environment with dqlite."""

import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import dqlite
from dqlite.testing import free_addresses

ROUNDS = 30


def time_program(code):
    began = time.perf_counter()
    subprocess.run([sys.executable, "-c", code], check=True)
    return time.perf_counter() - began


def time_first_query():
    (address,) = free_addresses(1)
    with tempfile.TemporaryDirectory() as directory:
        began = time.perf_counter()
        with dqlite.Node(address, Path(directory, "n")) as node, node.connect("app") as conn:
            conn.execute("SELECT 1").fetchone()
            return time.perf_counter() - began


def main():
    rounds = [
        (time_program("pass"), time_program("import dqlite"), time_first_query())
        for _ in range(ROUNDS)
    ]
    columns = zip(*rounds, strict=True)
    empty, imported, query = (statistics.median(column) * 1000 for column in columns)
    print(f"import dqlite: {imported - empty:.1f} ms; an interpreter without it: {empty:.1f} ms")
    print(f"first answered query: {query:.0f} ms after Node(...)")


if __name__ == "__main__":
    main()
