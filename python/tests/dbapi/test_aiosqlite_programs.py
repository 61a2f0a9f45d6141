"""Programs for aiosqlite run on `dqlite.aio.dbapi` with another import."""

from __future__ import annotations

import asyncio
import gc
import sqlite3
import warnings
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

import dqlite
import dqlite.aio.dbapi as aiosqlite
import dqlite.dbapi


@pytest.fixture
async def db(url: str) -> Any:
    async with aiosqlite.connect(url, timeout=10, check_same_thread=False) as connection:
        await connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT)")
        await connection.commit()
        yield connection


async def test_helpers_return_what_aiosqlite_returns(db: aiosqlite.Connection) -> None:
    db.row_factory = aiosqlite.Row
    assert await db.execute_insert("INSERT INTO t (a) VALUES (?)", ("x",)) == (1,)
    await db.executemany("INSERT INTO t (a) VALUES (?)", [("y",), ("z",)])
    await db.executescript("INSERT INTO t (a) VALUES ('w'); SELECT 1")
    assert (db.total_changes, db.in_transaction, db.isolation_level) == (4, False, "IMMEDIATE")
    assert [row["a"] for row in await db.execute_fetchall("SELECT a FROM t")] == list("xyzw")
    assert "INSERT INTO \"t\" VALUES(1,'x');" in [line async for line in db.iterdump()]
    seen: list[str] = []
    await db.set_trace_callback(seen.append)
    await db.execute("SELECT 1")
    assert seen == ["SELECT 1"]
    with pytest.raises(aiosqlite.NotSupportedError, match="cancel the task"):
        await db.interrupt()


async def test_text_factory_and_converters_apply(db: aiosqlite.Connection) -> None:
    db.text_factory = bytes
    assert await db.execute_fetchall("SELECT 'ü', 1") == [("ü".encode(), 1)]
    db.text_factory, db.detect_types = str, aiosqlite.PARSE_COLNAMES
    aiosqlite.register_converter("twice", lambda text: text.decode() * 2)
    async with db.execute("SELECT 'a' AS \"a [twice]\"") as cursor:
        assert cursor.description is not None
        assert (cursor.description[0][0], await cursor.fetchone()) == ("a", ("aa",))


async def test_exceptions_are_in_the_module(db: aiosqlite.Connection) -> None:
    await db.execute("INSERT INTO t VALUES (1, 'x')")
    with pytest.raises(aiosqlite.IntegrityError):
        await db.execute("INSERT INTO t VALUES (1, 'x')")


def stored(url: str) -> list[str]:
    """Return what another client sees in the table of `db`."""
    with dqlite.connect(url) as other:
        return [row[0] for row in other.fetch("SELECT a FROM t ORDER BY id")]


INSERT = "INSERT INTO t (a) VALUES (?)"
ONE = ("execute", "INSERT INTO t VALUES (1)")
TWO = ("execute", "INSERT INTO t VALUES (2)")
PROGRAMS: dict[str, list[tuple[Any, ...]]] = {
    "insert": [ONE],
    "commit": [ONE, ("commit",), TWO],
    "rollback": [ONE, ("rollback",), TWO, ("commit",)],
    "many": [("executemany", "INSERT INTO t VALUES (?)", [(1,), (2,)])],
    "schema": [("execute", "CREATE TABLE u AS SELECT 1"), ("rollback",)],
    "schema in transaction": [ONE, ("execute", "CREATE TABLE u (a)"), ("rollback",)],
    "with clause": [("execute", "WITH x(a) AS (SELECT 1) INSERT INTO t SELECT a FROM x")],
    "script": [ONE, ("executescript", "INSERT INTO t VALUES (2); CREATE TABLE u (a)")],
    "script begins": [("executescript", "BEGIN; INSERT INTO t VALUES (1)"), TWO, ("rollback",)],
    "begin": [("execute", "BEGIN"), ONE, ("commit",), TWO],
    "savepoint": [("execute", "SAVEPOINT s"), ONE, ("execute", "RELEASE s")],
    "wrong sql": [("execute", "INSERT INTO u VALUES (1)"), ("execute", "CREATE TABLE u (a)")],
    "wrong sql later": [ONE, ("execute", "INSERT INTO u VALUES (1)"), ("commit",)],
    "wrong sql, many": [("executemany", "INSERT INTO u VALUES (?)", [(1,), (2,)])],
    "conflict": [ONE, ONE, TWO, ("commit",)],
    "or rollback": [ONE, ("execute", "INSERT OR ROLLBACK INTO t VALUES (1)"), TWO, ("commit",)],
}


@pytest.mark.parametrize("level", [..., None, "DEFERRED"], ids=repr)
@pytest.mark.parametrize("name", PROGRAMS)
@pytest.mark.parametrize("ours", [aiosqlite, dqlite.dbapi], ids=["asyncio", "threads"])
async def test_same_writes_are_kept_as_by_sqlite3(
    url: str, tmp_path: Path, ours: Any, name: str, level: Any
) -> None:
    """aiosqlite passes each call on to a connection of ``sqlite3``."""
    options = {} if level is ... else {"isolation_level": level}

    async def observe(module: Any, target: Any) -> list[Any]:
        async def call(method: Any, *args: Any, **named: Any) -> Any:
            result = method(*args, **named)
            return await result if module is aiosqlite else result

        seen: list[Any] = []
        conn = await call(module.connect, target, **options)
        await call(conn.executescript, "CREATE TABLE t (a UNIQUE)")
        await call(conn.commit)
        for method, *args in PROGRAMS[name]:
            try:
                await call(getattr(conn, method), *args)
            except sqlite3.DatabaseError:
                seen.append("refused")
            seen.append(conn.in_transaction)
        await call(conn.close)
        conn = await call(module.connect, target)
        kept = await call(conn.execute, "SELECT a FROM t UNION SELECT name FROM sqlite_master")
        seen.append(await call(kept.fetchall))
        await call(conn.close)
        return seen

    assert await observe(ours, url) == await observe(sqlite3, tmp_path / "file.db")


@pytest.mark.parametrize("call", ["close", "rollback", "commit"])
async def test_isolation_level_none_commits(db: aiosqlite.Connection, url: str, call: str) -> None:
    await db.execute(INSERT, ["x"])
    db.isolation_level = None
    assert (db.isolation_level, db.in_transaction) == (None, False)
    await getattr(db, call)()
    assert stored(url) == ["x"]


@pytest.mark.parametrize("autocommit", [..., False, True])
async def test_calls_of_several_tasks_run_in_order(
    db: aiosqlite.Connection, url: str, autocommit: Any
) -> None:
    shared = await aiosqlite.connect(
        url, **({} if autocommit is ... else {"autocommit": autocommit})
    )
    await asyncio.gather(
        shared.execute(INSERT, ["a"]),
        shared.execute(INSERT, ["b"]),
        shared.commit(),
        shared.commit(),
        shared.executemany(INSERT, [["c"], ["d"]]),
        shared.commit(),
        shared.close(),
    )
    assert stored(url) == list("abcd")


async def test_connect_returns_the_connection_that_is_awaited(url: str) -> None:
    conn = aiosqlite.connect(url)
    assert isinstance(conn, aiosqlite.Connection)
    conn.row_factory = aiosqlite.Row
    assert await asyncio.gather(conn, conn) == [conn, conn]
    async with conn as entered:
        assert entered is conn is await conn
        assert (await conn.execute_fetchall("SELECT 1 AS one"))[0]["one"] == 1
        assert conn.native.session_number == 1
    await conn.close()
    with pytest.raises(ValueError, match="closed"):
        await conn.execute("SELECT 1")
    with pytest.raises(ValueError, match="closed"):
        await conn.commit()


async def test_connect_is_a_coroutine_for_tasks(url: str) -> None:
    conn = await asyncio.create_task(aiosqlite.connect(url))
    assert conn.native.address is not None
    conn.stop()
    assert conn.closed
    cancelled = asyncio.create_task(aiosqlite.connect(url))
    await asyncio.sleep(0)
    cancelled.cancel()
    with pytest.raises(asyncio.CancelledError):
        await cancelled


def test_connection_that_was_never_opened_does_not_warn(url: str) -> None:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        aiosqlite.connect(url)
        gc.collect()
    assert not caught


async def test_other_forms_of_calls(db: aiosqlite.Connection) -> None:
    async with db.execute_insert(INSERT, parameters=["x"]) as row:
        assert row == (1,)
    async with db.execute_fetchall("SELECT a FROM t", None) as rows:
        assert rows == [("x",)]
    db.row_factory = sqlite3.Row
    assert (await db.execute_fetchall("SELECT a FROM t"))[0]["a"] == "x"
    await db.create_function("twice", 1, lambda text: text * 2)
    assert (await db.execute_fetchall("SELECT twice(a) AS b FROM t"))[0]["b"] == "xx"


async def test_autocommit_false_includes_the_schema(db: aiosqlite.Connection, url: str) -> None:
    async with aiosqlite.connect(url, autocommit=False) as conn:
        await conn.execute("SELECT 1")
        assert not conn.in_transaction
        await conn.execute("DROP TABLE t")
        await conn.rollback()
    assert stored(url) == []


async def test_session_mode_applies_without_autocommit_option(db: aiosqlite.Connection) -> None:
    db.session_mode = "deferred"
    await db.execute("SELECT * FROM t")
    assert db.in_transaction
    await db.rollback()
    db.session_mode = "read_only"
    with pytest.raises(dqlite.ReadOnlyError):
        await db.execute(INSERT, ["x"])


async def test_connection_of_a_creator_follows_sqlalchemy(
    db: aiosqlite.Connection, url: str
) -> None:
    creator = {"async_creator_fn": lambda *_, **__: aiosqlite.connect(url)}
    engine = create_async_engine(url.replace("dqlite", "dqlite+aio", 1), connect_args=creator)
    async with engine.connect() as conn:
        await conn.execute(text("DROP TABLE t"))
        await conn.rollback()
    await engine.dispose()
    assert stored(url) == []


async def test_native_begins_no_transaction_for_the_feed_leases_and_workers(db: Any) -> None:
    native = db.native
    for call, argument in [
        (native.track_changes, "t"),
        (native.set_change_retention, 1 << 20),
        (native.untrack_changes, "t"),
    ]:
        await call(argument)
        assert not db.in_transaction, call

    async with native.lease("a") as lease:
        await lease.publish(1)
        async with lease.transaction():
            await native.queue("q").put(1)
            await native.queue("q").put(2)
        assert await lease.holder() is not None
        assert not db.in_transaction

    await (await native.queue("q").get(0)).complete()
    async with (await native.queue("q").get(0)).transaction():
        await native.execute("INSERT INTO t (a) VALUES ('done')")
    assert not db.in_transaction
