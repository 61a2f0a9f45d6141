"""`dqlite_copy` from PostgreSQL to one node and back, beside `dumpdata` and `loaddata`.

The table has the CPU time and the peak memory of each command's own process. The line of each
command also has its wall time.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

import psycopg
from clusters import child, directory, wait_for
from measure import ROOT, digits, markdown
from postgres import USER

import dqlite
from dqlite.testing import free_addresses

SETTINGS = """
import json, os

DATABASES = json.loads(os.environ["DATABASES"])
INSTALLED_APPS = ["dqlite.django", "shop"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
"""
MODELS = """
from django.db import models

class Customer(models.Model):
    name = models.CharField(max_length=100)

class Order(models.Model):
    customer = models.ForeignKey(Customer, models.PROTECT)
    code = models.UUIDField(unique=True)
    email = models.EmailField()
    created = models.DateTimeField(db_index=True)
    due = models.DateField(null=True)
    total = models.DecimalField(max_digits=12, decimal_places=2)
    items = models.IntegerField()
    is_paid = models.BooleanField()
    comment = models.TextField()
    details = models.JSONField()
"""
CUSTOMERS = """
    INSERT INTO shop_customer (name) SELECT 'Customer ' || n FROM generate_series(1, 1000) n
"""
ORDERS = """
    INSERT INTO shop_order
        (customer_id, code, email, created, due, total, items, is_paid, comment, details)
    SELECT 1 + mod(n, 1000), md5(n::text)::uuid, 'buyer' || n || '@example.org',
        timestamptz '2025-01-01' + n * interval '1.234567 s',
        CASE WHEN mod(n, 3) > 0 THEN date '2025-02-01' + mod(n, 365) END,
        mod(n, 100000) / 100.0, mod(n, 7), mod(n, 2) = 0, 'Bitte an der Tür klingeln, Nr. ' || n,
        jsonb_build_object('channel', 'web', 'seat', n, 'tags', jsonb_build_array('a', 'b'))
    FROM generate_series(1, %s::integer) n
"""

Database = dict[str, str]


class Cost(NamedTuple):
    seconds: float
    mebibytes: int


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--dumped-rows", type=int, default=20_000, help="scaled to --rows")
    parser.add_argument("--executable", type=Path, default=ROOT / "python/dqlite/_bin/dqlite")
    parser.add_argument("--postgres", type=Path, default=Path("/usr/lib/postgresql/15/bin"))
    given = parser.parse_args()

    with ExitStack() as stack:
        project = Project(stack, given.executable, given.postgres)
        copies = copy_both_ways(project, given.rows)
        dumps = dump_both_ways(project, given.rows, given.dumped_rows)

    rows = [
        [way, digits(copy.seconds, " s"), f"{copy.mebibytes} MiB", digits(dump, " s")]
        for way, copy, dump in zip(["to dqlite", "back"], copies, dumps, strict=True)
    ]
    head = [f"{given.rows:,} rows", "`dqlite_copy`", "its memory", "`dumpdata` and `loaddata`"]
    print(markdown(head, rows))


def copy_both_ways(project: Project, rows: int) -> list[Cost]:
    old, ours, back = project.on_postgres(rows), project.on_node(), project.on_postgres(0)
    return [
        project.manage("dqlite_copy", "old", "default", old=source, default=target)
        for source, target in [(old, ours), (ours, back)]
    ]


def dump_both_ways(project: Project, rows: int, dumped_rows: int) -> list[float]:
    """The seconds for `rows`. The start of a command counts only once."""
    old, ours, back = project.on_postgres(dumped_rows), project.on_node(), project.on_postgres(0)

    seconds = []
    for source, target in [(old, ours), (ours, back)]:
        starts = 2 * project.manage("check", default=target).seconds
        dump = project.manage("dumpdata", "--format=jsonl", "--output=rows.jsonl", default=source)
        load = project.manage("loaddata", "rows.jsonl", default=target)
        seconds.append(starts + (dump.seconds + load.seconds - starts) * rows / dumped_rows)
    return seconds


class Project:
    """A Django project, one node and one server of PostgreSQL."""

    def __init__(self, stack: ExitStack, executable: Path, programs: Path) -> None:
        self.folder, self.databases = directory(stack), 0
        self.postgres = start_postgres(stack, programs)
        self.address = free_addresses(1)[0]
        stack.enter_context(dqlite.Node(self.address, directory(stack), executable=str(executable)))

        (self.folder / "shop").mkdir()
        (self.folder / "shop/models.py").write_text(MODELS)
        (self.folder / "settings.py").write_text(SETTINGS)
        self.manage("makemigrations", "shop", default={})

    def on_node(self) -> Database:
        return self.migrated(ENGINE="dqlite.django.sqlite3", NAME=self.name(), HOST=self.address)

    def on_postgres(self, rows: int) -> Database:
        name, host = self.name(), str(self.postgres)
        with psycopg.connect(host=host, user="postgres", autocommit=True) as server:
            server.execute(f"CREATE DATABASE {name}")

        engine = "django.db.backends.postgresql"
        database = self.migrated(ENGINE=engine, NAME=name, HOST=host, USER="postgres")
        if rows:
            with psycopg.connect(host=host, user="postgres", dbname=name) as connection:
                connection.execute(CUSTOMERS)
                connection.execute(ORDERS, [rows])
        return database

    def name(self) -> str:
        self.databases += 1
        return f"shop{self.databases}"

    def migrated(self, **database: str) -> Database:
        self.manage("migrate", default=database)
        return database

    def manage(self, *arguments: str, **databases: Database) -> Cost:
        command = [sys.executable, "-m", "django", *arguments]
        own = {"DJANGO_SETTINGS_MODULE": "settings", "DATABASES": json.dumps(databases)}

        quiet, start = subprocess.DEVNULL, time.monotonic()
        with subprocess.Popen(command, cwd=self.folder, env=os.environ | own, stdout=quiet) as run:
            _, status, usage = os.wait4(run.pid, 0)
        if status:
            message = f"{arguments[0]} has failed"
            raise SystemExit(message)

        cost = Cost(usage.ru_utime + usage.ru_stime, usage.ru_maxrss >> 10)
        times = f"{time.monotonic() - start:.1f} s, CPU {cost.seconds:.1f} s"
        print(f"{' '.join(arguments)}: {times}, {cost.mebibytes} MiB", flush=True)
        return cost


def start_postgres(stack: ExitStack, programs: Path) -> Path:
    """Starts a server that has only a Unix socket, and returns the folder of that socket."""
    home = directory(stack)
    if USER:
        shutil.chown(home, USER)
    options: dict[str, Any] = {"user": USER, "cwd": home, "stderr": subprocess.DEVNULL}

    create = [programs / "initdb", "data", "-U", "postgres", "-A", "trust", "--locale=C.UTF-8"]
    subprocess.run([*create, "--no-sync"], check=True, stdout=subprocess.DEVNULL, **options)
    serve = [programs / "postgres", "-D", "data", "-k", home, "--listen_addresses="]
    child(stack, serve, signal.SIGQUIT, **options)

    ask = [programs / "pg_isready", "--quiet", "--host", home]
    wait_for(lambda: subprocess.call(ask) == 0, "PostgreSQL does not respond")
    return home


if __name__ == "__main__":
    main()
