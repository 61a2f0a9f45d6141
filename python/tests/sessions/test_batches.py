"""`execute_batch`: whole transactions in one call."""

from __future__ import annotations

import asyncio
import threading
from contextlib import closing

import pytest

import dqlite
import dqlite.dbapi

TABLES = (
    "create table orders (id integer primary key, customer text unique, at datetime)",
    "create table lines (order_id integer, item text not null)",
)
ORDER = "insert into orders (customer) values (?)"
LINE = "insert into lines values (last_insert_rowid(), :item)"


def order(customer, item="tea"):
    return [(ORDER, (customer,)), (LINE, {"item": item})]


@pytest.fixture
def tables(conn):
    for sql in TABLES:
        conn.execute(sql)
    return conn


def count(conn, table):
    return conn.fetchval(f"select count(*) from {table}")


def test_results_of_all_kinds_of_statements(tables):
    order_result, line, returned, rows, updated = tables.execute_batch(
        [
            *order("ann"),
            "insert into orders (customer, at) values ('bob', '2001-02-03') returning id, at",
            ("select item from lines where order_id = ?", [1]),
            "update orders set customer = upper(customer)",
        ]
    )
    assert order_result == ([], 1, 1)
    assert (line.rowcount, line.lastrowid) == (1, 1)
    assert (returned.rowcount, returned.lastrowid) == (1, 2)
    assert returned.rows == tables.fetch("select id, at from orders where id = 2")
    assert (rows.rows[0]["item"], rows.rowcount, rows.lastrowid) == ("tea", -1, None)
    assert (updated.rowcount, updated.lastrowid) == (2, None)
    assert tables.total_changes == 5


def test_one_request_and_single_statements_have_the_same_results(tables):
    statements = [
        *order("ann"),
        "insert into orders (customer) values ('bob') returning id",
        "select count(*) from orders",
        "delete from orders",
        "delete from lines",
    ]
    together = tables.execute_batch(statements)
    with tables.transaction():
        assert tables.execute_batch(statements) == together


def test_one_request_is_one_trip_and_one_logged_query(tables):
    logged, traced = [], []
    tables.add_query_logger(logged.append)
    tables.set_trace_callback(traced.append)
    tables.execute_batch(order("ann"))
    assert [query.sql for query in logged] == [f"{ORDER}; {LINE}"] == traced
    assert logged[0].params_count == 2


@pytest.mark.parametrize(
    ("statements", "index", "error"),
    [
        (order("bob", None), 1, dqlite.IntegrityError),
        (order("ann"), 0, dqlite.IntegrityError),
        ([*order("bob"), "delete from missing"], 2, dqlite.OperationalError),
        ([*order("bob"), ("select ?", ())], 2, dqlite.ProgrammingError),
        ([*order("bob"), "commit"], 2, dqlite.ProgrammingError),
        ([*order("bob"), "insert or rollback into orders values (1, 'x', 0)"], 2, dqlite.Error),
    ],
)
def test_error_names_the_statement_and_undoes_all(tables, statements, index, error):
    tables.execute_batch(order("ann"))
    with pytest.raises(error, match=f"statement {index} of the batch") as caught:
        tables.execute_batch(statements)
    assert caught.value.index == index
    assert caught.value.outcome in {"refused", "not_sent"}
    assert (count(tables, "orders"), count(tables, "lines")) == (1, 1)
    assert not tables.in_transaction


def test_wrong_arguments_are_refused(tables):
    assert tables.execute_batch([]) == []
    for wrong in ([5], [("select 1", (), 3)], [("select ?", "ab")], [()]):
        with pytest.raises(dqlite.ProgrammingError):
            tables.execute_batch(wrong)


def test_batch_in_a_transaction_is_part_of_it(tables):
    with pytest.raises(KeyError), tables.transaction():
        tables.execute_batch(order("ann"))
        raise KeyError
    assert count(tables, "orders") == 0
    token = dqlite.new_token()
    for _ in range(2):
        work = dqlite.Connection.execute_batch
        tables.run_transaction(work, order("ann"), token=token, if_applied=None)
    assert count(tables, "orders") == 1


def test_batch_joins_an_implicit_transaction(tables, url):
    with closing(dqlite.dbapi.connect(url, autocommit=False)) as connection:
        connection.execute_batch(order("ann"))
        connection.rollback()
        connection.execute_batch(order("bob"))
        connection.commit()
    assert tables.fetchval("select group_concat(customer) from orders") == "bob"


def test_threads_of_a_pool(tables, url):
    with dqlite.ConnectionPool(url, max_size=8) as pool:

        def work(client):
            for number in range(10):
                pool.execute_batch(order(f"{client}-{number}"))

        threads = [threading.Thread(target=work, args=(client,)) for client in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    together = "select count(*) from orders join lines on order_id = id"
    assert tables.fetchval(together) == count(tables, "lines") == 80


async def test_asyncio(tables, url):
    async with dqlite.create_pool(url, max_size=8) as pool:
        results = await asyncio.gather(*(pool.execute_batch(order(f"{n}")) for n in range(40)))
        assert sorted(one[0].lastrowid for one in results) == list(range(1, 41))
        async with pool.acquire() as connection:
            with pytest.raises(dqlite.IntegrityError, match="statement 1 of the batch") as caught:
                await connection.execute_batch(order("x", None))
            assert caught.value.index == 1
            async with connection.transaction():
                _, line = await connection.execute_batch(order("x"))
                assert line.lastrowid == 41
            returning = "insert into orders (customer) values ('y') returning id"
            assert await connection.execute_batch([returning]) == [([(42,)], 1, 42)]
            assert await connection.execute_batch(["select 7", "values (8)"]) == [
                ([(7,)], -1, None),
                ([(8,)], -1, None),
            ]
    assert count(tables, "lines") == 41
