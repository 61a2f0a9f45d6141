"""The change feed fails, or reports an altered table, if changed rows need too much memory."""

from __future__ import annotations

import json
import re
import subprocess
import sys

import pytest

import dqlite
import dqlite.aio
from dqlite.testing import free_addresses

# An update that changes no value writes no page, but has an old and a new row of 1 MiB each.
TOUCH = "UPDATE t SET state = state WHERE id <= ?"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A statement may record 26 MiB here, and a transaction 32 MiB."""
    (address,) = free_addresses(1)
    with dqlite.Node(address, tmp_path_factory.mktemp("node"), memory_limit_bytes=64 << 20) as node:
        yield node


@pytest.fixture(scope="module")
def db(node):
    with node.connect("app") as conn:
        conn.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, state UNIQUE, body)")
        conn.execute("CREATE TABLE other (n)")
        for number in range(1, 15):
            conn.execute("INSERT INTO t VALUES (?1, ?1, zeroblob(1 << 20))", number)
        conn.track_changes("t")
        conn.track_changes("other")
        yield conn


def reports(db, cursor):
    """The tables of the changes, and the altered tables, by transaction."""
    feed = db.changes(cursor, accept_altered=True)
    return [([it.table for it in one.changes], list(one.altered)) for one in feed]


@pytest.fixture
def before_gap(db):
    """The cursor before a small transaction, a large one, and another small one."""
    cursor = db.change_cursor()
    db.execute("INSERT INTO other VALUES ('before')")
    db.execute(TOUCH, 14)
    db.execute("INSERT INTO other VALUES ('after')")
    return cursor


def skipping_cursor(message):
    return re.search(r"without reading the tables, continue after ([\da-f-]+)", message)[1]


def test_reader_that_follows_the_advice_gets_each_row_once(db, before_gap):
    advice = r"Read all tracked tables and `change_cursor\(\)` in one transaction"
    with pytest.raises(dqlite.ChangeCursorError, match=advice):
        list(db.changes(before_gap))
    db.execute("INSERT INTO other VALUES ('before the copy')")

    with db.transaction(readonly=True):
        rows = [row[0] for row in db.fetch("SELECT n FROM other")]
        cursor = db.change_cursor()
    db.execute("INSERT INTO other VALUES ('after the copy')")

    rows += [change.new["n"] for one in db.changes(cursor) for change in one.changes]
    assert rows == [row[0] for row in db.fetch("SELECT n FROM other")]


def test_reader_stops_at_a_large_statement_until_it_skips_it(db, before_gap):
    with db.changes(before_gap) as feed:
        assert feed.next().changes[0].new == {"n": "before"}
        for _ in range(2):
            with pytest.raises(dqlite.ChangeCursorError, match=r'rows of \["t"\]') as caught:
                feed.next()

    (rest,) = db.changes(skipping_cursor(str(caught.value)))
    assert rest.changes[0].new == {"n": "after"}


async def test_task_of_a_pool_stops_at_a_large_statement(node, before_gap):
    async with dqlite.aio.create_pool(f"{node.address}/app") as pool:
        async with pool.changes(before_gap) as feed:
            assert (await feed.next()).changes
            with pytest.raises(dqlite.ChangeCursorError):
                await feed.next()

        async with pool.changes(before_gap, accept_altered=True) as feed:
            assert [one.altered async for one in feed] == [[], ["t"], []]


def test_command_stops_at_a_large_statement(node, before_gap):
    def changes(*arguments):
        command = [sys.executable, "-m", "dqlite", "changes", node.address, "app", *arguments]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        return done, [json.loads(line)["altered"] for line in done.stdout.splitlines()]

    stopped, altered = changes("--after", before_gap)
    assert (stopped.returncode, altered) == (1, [[]])
    assert changes("--after", skipping_cursor(stopped.stderr))[1] == [[]]
    assert changes("--after", before_gap, "--accept-altered")[1] == [[], ["t"], []]


def test_only_the_large_statement_loses_its_rows(db):
    cursor = db.change_cursor()
    with db.transaction():
        db.execute("INSERT INTO other VALUES (1)")
        assert db.execute(TOUCH, 14).rowcount == 14
        assert db.fetchval("SELECT changes()") == 14
        db.execute(TOUCH, 1)
    db.execute(TOUCH, 14)

    assert reports(db, cursor) == [(["other", "t"], ["t"]), ([], ["t"])]


def test_statement_within_its_limit_gives_all_rows_in_order(db):
    cursor = db.change_cursor()
    db.execute(TOUCH, 12)

    (transaction,) = db.changes(cursor)
    assert [change.new["id"] for change in transaction.changes] == list(range(1, 13))
    assert not transaction.altered


@pytest.mark.long
def test_narrow_rows_count_with_their_size_in_the_feed(node):
    count = 360_000
    with node.connect("narrow", timeout=300) as conn:
        conn.execute("CREATE TABLE event (id INTEGER PRIMARY KEY)")
        conn.track_changes("event")
        cursor = conn.change_cursor()
        numbers = "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c LIMIT ?)"
        conn.execute(f"{numbers} INSERT INTO event SELECT i FROM c", count)

        (transaction,) = conn.changes(cursor)
        assert (len(transaction.changes), list(transaction.altered)) == (count, [])


def test_report_is_repeated_after_a_rollback_to_a_savepoint(db):
    cursor = db.change_cursor()
    with db.transaction():
        db.execute("SAVEPOINT before")
        db.execute(TOUCH, 14)
        db.execute("ROLLBACK TO before")
        db.execute(TOUCH, 14)

    assert reports(db, cursor) == [([], ["t"])]


@pytest.mark.parametrize(("resolution", "expected"), [("ABORT", []), ("FAIL", [([], ["t"])])])
def test_failed_statement_is_reported_if_it_is_kept(db, resolution, expected):
    cursor = db.change_cursor()
    with pytest.raises(dqlite.IntegrityError):
        db.execute(f"UPDATE OR {resolution} t SET state = iif(id = 14, -1, -id)")

    assert reports(db, cursor) == expected


def test_transaction_of_many_statements_stops_recording_rows(db):
    cursor = db.change_cursor()
    with db.transaction():
        # The rollbacks keep the commit small. Their rows count nevertheless.
        for _ in range(17):
            db.execute("SAVEPOINT before")
            db.execute(TOUCH, 1)
            db.execute("ROLLBACK TO before")
        for _ in range(3):
            db.execute(TOUCH, 1)
    db.execute(TOUCH, 1)

    assert reports(db, cursor) == [([], ["t"]), (["t"], [])]
