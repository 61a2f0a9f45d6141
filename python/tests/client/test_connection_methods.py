"""Further methods of connections, cursors and clients."""

from __future__ import annotations

import contextlib
import sqlite3

import pytest

import dqlite
import dqlite.aio
import dqlite.dbapi
import dqlite.rows


@pytest.fixture
async def aconn(url):
    async with dqlite.aio.connect(url) as connection:
        yield connection


def test_client_of_node_connects(server, database):
    with dqlite.Client(server) as client, client.connect(database) as conn:
        assert conn.fetchval("select 1") == 1
        assert client.connection_targets()[0] == server.connection_targets()[0]


def test_hosts_argument(server):
    with dqlite.connect(hosts=[server.address], database="hosts") as conn:
        assert conn.database == "hosts"
        assert conn.fetchval("select 1") == 1


async def test_cursor_optional_attributes(conn, aconn):
    for cursor in (conn.cursor(), aconn.cursor()):
        cursor.setinputsizes([1])
        cursor.setoutputsize(1, 2)
        for call in (lambda c: c.callproc("f"), lambda c: c.nextset(), lambda c: c.scroll(1)):
            with pytest.raises(dqlite.NotSupportedError):
                call(cursor)


@pytest.mark.parametrize("method", ["load_extension", "blobopen", "tpc_commit", "xid"])
async def test_unsupported_method_names_itself(conn, aconn, url, method):
    with contextlib.closing(dqlite.dbapi.connect(url)) as third:
        # The last one has blobs, as sqlite3 does.
        for connection in (conn, aconn) if method == "blobopen" else (conn, aconn, third):
            with pytest.raises(dqlite.NotSupportedError, match=method):
                getattr(connection, method)()


def test_forget_tokens(server, database):
    with dqlite.Client([server.address]) as client:
        assert client.forget_tokens(database, 0) == 0
        with client.connect(database) as conn:
            for _ in range(3):
                conn.run_transaction(lambda c: c.fetchval("select 1"), token=dqlite.new_token())
            assert client.forget_tokens(database, 3600) == 0
            assert client.forget_tokens(database, -10) == 3
            with pytest.raises(dqlite.ProgrammingError, match="seconds"):
                client.forget_tokens(database, "1h")


def test_dump_from_address(trio, until):
    with dqlite.Client(trio.addresses) as client:
        with client.connect("files") as conn:
            conn.execute("create table t(a)")
            conn.execute("insert into t values ('needle')")
        for address in trio.addresses:

            def is_there(address=address):
                files = client.dump("files", address=address)
                return b"needle" in b"".join(files.values())

            until(is_there)
        with pytest.raises(dqlite.Error):
            client.dump("files", address="127.0.0.1:1")


async def test_asyncio_server_version_is_cached(aconn, conn):
    with pytest.raises(dqlite.InterfaceError, match=r"await get_server_version\(\)"):
        _ = aconn.server_version
    seen = []
    aconn.set_trace_callback(seen.append)
    conn.set_trace_callback(seen.append)
    version = await aconn.get_server_version()
    assert version == aconn.server_version == await aconn.get_server_version()
    assert version == conn.server_version == conn.server_version
    assert seen == ["SELECT sqlite_version()"] * 2
    aconn._core.terminate()  # noqa: SLF001 - the session is lost
    assert await aconn.get_server_version() == version
    assert aconn.session_number == 2


def test_server_version_begins_no_transaction(url):
    with contextlib.closing(dqlite.dbapi.connect(url, autocommit=False)) as manual:
        assert manual.server_version >= (3, 40)
        assert not manual.in_transaction
    with pytest.raises(dqlite.InterfaceError, match="closed"):
        _ = manual.server_version


async def test_asyncio_total_changes(aconn):
    await aconn.execute("create table t(id integer primary key, a)")
    assert aconn.total_changes == 0
    await aconn.execute("insert into t(a) values (1), (2)")
    await aconn.execute("update t set a = 3 where a = 1 returning id")
    assert aconn.total_changes == 3
    await aconn.executemany("insert into t(a) values (?)", [[1]] * 4)
    await aconn.fetchmany("insert into t(a) values (?) returning id", [[1]] * 2)
    await aconn.fetchmany("insert into t(a) values (?)", [[1]])
    assert aconn.total_changes == 10
    script = "delete from t where a = 2; select * from t; insert into t values (99, 0)"
    await aconn.executescript(script)
    await aconn.execute_insert("insert into t(a) values (?)", [7])
    assert aconn.total_changes == 13
    cursor = aconn.cursor()
    await cursor.execute("delete from t where id < 4")
    assert aconn.total_changes == 13 + cursor.rowcount


async def test_asyncio_cursor_executescript(aconn):
    cursor = await aconn.execute("select 1")
    script = "create table t(a); insert into t values (1); insert into t values (2)"
    assert await cursor.executescript(script) is cursor
    assert (await cursor.fetchall(), cursor.description, cursor.rowcount) == ([], None, -1)
    with pytest.raises(dqlite.OperationalError, match="no such table") as caught:
        await cursor.executescript("delete from t;\n\ndelete from u")
    assert (caught.value.index, caught.value.line) == (1, 3)
    assert await aconn.fetchval("select count(*) from t") == 0
    await cursor.close()
    with pytest.raises(dqlite.InterfaceError, match="cursor is closed"):
        await cursor.executescript("select 1")


async def test_asyncio_cursor_row_factory(aconn):
    rows = dqlite.rows
    count = "with recursive n(v) as (select 1 union all select v + 1 from n limit 5000)"
    cursor = aconn.cursor()
    assert cursor.with_row_factory(rows.dict_row) is cursor
    await cursor.execute("select 1 as a, 2 as b")
    assert await cursor.fetchone() == {"a": 1, "b": 2}
    scalars = aconn.cursor(f"{count} select v from n").with_row_factory(rows.scalar_row)
    assert await scalars.fetchmany(3) == [1, 2, 3]
    scalars.with_row_factory(rows.list_row)  # by the next statement
    assert await scalars.fetchall() == list(range(4, 5001))
    await scalars.execute("select 1")
    assert await scalars.fetchall() == [[1]]
    scalars.with_row_factory(None)
    await scalars.execute("select 1")
    row = await scalars.fetchone()
    assert (row, type(row)) == ((1,), tuple)
    assert type(await aconn.fetchrow("select 1")) is dqlite.Record
    with pytest.raises(dqlite.ProgrammingError, match="row_factory"):
        cursor.with_row_factory(7)


async def test_asyncio_backup(aconn, tmp_path):
    await aconn.executescript("create table t(a); insert into t values ('x')")
    await aconn.backup(tmp_path / "copy.db")
    copy = sqlite3.connect(tmp_path / "copy.db")
    assert copy.execute("select a from t").fetchall() == [("x",)]
    lines = [line async for line in aconn.iterdump()]
    assert lines == list(copy.iterdump())
    copy.close()
    assert (await aconn.serialize()).startswith(b"SQLite format 3")


async def test_foreign_keys_option(url):
    with dqlite.connect(url) as conn:
        conn.execute("create table parent(id integer primary key)")
        conn.execute("create table child(parent references parent(id))")
        with pytest.raises(dqlite.IntegrityError):
            conn.execute("insert into child values (1)")
    insert = "insert into child values (1)"
    with dqlite.connect(url, foreign_keys=False) as conn:
        assert conn.execute(insert).rowcount == 1
    with dqlite.ConnectionPool(url, foreign_keys=False) as pool:
        assert pool.execute(insert).rowcount == 1
        pool.expire_connections()
        assert pool.execute(insert).rowcount == 1
    async with dqlite.aio.connect(url, foreign_keys=False) as conn:
        assert (await conn.execute(insert)).rowcount == 1
    async with dqlite.create_pool(url, foreign_keys=False) as pool:
        assert (await pool.execute(insert)).rowcount == 1


def test_lastrowid_after_returning(conn):
    conn.execute("create table t(id integer primary key, a)")
    cursor = conn.execute("insert into t(a) values (1), (2) returning a")
    assert cursor.lastrowid == 2
    assert cursor.fetchall() == [(1,), (2,)]
    assert cursor.execute("select a from t").lastrowid == 2
    other = conn.execute("insert into t(a) values (3) returning a")
    conn.execute("insert into t(a) values (4)")
    assert other.lastrowid == 3


def test_row_id_after_returning_needs_no_request(relay, database):
    with dqlite.connect(relay, database=database) as conn:
        conn.execute("create table t(a)")
        cursor = conn.execute("insert into t values ('x') returning a")
        assert cursor.fetchall() == [("x",)]
        before = len(relay.requests())
        assert cursor.lastrowid == 1
        assert len(relay.requests()) == before


def test_cursor_repr(conn):
    cursor = conn.cursor()
    assert repr(cursor) == "<dqlite.Cursor without result>"
    cursor.execute("select 1 as a, 2 as b union all select 3, 4")
    cursor.fetchone()
    assert repr(cursor) == "<dqlite.Cursor of a, b: 1 rows to read>"
    cursor.close()
    assert repr(cursor) == "<dqlite.Cursor closed>"


def test_lazy_names_are_listed():
    assert {"ConnectionPool", "create_pool", "new_token", "wire"} <= set(dir(dqlite))
