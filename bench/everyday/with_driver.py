"""Works in plain SQL, through each system's own driver."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import repeat

from drivers import Driver

from everyday.catalog import Turns, work
from everyday.system import TEXT, System

TABLES = 300
BLOB_BYTES = 5_000_000
POINT_KEYS = 10_000


@work("5,000 point queries")
def point_queries(system: System) -> Turns:
    system.items(POINT_KEYS)
    yield from repeat(partial(read_points, system.driver, 5000))


@work("5,000 point queries in 50 threads")
def threads(system: System) -> Turns:
    system.items(POINT_KEYS)
    with ExitStack() as stack:
        drivers = [stack.enter_context(closing(system.connect())) for _ in range(50)]
        pool = stack.enter_context(ThreadPoolExecutor(len(drivers)))
        yield from repeat(lambda: list(pool.map(read_points, drivers, repeat(100))))


@work("a report with a join and a sort")
def report(system: System) -> Turns:
    system.create("people", "name TEXT")
    system.fill("people", 10_000, TEXT)
    system.create("sales", "person bigint, note TEXT, amount bigint")
    system.fill("sales", 100_000, f"i * 7919 % 10000 + 1, {TEXT}, i % 97")

    sql = (
        "SELECT name, count(DISTINCT note), sum(amount) AS total "
        "FROM sales JOIN people ON people.id = person GROUP BY name ORDER BY total DESC LIMIT 10"
    )
    yield from repeat(partial(system.driver.rows, sql))


@work("the last page of 200,000 sorted rows", limit=3)
def last_page(system: System) -> Turns:
    system.items(200_000)
    sql = "SELECT * FROM items ORDER BY name LIMIT 20 OFFSET 199980"
    yield from repeat(partial(system.driver.rows, sql))


@work("an index on 200,000 rows")
def create_index(system: System) -> Turns:
    system.items(200_000)
    while True:
        yield partial(system.driver.rows, "CREATE INDEX items_name ON items (name)")
        system.driver.rows("DROP INDEX items_name")


@work("an update of 30,000 indexed rows")
def update_all(system: System) -> Turns:
    while True:
        system.items(30_000)
        system.driver.rows("CREATE INDEX items_price ON items (price)")
        yield partial(system.driver.rows, "UPDATE items SET price = price * 31 % 100003")


@work("`executemany` of 10,000 random keys", has_transactions=True)
def random_keys(system: System) -> Turns:
    rows = [(random.randbytes(16).hex(), random.randbytes(16).hex()) for _ in range(10_000)]
    sql = "INSERT INTO events (uuid, note) VALUES (?, ?)"
    while True:
        system.create("events", "uuid TEXT UNIQUE, note TEXT UNIQUE")
        yield partial(system.driver.insert_many, sql, rows)


@work("4 writes of a blob of 5 MB")
def write_blobs(system: System) -> Turns:
    insert = partial(system.driver.rows, "INSERT INTO files (body) VALUES (?)")
    while True:
        # Equal bytes on a reused page would be no change that dqlite has to send.
        blobs = [random.randbytes(BLOB_BYTES) for _ in range(4)]
        system.create("files", "body bytea" if system.is_postgres else "body BLOB")
        yield partial(list, map(insert, blobs))


@work("20 reads of a blob of 5 MB")
def read_blobs(system: System) -> Turns:
    system.create("files", "body bytea" if system.is_postgres else "body BLOB")
    system.driver.rows("INSERT INTO files (body) VALUES (?)", random.randbytes(BLOB_BYTES))
    # Otherwise PostgreSQL would send hexadecimal digits.
    options = {"binary": True} if system.is_postgres else {}

    def run() -> None:
        for _ in range(20):
            system.driver.connection.execute("SELECT body FROM files", **options).fetchall()

    yield from repeat(run)


@work("100 reads of a text of 1 MB")
def read_texts(system: System) -> Turns:
    system.create("pages", "body TEXT")
    system.driver.rows("INSERT INTO pages (body) VALUES (?)", random.randbytes(500_000).hex())

    def run() -> None:
        for _ in range(100):
            system.driver.rows("SELECT body FROM pages")

    yield from repeat(run)


@work("100 rewrites of 100 KB of JSON")
def rewrite_json(system: System) -> Turns:
    """Each version is longer at its start, so that all its bytes move."""
    entries = [{"id": i, "name": random.randbytes(12).hex()} for i in range(2000)]
    texts = [json.dumps({"seen": "x" * i, "entries": entries}) for i in range(100)]
    system.create("documents", "body TEXT")
    system.fill("documents", 1, "''")

    update = partial(system.driver.rows, "UPDATE documents SET body = ?")
    yield from repeat(lambda: list(map(update, texts)))


@work(f"creating {TABLES} tables")
def create_tables(system: System) -> Turns:
    while True:
        with tables_dropped(system):
            yield partial(create_many_tables, system)


@work(f"40 connections to {TABLES} tables")
def connect(system: System) -> Turns:
    def run() -> None:
        for _ in range(40):
            with closing(system.connect()) as driver:
                driver.rows("SELECT * FROM table_0")

    with tables_dropped(system):
        create_many_tables(system)
        yield from repeat(run)


def read_points(driver: Driver, number: int) -> None:
    sql = f"SELECT name FROM items WHERE id = {driver.mark}"
    for i in range(number):
        assert driver.connection.execute(sql, (i * 37 % POINT_KEYS + 1,)).fetchall()


def create_many_tables(system: System) -> None:
    """Each has ten columns and two indexes."""
    columns = ", ".join(f"column_{i} varchar(80) NOT NULL DEFAULT ''" for i in range(10))
    with system.driver.transaction():
        for i in range(TABLES):
            system.driver.rows(f"CREATE TABLE table_{i} (id INTEGER PRIMARY KEY, {columns})")
            system.driver.rows(f"CREATE INDEX table_{i}_first ON table_{i} (column_1)")
            system.driver.rows(f"CREATE INDEX table_{i}_second ON table_{i} (column_2)")


@contextmanager
def tables_dropped(system: System) -> Iterator[None]:
    """The many tables would slow down the later works."""
    try:
        yield
    finally:
        with system.driver.transaction():
            for i in range(TABLES):
                system.driver.rows(f"DROP TABLE IF EXISTS table_{i}")
