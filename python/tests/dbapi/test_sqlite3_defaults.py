"""A program that names no option has the results of ``sqlite3``, with threads and with asyncio."""

from __future__ import annotations

import datetime as dt
import inspect
import sqlite3
import subprocess
import sys
from collections.abc import AsyncIterator
from typing import Any

import pytest

import dqlite
import dqlite.aio.dbapi
import dqlite.dbapi
from dqlite.dbapi import _declared_types

FEEDS = """
    CREATE TABLE feeds (url TEXT PRIMARY KEY, title TEXT);
    CREATE TABLE entries (feed TEXT REFERENCES feeds ON DELETE CASCADE);
    INSERT INTO feeds VALUES ('a', 'old title');
    INSERT INTO entries VALUES ('a'), ('a');
"""
SAVE_FEED = "INSERT OR REPLACE INTO feeds VALUES ('a', 'new title')"
COUNT_ENTRIES = "SELECT count(*) FROM entries"

TIMES = """
    CREATE TABLE times (day DATE, seen DATETIME, at TIMESTAMP, ok BOOLEAN);
    INSERT INTO times VALUES ('2026-03-01', '2026-03-01 04:05:06', '2026-03-01 04:05:06.5', 1);
"""

pytestmark = pytest.mark.filterwarnings("ignore:The default:DeprecationWarning")


async def done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def rows(conn: Any, sql: str, *values: Any) -> list[Any]:
    cursor = await done(conn.execute(sql, values))
    return await done(cursor.fetchall())


@pytest.fixture(params=[dqlite.dbapi, dqlite.aio.dbapi], ids=["threads", "asyncio"])
async def connect(request: pytest.FixtureRequest) -> AsyncIterator[Any]:
    opened = []

    async def connect(target: Any, script: str, **options: Any) -> Any:
        opened.append(await done(request.param.connect(target, **options)))
        await done(opened[-1].executescript(script))
        return opened[-1]

    yield connect
    for conn in opened:
        await done(conn.close())


def local_repr(script: str, sql: str, **options: Any) -> str:
    """Ask a new process. Django may have registered its converters with ``sqlite3`` in this one."""
    program = f"""
import sqlite3
conn = sqlite3.connect(":memory:", **{options!r})
print(conn.executescript({script!r}).execute({sql!r}).fetchall())"""
    return subprocess.check_output([sys.executable, "-c", program], text=True).strip()


async def test_replaced_parent_keeps_its_children(connect, url):
    conn = await connect(url, FEEDS)
    await done(conn.execute(SAVE_FEED))
    await done(conn.execute("INSERT INTO entries VALUES ('no such feed')"))
    assert await rows(conn, COUNT_ENTRIES) == [(3,)]


async def test_dump_leaves_foreign_keys_off(connect, url):
    conn = await connect(url, f"PRAGMA foreign_keys=OFF; BEGIN TRANSACTION; {FEEDS} COMMIT;")
    await done(conn.execute(SAVE_FEED))
    assert await rows(conn, COUNT_ENTRIES) == [(2,)]


@pytest.mark.parametrize("foreign_keys", [False, True])
@pytest.mark.parametrize("removal", ["DROP TABLE entries", "ALTER TABLE entries RENAME TO old"])
async def test_script_that_looks_like_a_dump_keeps_its_order(connect, url, removal, foreign_keys):
    again = f"{removal}; CREATE TABLE IF NOT EXISTS entries (feed REFERENCES feeds);"
    conn = await connect(url, FEEDS, foreign_keys=foreign_keys)
    await done(conn.executescript(f"BEGIN TRANSACTION; {again} COMMIT;"))
    assert await rows(conn, COUNT_ENTRIES) == [(0,)]


async def test_script_that_renames_a_parent_keeps_its_order(connect, url):
    conn = await connect(url, "CREATE TABLE users (id INTEGER PRIMARY KEY)", foreign_keys=True)
    script = """BEGIN TRANSACTION;
        ALTER TABLE users RENAME TO old;
        CREATE TABLE users (id INTEGER PRIMARY KEY);
        CREATE TABLE orders (user REFERENCES users);
        COMMIT;"""
    await done(conn.executescript(script))
    assert await rows(conn, "SELECT `table` FROM pragma_foreign_key_list('orders')") == [("users",)]


async def test_failed_script_with_a_pragma_leaves_no_table(connect, url):
    conn = await connect(url, FEEDS, foreign_keys=True)
    script = """PRAGMA foreign_keys=ON; BEGIN TRANSACTION;
        CREATE TABLE tags (feed REFERENCES feeds);
        INSERT INTO missing VALUES (1);
        COMMIT;"""
    with pytest.raises(dqlite.OperationalError, match="missing"):
        await done(conn.executescript(script))
    await done(conn.rollback())
    assert await rows(conn, "SELECT 1 FROM sqlite_schema WHERE name = 'tags'") == []


async def test_script_copies_the_rows_that_it_has_inserted(connect, url):
    conn = await connect(url, FEEDS, foreign_keys=True)
    script = """BEGIN TRANSACTION;
        DROP VIEW IF EXISTS unrelated;
        CREATE TABLE child (parent REFERENCES parent);
        INSERT INTO child VALUES (1);
        CREATE TABLE copy AS SELECT * FROM child;
        CREATE TABLE parent (id INTEGER PRIMARY KEY);
        INSERT INTO parent VALUES (1);
        COMMIT;"""
    await done(conn.executescript(script))
    assert await rows(conn, "SELECT * FROM copy") == [(1,)]


@pytest.mark.parametrize(
    ("options", "pragma", "left"),
    [({}, "", 2), ({"foreign_keys": True}, "", 0), ({}, "PRAGMA foreign_keys = ON;", 0)],
    ids=["default", "option", "pragma"],
)
async def test_new_session_keeps_the_enforcement(
    relay, connect, database, *, options, pragma, left
):
    conn = await connect(relay.url(database), pragma + FEEDS, **options)
    relay.cut()
    await done(conn.execute(SAVE_FEED))
    assert await rows(conn, COUNT_ENTRIES) == [(left,)]


@pytest.mark.parametrize("consistency", ["fresh", "linearizable"])
async def test_other_consistency_level_has_the_defaults(connect, url, consistency):
    conn = (await connect(url, FEEDS + TIMES)).with_consistency(consistency)
    await done(conn.execute(SAVE_FEED))
    assert await rows(conn, COUNT_ENTRIES) == [(2,)]
    assert await rows(conn, "SELECT day FROM times") == [("2026-03-01",)]


@pytest.mark.cluster
async def test_transaction_of_the_near_node_has_the_defaults(connect, trio, database):
    leader = trio.wait_for_leader()
    near = next(node for node in trio.nodes if node is not leader)
    hosts = ",".join([near.address, *(it for it in trio.addresses if it != near.address)])
    conn = await connect(f"{hosts}/{database}", FEEDS + TIMES, consistency="fresh")

    # On a busy machine, the leader may answer some reads.
    before = near.status()["reads"]["fresh"]
    while near.status()["reads"]["fresh"] == before:
        assert await rows(conn, "SELECT day FROM times") == [("2026-03-01",)]
    assert await rows(conn, "PRAGMA foreign_keys") == [(0,)]

    await done(conn.execute("BEGIN"))
    assert await rows(conn, COUNT_ENTRIES) == [(2,)]
    await done(conn.execute(SAVE_FEED))
    await done(conn.commit())
    assert await rows(conn, COUNT_ENTRIES) == [(2,)]


async def test_values_are_returned_as_they_are_stored(connect, url):
    script = TIMES + "INSERT INTO times VALUES (20260301, '', 1772375000, 0)"
    found = await rows(await connect(url, script), "SELECT * FROM times")
    assert repr(found) == local_repr(script, "SELECT * FROM times")


@pytest.mark.parametrize("detect_types", [1, 2, 3], ids=["declared", "named", "both"])
async def test_detect_types_converts_what_sqlite3_converts(connect, url, detect_types):
    sql = 'SELECT *, seen AS "named [timestamp]" FROM times'
    found = await rows(await connect(url, TIMES, detect_types=detect_types), sql)
    assert repr(found) == local_repr(TIMES, sql, detect_types=detect_types)


async def test_default_converters_read_what_those_of_sqlite3_read(connect, url):
    script = f"""{TIMES} INSERT INTO times (day, at) VALUES
        ('', ''), ('2024-1-2', '2024-1-2 3:4:5'), (x'', '2024-01-02 03:04:05.123456789'),
        (NULL, '2024-01-02 03:04:05.000006+02:00')"""
    sql, options = "SELECT day, at FROM times", {"detect_types": sqlite3.PARSE_DECLTYPES}
    found = await rows(await connect(url, script, **options), sql)
    assert repr(found) == local_repr(script, sql, **options)


async def test_converter_applies_to_any_declared_type(connect, url):
    dqlite.dbapi.register_converter("WORDS_OF_A_TEST", bytes.split)
    script = "CREATE TABLE t (a WORDS_OF_A_TEST)"
    conn = await connect(url, script, detect_types=dqlite.dbapi.PARSE_DECLTYPES)
    assert await rows(conn, "INSERT INTO t VALUES ('x y') RETURNING a") == [([b"x", b"y"],)]


@pytest.mark.parametrize("column", ["day", "at"])
async def test_default_converters_refuse_an_integer(connect, url, column):
    script = TIMES + "UPDATE times SET day = 20260301, at = 1712031512345"
    conn = await connect(url, script, detect_types=dqlite.dbapi.PARSE_DECLTYPES)
    with pytest.raises(ValueError, match="is no date"):
        await rows(conn, f"SELECT {column} FROM times")


async def test_dates_are_converted_on_a_server_without_declared_types(connect, url, monkeypatch):
    monkeypatch.setattr(_declared_types, "QUERY", "SELECT missing_as_upstream(?)")
    conn = await connect(url, TIMES, detect_types=dqlite.dbapi.PARSE_DECLTYPES)
    expected = (dt.date(2026, 3, 1), dt.datetime(2026, 3, 1, 4, 5, 6, 500_000))
    assert await rows(conn, "SELECT day, at FROM times") == [expected]
