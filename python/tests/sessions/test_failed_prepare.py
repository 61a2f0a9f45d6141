"""A statement gets the same error at its first, second and third use.

The first use sends the text, the third the id of a prepared statement. The second sends a PREPARE
in front of the text, and drops its reply. That PREPARE can end the transaction or the session.
"""

from __future__ import annotations

import contextlib
import inspect
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

import dqlite
import dqlite.aio
from dqlite.node import EXECUTABLE

VISIT = "INSERT INTO visits VALUES (?)"
SELL = "UPDATE items SET stock = stock - 1"
CALLS = {
    "execute": (VISIT, ["Ada"]),
    "fetch": ("SELECT * FROM visits",),
    # So many sets are sent in groups, for which the client prepares another statement.
    "executemany": (VISIT, [["Ada"]] * 3000),
    "execute_batch": ([(VISIT, ["Ada"])],),
}

pytestmark = pytest.mark.parametrize("use", [1, 2, 3])


@pytest.fixture(params=[dqlite, dqlite.aio], ids=["sync", "aio"])
async def client(request, conn, url):
    conn.executescript(
        "CREATE TABLE items (stock); INSERT INTO items VALUES (10); CREATE TABLE visits (name)"
    )
    client = await done(request.param.connect(url, name="shop", busy_timeout=3600))
    yield client
    await done(client.close())


async def done(result):
    return await result if inspect.isawaitable(result) else result


async def visit(client, call="execute", times=1):
    for _ in range(times):
        await done(getattr(client, call)(*CALLS[call]))


async def begin_order(conn, client, use, call="execute"):
    """Begin a transaction that must take the write lock to learn that `visits` is gone."""
    await visit(client, call, use - 1)
    conn.execute("DROP TABLE visits")

    await done(client.execute("BEGIN CONCURRENT"))
    await done(client.fetchval("SELECT stock FROM items"))
    await done(client.execute(SELL))


def stock(conn):
    return conn.fetchval("SELECT stock FROM items")


@pytest.mark.parametrize("call", CALLS)
async def test_conflict_is_reported_as_a_conflict(conn, client, use, call):
    await begin_order(conn, client, use, call)
    conn.execute(SELL)

    with pytest.raises(dqlite.BusyError, match="changed the result") as caught:
        await visit(client, call)
    error = caught.value
    assert (error.sqlite_errorname, error.retry) == ("SQLITE_BUSY_SNAPSHOT", "transaction")

    for sql in (SELL, "COMMIT"):
        with pytest.raises(dqlite.OperationalError, match="changed the result"):
            await done(client.execute(sql))
    assert stock(conn) == 9


async def test_missing_table_leaves_the_transaction_open(conn, client, use):
    await begin_order(conn, client, use)
    with pytest.raises(dqlite.OperationalError, match=r"^no such table: visits"):
        await visit(client)
    await done(client.execute("COMMIT"))
    assert stock(conn) == 9


async def test_statement_timeout_is_not_retried(server, conn, client, use):
    await begin_order(conn, client, use)
    conn.execute("BEGIN IMMEDIATE")

    server.set(statement_timeout=0.1)
    try:
        with pytest.raises(dqlite.OperationalError, match="statement_timeout") as caught:
            await visit(client)
    finally:
        server.set(statement_timeout=0)
    assert caught.value.retry == "no"


@pytest.mark.parametrize("command", ["cancel", "kill"])
async def test_order_of_an_administrator_is_not_retried(
    *, server, database, conn, client, until, use, command
):
    def waiting():
        sessions = dqlite.Client(server.address).sessions()
        return [it.id for it in sessions if it.database == database and it.waits_for]

    def give_order():
        (session,) = until(waiting)
        subprocess.run([EXECUTABLE, command, server.address, str(session)], check=True)

    await begin_order(conn, client, use)
    conn.execute("BEGIN IMMEDIATE")

    with ThreadPoolExecutor() as threads:
        order = threads.submit(give_order)
        with pytest.raises(dqlite.Error, match="by an administrator") as caught:
            await visit(client)
        order.result()
    assert caught.value.retry == "no"


@pytest.mark.parametrize("in_transaction", [False, True])
async def test_dropped_database_is_not_made_again(server, database, client, use, in_transaction):
    await visit(client, times=use - 1)
    if in_transaction:
        await done(client.execute("BEGIN CONCURRENT"))
        await done(client.execute(SELL))
    dqlite.Client(server.address).drop_database(database)

    with pytest.raises(dqlite.OperationalError, match="database was dropped") as caught:
        await visit(client)
    assert caught.value.retry == "no"


@pytest.mark.parametrize("client", [dqlite], indirect=True)
async def test_run_transaction_repeats_the_conflict(conn, client, use):
    runs = []

    def order(client):
        runs.append(stock(client))
        client.execute(SELL)
        if len(runs) == 1:
            conn.execute(SELL)
        with contextlib.suppress(dqlite.OperationalError):
            client.execute(*CALLS["execute"])

    await visit(client, times=use - 1)
    conn.execute("DROP TABLE visits")

    client.run_transaction(order, mode="concurrent")
    assert (runs, stock(conn)) == ([10, 9], 8)
