"""Run CPython's own tests of sqlite3 on connections to a node.

Usage: run.py DIRECTORY [-v], where `install` has put the tests into DIRECTORY. Each test must pass,
unless `differences.py` lists it; then it must fail.
"""

from __future__ import annotations

import contextlib
import importlib
import io
import itertools
import os
import sqlite3
import sys
import tempfile
import types
import unittest
import warnings
from collections.abc import Iterator
from pathlib import Path

import test
from differences import DIFFERENCES, NOT_RUN

import dqlite
from dqlite import dbapi
from dqlite.dbapi import _blob, _standard
from dqlite.testing import free_addresses

IN_MEMORY = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None  # noqa: S108 - a parent only


class Databases:
    """Stands for ``sqlite3.connect``. Each test, and each ``:memory:``, gets new databases."""

    def __init__(self, address: str) -> None:
        """Use the node at this address."""
        self._address, self._numbers = address, itertools.count()
        self._test = ""
        self._of_paths: dict[str, int] = {}
        self._opened: list[dqlite.Connection] = []

    def connect(self, database, *args, **kwargs):
        """Open the database that stands for a path."""
        if self._opened and self._test.startswith("BackupTests."):  # the target of a backup
            return sqlite3.connect(database, *args, **kwargs)
        path, number = os.fsdecode(database), next(self._numbers)
        if path != ":memory:":
            number = self._of_paths.setdefault(path, number)
        self._opened.append(_standard.connect(f"{self._address}/d{number}", *args, **kwargs))
        return self._opened[-1]

    @contextlib.contextmanager
    def of_test(self, name: str) -> Iterator[None]:
        """Close the connections of a test at its end."""
        self._test, self._of_paths = name, {}
        yield
        while self._opened:
            self._opened.pop().close()


def replace_sqlite3(databases: Databases) -> None:
    """Let ``import sqlite3`` give our classes from now on."""
    importlib.import_module("dqlite._core.backup.copies")  # it opens files, with the real module
    module = sys.modules["sqlite3"] = types.ModuleType("sqlite3")
    vars(module).update(
        vars(sqlite3),
        connect=databases.connect,
        Connection=_standard.Connection,
        Cursor=_standard.Cursor,
        Row=dbapi.Row,
        Blob=_blob.Blob,
        enable_callback_tracebacks=dbapi.enable_callback_tracebacks,
    )


def cases(suite: unittest.TestSuite) -> Iterator[unittest.TestCase]:
    """Yield the tests of a suite."""
    for member in suite:
        yield from cases(member) if isinstance(member, unittest.TestSuite) else [member]


def load(directory: Path) -> dict[str, unittest.TestCase]:
    """Return the tests by ``Class.method``. They come before those that Python may have itself."""
    test.__path__.insert(0, str(directory))
    files = sorted((directory / "test_sqlite3").glob("test_*.py"))
    modules = [importlib.import_module(f"test.test_sqlite3.{file.stem}") for file in files]
    suite = unittest.TestSuite(map(unittest.defaultTestLoader.loadTestsFromModule, modules))
    return {case.id().split(".", 3)[3]: case for case in cases(suite)}


def outcome(case: unittest.TestCase) -> tuple[str, str]:
    """Run a test; return "passed", "failed" or "skipped", and the report of a failure."""
    result = unittest.TestResult()
    with warnings.catch_warnings(), contextlib.redirect_stderr(io.StringIO()):
        case.run(result)
    if reports := [report for _, report in result.errors + result.failures]:
        return "failed", reports[0]
    return "skipped" if result.skipped else "passed", ""


def names_in(table: dict[str, str]) -> set[str]:
    """Return the tests of a table, in which ``Class:`` stands before the names of its methods."""
    names, owner = set(), ""
    for word in " ".join(table.values()).split():
        if word.endswith(":"):
            owner = word[:-1]
        else:
            names.add(f"{owner}.test_{word}")
    return names


def check(tests: dict[str, unittest.TestCase], databases: Databases) -> int:
    """Run the tests, print what is not as expected, and return the exit status."""
    different, not_run = names_in(DIFFERENCES), names_in(NOT_RUN)
    wrong = [f"{name} is listed, and does not exist" for name in (different | not_run) - {*tests}]
    counts = {"passed": 0, "failed": 0, "skipped": 0}
    for name, case in tests.items():
        with databases.of_test(name):
            found, report = ("skipped", "") if name in not_run else outcome(case)
        counts[found] += 1
        if found == "failed" and (name not in different or "-v" in sys.argv):
            print(f"FAILED {name}\n{report}")
        if found != "skipped" and (found == "failed") != (name in different):
            wrong.append(f"{name} has {found}")
    summary = "{passed} passed, {failed} failed, {skipped} skipped".format(**counts)
    print(*wrong, f"{summary}; {len(wrong)} not as differences.py expects", sep="\n")
    return 1 if wrong else 0


def main() -> int:
    """Start a node, run the tests, stop the node."""
    source = Path(sys.argv[1]).resolve()
    (address,) = free_addresses(1)
    databases = Databases(address)
    replace_sqlite3(databases)
    with (
        tempfile.TemporaryDirectory(prefix="dqlite-suite-", dir=IN_MEMORY) as directory,
        contextlib.chdir(directory),
        dqlite.Node(address, "node") as node,
    ):
        node.wait_ready(30)
        return check(load(source), databases)


if __name__ == "__main__":
    sys.exit(main())
