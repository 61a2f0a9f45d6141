"""Works with features of dqlite. The other systems reach the same result with their usual means."""

from __future__ import annotations

import io
import json
from contextlib import closing
from functools import partial
from itertools import repeat

import pyarrow as pa
import pyarrow.csv
from drivers import Driver

from everyday.catalog import Turns, work
from everyday.system import System

ARROW_ROWS = 100_000
JOBS = 100
CHANGES, CHANGES_PER_COMMIT = 20_000, 100
RESULTS = 200
COUNTER, INCREMENT = "SELECT value FROM counters", "UPDATE counters SET value = value + 1"


@work(f"Arrow: {ARROW_ROWS:,} rows in and out")
def arrow(system: System) -> Turns:
    """PostgreSQL has COPY with Arrow's reader and writer of CSV. The file has tuples."""
    names = [f"name {i}" for i in range(ARROW_ROWS)]
    table = pa.table({"name": names, "price": range(ARROW_ROWS)})
    select, connection = "SELECT name, price FROM items", system.driver.connection

    def ours() -> pa.Table:
        connection.bulk_load("items", table)
        return pa.table(connection.execute(select).fetch_arrow())

    def postgres() -> pa.Table:
        sent = io.BytesIO()
        pyarrow.csv.write_csv(table, sent)
        with connection.cursor().copy("COPY items (name, price) FROM STDIN CSV HEADER") as copy:
            copy.write(sent.getvalue())
        with connection.cursor().copy(f"COPY ({select}) TO STDOUT CSV HEADER") as copy:
            return pyarrow.csv.read_csv(io.BytesIO(b"".join(copy)))

    def file() -> pa.Table:
        rows = list(zip(*table.to_pydict().values(), strict=True))
        system.driver.insert_many("INSERT INTO items (name, price) VALUES (?, ?)", rows)
        return pa.table(list(zip(*system.driver.rows(select), strict=True)), table.column_names)

    def run() -> None:
        result = ours() if system.is_ours else postgres() if system.is_postgres else file()
        assert result.num_rows == ARROW_ROWS

    while True:
        system.items(0)
        yield run


@work(f"{JOBS} jobs, put and done")
def jobs(system: System) -> Turns:
    """The others have a plain table, with a commit each for the put, the claim and the end."""
    if system.is_ours:
        yield from repeat(partial(use_queue, system.driver))
        return

    system.create("jobs", "payload TEXT, is_taken bigint")
    system.driver.rows("CREATE INDEX jobs_due ON jobs (is_taken, id)")
    yield from repeat(partial(use_table_of_jobs, system))


@work(f"{CHANGES:,} changes through the feed")
def feed(system: System) -> Turns:
    """The others have a trigger that writes the old and the new row to an outbox."""
    driver, connection = system.driver, system.driver.connection

    def update() -> None:
        sql = "UPDATE items SET price = price + 1 WHERE id BETWEEN ? AND ?"
        for first in range(1, CHANGES, CHANGES_PER_COMMIT):
            driver.rows(sql, first, first + CHANGES_PER_COMMIT - 1)

    def ours() -> None:
        cursor = connection.change_cursor()
        update()
        rows = [(it.old, it.new) for one in connection.changes(after=cursor) for it in one.changes]
        assert len(rows) == CHANGES

    def theirs() -> None:
        last = driver.rows("SELECT coalesce(max(id), 0) FROM outbox")[0][0]
        update()
        assert len(driver.rows("SELECT * FROM outbox WHERE id > ? ORDER BY id", last)) == CHANGES

    system.items(CHANGES)
    if not system.is_ours:
        create_outbox(system)
        yield from repeat(theirs)
        return

    connection.track_changes("items")
    try:
        yield from repeat(ours)
    finally:
        connection.untrack_changes("items")


@work(f"{RESULTS} results of a live query", runs_on_file=False)
def live_query(system: System) -> Turns:
    """PostgreSQL has NOTIFY, and then a query."""

    def ours() -> None:
        for rows in listener.connection.watch(COUNTER):
            if rows[0][0] == RESULTS:
                return
            system.driver.rows(INCREMENT)

    def postgres() -> None:
        listener.rows("LISTEN changed")
        while listener.rows(COUNTER)[0][0] < RESULTS:
            system.driver.rows(f"{INCREMENT}; NOTIFY changed")
            assert list(listener.connection.notifies(timeout=10, stop_after=1))

    system.create("counters", "value bigint")
    system.fill("counters", 1, "0")
    with closing(system.connect()) as listener:
        while True:
            system.driver.rows("UPDATE counters SET value = 0")
            yield ours if system.is_ours else postgres


def use_queue(driver: Driver) -> None:
    queue = driver.connection.queue("jobs")
    for i in range(JOBS):
        queue.put({"number": i})

    for i in range(JOBS):
        job = queue.get()
        assert job.payload["number"] == i
        job.complete()


def use_table_of_jobs(system: System) -> None:
    rows = system.driver.rows
    for i in range(JOBS):
        rows("INSERT INTO jobs (payload, is_taken) VALUES (?, 0)", json.dumps({"number": i}))

    lock = "FOR UPDATE SKIP LOCKED" if system.is_postgres else ""
    first = f"SELECT id FROM jobs WHERE is_taken = 0 ORDER BY id LIMIT 1 {lock}"
    claim = f"UPDATE jobs SET is_taken = 1 WHERE id = ({first}) RETURNING id, payload"
    for i in range(JOBS):
        key, payload = rows(claim)[0]
        assert json.loads(payload)["number"] == i
        rows("DELETE FROM jobs WHERE id = ?", key)


def create_outbox(system: System) -> None:
    columns = "item bigint, old_name TEXT, old_price bigint, new_name TEXT, new_price bigint"
    system.create("outbox", columns)

    insert = (
        "INSERT INTO outbox (item, old_name, old_price, new_name, new_price) "
        "VALUES (old.id, old.name, old.price, new.name, new.price);"
    )
    action = f"BEGIN {insert} END"
    if system.is_postgres:
        body = f"$$BEGIN {insert} RETURN NULL; END$$"
        system.driver.rows(f"CREATE FUNCTION note() RETURNS trigger AS {body} LANGUAGE plpgsql")
        action = "EXECUTE FUNCTION note()"
    system.driver.rows(f"CREATE TRIGGER note AFTER UPDATE ON items FOR EACH ROW {action}")
