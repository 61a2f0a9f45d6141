"""Query loggers and trace callbacks."""

from __future__ import annotations

import time

import pytest

import dqlite
import dqlite.aio


@pytest.fixture
async def aconn(url):
    async with dqlite.aio.connect(url) as connection:
        yield connection


def test_query_logger_gets_each_statement(conn):
    told, begun = [], time.monotonic()
    conn.add_query_logger(told.append)
    conn.add_query_logger(told.append)
    conn.execute("create table t(a)")
    conn.execute("insert into t values (?)", ["secret"])
    conn.fetch("select * from t where a <> ? and a <> ?", 1, 2)
    with pytest.raises(dqlite.OperationalError):
        conn.fetchval("select nothing")
    conn.remove_query_logger(told.append)
    conn.remove_query_logger(told.append)
    conn.fetchval("select 1")
    assert [(query.sql[:6], query.params_count, query.rows) for query in told] == [
        ("create", 0, -1),
        ("insert", 1, 1),
        ("select", 2, 1),
        ("select", 0, -1),
    ]
    assert "secret" not in repr(told)
    assert {query.address for query in told} == {conn.address}
    assert isinstance(told[-1].exception, dqlite.OperationalError)
    assert told[0].exception is None
    assert all(0 <= query.wait <= query.elapsed for query in told)
    assert sum(query.elapsed for query in told) <= time.monotonic() - begun


def test_query_logger_error_is_raised(conn):
    def refuse(query):
        raise KeyError(query.sql)

    conn.add_query_logger(refuse)
    with pytest.raises(KeyError):
        conn.fetchval("select 1")
    conn.remove_query_logger(refuse)
    assert conn.fetchval("select 1") == 1


async def test_query_logger_must_be_callable(conn, aconn):
    for connection in (conn, aconn):
        for attach in (connection.add_query_logger, connection.set_trace_callback):
            with pytest.raises(dqlite.ProgrammingError, match="callable, not int"):
                attach(5)
    assert conn.fetchval("select 1") == 1
    with pytest.raises(dqlite.NotSupportedError, match="cancel the task"):
        aconn.interrupt()


async def test_asyncio_query_logger(url):
    queries, texts = [], []
    async with dqlite.create_pool(url, min_size=1, max_size=1) as pool:
        async with pool.acquire() as conn:
            conn.add_query_logger(queries.append)
            conn.set_trace_callback(texts.append)
            assert await conn.fetchval("select ?", 1) == 1
            with pytest.raises(dqlite.OperationalError):
                await conn.fetch("select nothing")
        assert await pool.fetchval("select 2") == 2
    assert texts == ["select ?", "select nothing"]
    assert [(query.params_count, query.rows) for query in queries] == [(1, 1), (0, -1)]
    assert isinstance(queries[1].exception, dqlite.OperationalError)
