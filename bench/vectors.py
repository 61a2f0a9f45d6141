"""Vector search with sqlite-vec: three nodes beside ``sqlite3`` on a local file.

Needs a built package with an executable, and the package sqlite-vec.
"""

from __future__ import annotations

import _sqlite3
import argparse
import contextlib
import ctypes
import random
import sqlite3
import sys
import tempfile
import time
from array import array
from statistics import median

import sqlite_vec

import dqlite.dbapi
from dqlite.testing import Cluster

SEARCH = "SELECT rowid FROM items WHERE vector MATCH ? AND k = 10"
TRANSACTION_ROWS = 10_000
SEARCHES = 21


def vectors(count, dimensions):
    """Return different vectors, as windows of one random sequence."""
    numbers = array("f", (random.random() for _ in range(count + dimensions)))
    return [numbers[start : start + dimensions].tobytes() for start in range(count)]


def open_local(path):
    """Open a file with sqlite-vec, also in a Python that was built without ``load_extension``."""
    entry = ctypes.CDLL(f"{sqlite_vec.loadable_path()}.so").sqlite3_vec_init
    ctypes.CDLL(_sqlite3.__file__).sqlite3_auto_extension(entry)
    return sqlite3.connect(path)


def load(connection, rows, dimensions):
    connection.execute(f"CREATE VIRTUAL TABLE items USING vec0(vector float[{dimensions}])")
    begun = time.perf_counter()
    for start in range(0, len(rows), TRANSACTION_ROWS):
        with connection:
            part = enumerate(rows[start : start + TRANSACTION_ROWS], start)
            connection.executemany("INSERT INTO items (rowid, vector) VALUES (?, ?)", part)
    return time.perf_counter() - begun


def search(connections, queries):
    """Return the median time of each connection. They take turns, and must agree."""
    times = [[] for _ in connections]
    for query in queries:
        found = set()
        for connection, own in zip(connections, times, strict=True):
            begun = time.perf_counter()
            found.add(tuple(connection.execute(SEARCH, (query,)).fetchall()))
            own.append(time.perf_counter() - begun)
        if len(found) != 1:
            sys.exit(f"the results differ: {found}")
    return [median(own) for own in times]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--vectors", type=int, default=100_000)
    parser.add_argument("--dimensions", type=int, default=384)
    options = parser.parse_args()
    rows = vectors(options.vectors, options.dimensions)
    with (
        tempfile.TemporaryDirectory() as directory,
        Cluster(directory, extensions=[sqlite_vec.loadable_path()]) as cluster,
        contextlib.closing(dqlite.dbapi.connect(cluster.url("app"))) as ours,
        contextlib.closing(open_local(f"{directory}/local.db")) as local,
    ):
        loads = [load(connection, rows, options.dimensions) for connection in (ours, local)]
        cluster.idle()
        searches = search((ours, local), vectors(SEARCHES, options.dimensions))
    print(f"| {len(rows):,} vectors of {options.dimensions} | dqlite | local file | ratio |")
    print("|---|---|---|---|")
    for name, (own, other) in ("insert all", loads), ("find the nearest 10", searches):
        print(f"| {name} | {own * 1e3:,.1f} ms | {other * 1e3:,.1f} ms | {own / other:.2f} |")


if __name__ == "__main__":
    main()
