"""The tables of modes and of defaults in the manual say what the drivers of Python do."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

OPTIONS = (Path(__file__).parents[3] / "docs/options.md").read_text()
TRANSACTIONS = (Path(__file__).parents[3] / "docs/transactions.md").read_text()

# Each of these defines `opened`, which yields the driver's connection in a transaction, and a
# function that runs SQL through the framework.
DJANGO = """
from django.conf import settings
ENGINE = "dqlite.django.sqlite3"
settings.configure(DATABASES={"default": {"ENGINE": ENGINE}})
from django.db import connections, transaction
from django.db.utils import ConnectionHandler

def opened(**options):
    database = {"ENGINE": ENGINE, "NAME": NAME, "HOST": HOST, "OPTIONS": options}
    connections["default"] = wrapper = ConnectionHandler({"default": database})["default"]
    with transaction.atomic():
        yield wrapper.connection, wrapper.cursor().execute
"""
SQLALCHEMY = """
import sqlalchemy as sa
from sqlalchemy.orm import Session

def opened(**options):
    query = "&".join(f"{name}={value}" for name, value in options.items())
    with Session(sa.create_engine(f"SCHEME://{HOST}/{NAME}?{query}")) as session:
        conn = session.connection()
        yield conn.connection.driver_connection, conn.exec_driver_sql
"""
DBAPI = """
import dqlite.dbapi

def opened(**options):
    with dqlite.dbapi.connect(f"{HOST}/{NAME}", **options) as conn:
        yield conn, conn.execute
"""
NATIVE = """
def opened(**options):
    with dqlite.connect(f"{HOST}/{NAME}", **options) as conn, conn.transaction():
        yield conn, conn.execute
"""
PRINT_ROW = """
transaction_of_driver = contextmanager(opened)

# The drivers notice a lock that their own thread holds, and treat it differently.
thread = ThreadPoolExecutor(1)
rival = thread.submit(dqlite.connect, f"{HOST}/{NAME}", busy_timeout=0).result()

def run_as_rival(sql):
    thread.submit(rival.execute, sql).result()

def is_locked(call, *arguments):
    try:
        call(*arguments)
    except Exception as error:
        if "database is locked" not in str(error):
            raise
        return True
    return False

def read_without_waiting():
    with transaction_of_driver(**{WAIT_OPTION: 0}) as (_, run):
        run("SELECT a FROM t").fetchall()

# The rival takes the lock first. If it came second, Django's lock could yield to it.
run_as_rival("CREATE TABLE t AS SELECT 1 AS a")
run_as_rival("BEGIN IMMEDIATE")
lock = "at the start" if is_locked(read_without_waiting) else "at the first write"
run_as_rival("ROLLBACK")

# A serializable transaction keeps the rival out, or keeps its snapshot.
with transaction_of_driver() as (_, run):
    before = run("SELECT a FROM t").fetchall()
    is_locked(run_as_rival, "UPDATE t SET a = a + 1")
    promise = "Serializable" if run("SELECT a FROM t").fetchall() == before else "Atomic from"

with transaction_of_driver() as (conn, run):
    run("UPDATE t SET a = 0")
    assert is_locked(run_as_rival, "UPDATE t SET a = a + 1")
    keys = "on" if run("PRAGMA foreign_keys").fetchone()[0] else "**off**"
    defaults = conn._core.options
    assert defaults.timeout == 60

with transaction_of_driver(timeout=100) as (conn, _):
    given = conn._core.options
    limits = ["the wait"] if given.busy_timeout == 100 else []
    limits += ["the call"] if given.timeout in {100, 101} else []  # Django lets the wait end first

reads, wait = f"`{conn.consistency}`", f"{defaults.busy_timeout:g} s"
print(promise, lock, keys, reads, wait, " and ".join(limits), sep=" | ", end="")
"""
# The code of each driver, and its option for the wait for the lock.
DRIVERS = {
    "Django": (DJANGO, "busy_timeout"),
    "SQLAlchemy": (SQLALCHEMY.replace("SCHEME", "sqlite+dqlite"), "busy_timeout"),
    "SQLAlchemy with `dqlite://`": (SQLALCHEMY.replace("SCHEME", "dqlite"), "busy_timeout"),
    "`dqlite.dbapi`": (DBAPI, "timeout"),
    "`dqlite.connect`": (NATIVE, "busy_timeout"),
}


def default_mode(driver):
    """The cells of the one row of the table of modes that is the default of this driver."""
    lines = [line for line in TRANSACTIONS.splitlines() if line.startswith("| [")]
    rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines]
    (row,) = (row for row in rows if driver in row[-1].split(", "))
    return row


@pytest.mark.parametrize("driver", DRIVERS)
def test_driver_behaves_as_its_row_says(driver, server, database):
    opened, wait_option = DRIVERS[driver]
    head = "import dqlite\nfrom contextlib import contextmanager\n"
    head += "from concurrent.futures import ThreadPoolExecutor\n"
    head += f"HOST, NAME, WAIT_OPTION = {(server.address, database, wait_option)!r}\n"

    row = subprocess.check_output([sys.executable, "-c", head + opened + PRINT_ROW], text=True)

    promise, lock, defaults = row.split(" | ", 2)
    _, documented_promise, documented_lock, _, _ = default_mode(driver)
    assert documented_promise.startswith(promise)
    assert documented_lock.partition(";")[0] == lock
    assert f"\n| {driver} | {defaults} |\n" in OPTIONS
