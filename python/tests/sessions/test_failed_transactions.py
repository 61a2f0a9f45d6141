"""Each kind of error at each position: a failed transaction is never committed in part."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import itertools
import pickle
from functools import partial

import pytest

import dqlite
import dqlite.aio
import dqlite.dbapi
import dqlitedbapi
import dqlitedbapi.aio
from dqlite.testing import free_addresses

SCHEMA = """
    CREATE TABLE t (id, fault CHECK (fault <> 'check'));
    CREATE TABLE side (id INTEGER PRIMARY KEY ON CONFLICT ROLLBACK, data);
    INSERT INTO side VALUES (1, NULL);
    CREATE VIEW endless AS WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c)
        SELECT n FROM c;
    CREATE TRIGGER inject BEFORE INSERT ON t WHEN new.fault <> '' BEGIN
        SELECT CASE new.fault
            WHEN 'fail' THEN RAISE(FAIL, 'failed')
            WHEN 'raise' THEN RAISE(ROLLBACK, 'raised')
            WHEN 'json' THEN json(new.fault)
            WHEN 'big' THEN zeroblob(new.id + 2000000000)
            WHEN 'timeout' THEN (SELECT count(*) FROM endless)
        END;
        INSERT INTO side SELECT 1, NULL WHERE new.fault = 'conflict';
        INSERT INTO side SELECT 'text', NULL WHERE new.fault = 'mismatch';
        INSERT INTO side SELECT NULL, zeroblob(100000) FROM endless WHERE new.fault = 'memory';
    END;
"""
INSERT = "INSERT INTO t VALUES (?, ?)"

FAULTS = {
    "check": dqlite.IntegrityError,
    "fail": dqlite.IntegrityError,
    "mismatch": dqlite.IntegrityError,
    "json": dqlite.OperationalError,
    "big": dqlite.DataError,
    "raise": dqlite.IntegrityError,
    "conflict": dqlite.IntegrityError,
    "memory": dqlite.OperationalError,
    "timeout": dqlite.StatementTimeoutError,
}
ROLLING_BACK = {"raise", "conflict", "memory", "timeout"}
CLIENTS = ["sync", "aio", "sync, no status", "aio, no status"]

# A client waits long for a server that it cannot interrupt, and filling the memory is slow.
each_fault = pytest.mark.parametrize(
    ("client", "fault"),
    [
        (client, fault)
        for client, fault in itertools.product(CLIENTS, FAULTS)
        if "no status" not in client or fault not in {"memory", "timeout"}
    ],
    indirect=["client"],
)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("server")
    # With the page file, the endless insert would go on until the disk is full.
    options = {"memory_limit_bytes": 100 << 20, "page_file_threshold_bytes": 500 << 20}
    with dqlite.Node(free_addresses(1)[0], folder, **options) as node:
        yield node


@pytest.fixture(autouse=True)
def _schema(conn):
    conn.executescript(SCHEMA)


@pytest.fixture
async def client(request, relay, database):
    relay.hides_capabilities = "no status" in request.param
    module = dqlite.aio if "aio" in request.param else dqlite
    client = await done(module.connect(relay, database=database))
    yield client
    await done(client.close())


async def done(result):
    return await result if inspect.isawaitable(result) else result


def sets(fault, position, count=3):
    return [(n, fault if n == position else "") for n in range(count)]


def take_rows(conn):
    return sorted(row[0] for row in conn.fetch("DELETE FROM t RETURNING id"))


async def run_failing(client, call, fault, position):
    """Make one call that fails, and check its error."""
    arguments = {
        "execute": (INSERT, (position, fault)),
        "executemany": (INSERT, sets(fault, position)),
        "execute_batch": ([(INSERT, one) for one in sets(fault, position)],),
    }
    with pytest.raises(FAULTS[fault]) as caught:
        timeout = 0.03 if fault == "timeout" else ...
        await done(getattr(client, call)(*arguments[call], timeout=timeout))
    if fault != "timeout":  # the node may not have answered by then
        assert caught.value.outcome == "refused"
        assert caught.value.index == (None if call == "execute" else position)


@each_fault
async def test_failed_call_changes_nothing(conn, client, fault):
    for call, position in itertools.product(["executemany", "execute_batch"], range(3)):
        await run_failing(client, call, fault, position)
        await done(client.execute(INSERT, (9, "")))
        assert take_rows(conn) == [9], (call, position)


@each_fault
async def test_block_that_ignores_errors_commits_all_or_nothing(conn, client, fault):
    for call, position in itertools.product(["execute", "executemany", "execute_batch"], range(3)):
        block = client.transaction()
        await done(block.start())
        for n in range(3):
            if n == position:
                await run_failing(client, call, fault, position)
            else:
                with contextlib.suppress(dqlite.OperationalError):
                    await done(client.execute(INSERT, (10 + n, "")))
        if fault in ROLLING_BACK:
            with pytest.raises(dqlite.OperationalError) as caught:
                await done(block.commit())
            outcome = "not_sent" if fault == "timeout" else "refused"
            assert (caught.value.outcome, take_rows(conn)) == (outcome, []), (call, position)
            assert isinstance(caught.value, FAULTS[fault]), (call, position)
        else:
            await done(block.commit())
            assert take_rows(conn) == [10 + n for n in range(3) if n != position], call


@pytest.mark.parametrize("client", ["aio"], indirect=True)
async def test_commit_repeats_a_timeout_that_came_before_the_request(conn, client):
    async def late_sets():
        await asyncio.sleep(0.06)
        yield 1, "timeout"

    block = client.transaction()
    await done(block.start())
    with pytest.raises(dqlite.StatementTimeoutError):
        await done(client.executemany(INSERT, late_sets(), timeout=0.03))

    with pytest.raises(dqlite.StatementTimeoutError) as caught:
        await done(block.commit())
    assert (caught.value.outcome, take_rows(conn)) == ("not_sent", [])


@pytest.mark.parametrize("returning", ["", " RETURNING id"])
@pytest.mark.parametrize("client", CLIENTS, indirect=True)
async def test_long_executemany_names_the_set_that_rolled_back(conn, client, returning):
    for position in (0, 5, 520):
        with pytest.raises(dqlite.IntegrityError, match="raised") as caught:
            await done(client.executemany(INSERT + returning, sets("raise", position, 1100)))
        assert (caught.value.index, take_rows(conn)) == (position, [])


def test_executemany_reports_the_conflict_that_removed_its_table(conn):
    with pytest.raises(dqlite.IntegrityError), conn.transaction():
        conn.execute("CREATE TABLE new (a UNIQUE ON CONFLICT ROLLBACK)")
        conn.executemany("INSERT INTO new VALUES (?)", [(1,)] * 1100)


def test_conflict_in_executemany_ends_an_implicit_transaction_as_in_sqlite3(conn, url):
    with contextlib.closing(dqlite.dbapi.connect(url)) as client:
        client.execute(INSERT, (8, ""))
        with pytest.raises(dqlite.IntegrityError):
            client.executemany(INSERT, sets("raise", 1))
        assert not client.in_transaction
        client.execute(INSERT, (9, ""))
        client.commit()
    assert take_rows(conn) == [9]


def test_error_in_a_transaction_costs_no_request(relay, database):
    with dqlite.connect(relay, database=database) as client, client.transaction():
        before = len(relay.requests())
        with pytest.raises(dqlite.IntegrityError):
            client.execute(INSERT, (1, "check"))
        assert relay.requests()[before:] == ["EXEC_SQL"]


def test_unanswered_probe_does_not_prove_an_open_transaction(conn, relay, database):
    relay.hides_capabilities = True
    with dqlite.connect(relay, database=database) as client:
        client.execute("BEGIN")
        relay.poison_once = b"BEGIN"
        with pytest.raises(dqlite.IntegrityError):
            client.execute(INSERT, (1, "raise"))
        with pytest.raises(dqlite.OperationalError, match="must be rolled back"):
            client.execute(INSERT, (2, ""))
        client.rollback()
    assert take_rows(conn) == []


@pytest.mark.parametrize("client", ["sync", "aio"], indirect=True)
@pytest.mark.parametrize("fault", ["lost", "lost at commit", "timeout"])
@pytest.mark.parametrize("as_text", [False, True])
async def test_failed_commit_ends_the_transaction(conn, client, relay, fault, as_text):
    await done(client.execute("BEGIN"))
    await done(client.execute(INSERT, (1, "")))
    if fault == "timeout":
        await run_failing(client, "execute", fault, 2)
    else:
        relay.cut()
    for n in () if fault == "lost at commit" else (3, 4):
        with pytest.raises(dqlite.OperationalError):
            await done(client.execute(INSERT, (n, "")))
    with pytest.raises(dqlite.OperationalError):
        await done(client.execute("COMMIT") if as_text else client.commit())
    with pytest.raises(dqlite.OperationalError, match="has ended the transaction"):
        await done(client.commit())
    assert not client.in_transaction
    if as_text:
        await done(client.execute("ROLLBACK"))
    await done(client.execute(INSERT, (9, "")))
    assert take_rows(conn) == [9]


def test_failed_commit_inside_a_block_lets_no_statement_run_alone(conn, relay, database):
    with (
        dqlite.connect(relay, database=database) as client,
        pytest.raises(dqlite.OperationalError, match="rolled back"),
        client.transaction(),
    ):
        client.execute(INSERT, (2, ""))
        relay.cut()
        for call in (partial(client.execute, INSERT, (1, "")), client.commit) * 2:
            with pytest.raises(dqlite.OperationalError):
                call()
    assert take_rows(conn) == []


async def ignore_error(client, relay, fault):
    """Write a row, and catch an error that ends the transaction. Return that error."""
    await done(client.execute(INSERT, (1, "")))
    relay.swallows = fault == "lost"
    with pytest.raises(dqlite.Error) as caught:
        await done(client.execute(INSERT, (2, fault)))
    with pytest.raises(dqlite.Error):
        await done(client.execute(INSERT, (3, "")))
    return caught.value


@pytest.mark.parametrize("client", ["sync", "aio"], indirect=True)
@pytest.mark.parametrize("fault", ["raise", "lost"])
async def test_each_block_raises_the_first_error_at_its_end(conn, client, relay, fault):
    outer, inner = client.transaction(), client.transaction()
    await done(outer.start())
    await done(inner.start())
    first = await ignore_error(client, relay, fault)

    for block in (inner, outer):
        with pytest.raises(type(first)) as caught:
            await done(block.commit())
        error = pickle.loads(pickle.dumps(caught.value))
        assert isinstance(error, dqlite.OperationalError)
        assert str(error) == f"{first} (this earlier error has rolled back the transaction)"
        assert (error.code, error.retryable) == (first.code, fault == "lost")
    assert take_rows(conn) == []


def test_later_transaction_does_not_report_an_earlier_error(relay, database):
    with dqlite.connect(relay, database=database) as client:
        with pytest.raises(dqlite.IntegrityError), client.transaction():
            client.execute(INSERT, (1, "raise"))
        with pytest.raises(dqlite.OperationalError) as caught, client.transaction():
            client.execute(INSERT, (2, ""))
            relay.cut()
    assert not isinstance(caught.value, dqlite.IntegrityError)


@pytest.mark.parametrize(("fault", "expected"), [("lost", (2, [9])), ("raise", (1, []))])
def test_retry_treats_a_caught_error_like_an_uncaught_one(conn, relay, database, fault, expected):
    calls = []

    def work(client):
        calls.append(client.execute(INSERT, (9, "")))
        if len(calls) == 1:
            relay.swallows = fault == "lost"
            with contextlib.suppress(dqlite.Error):
                client.execute(INSERT, (1, fault))

    with (
        dqlite.connect(relay, database=database) as client,
        contextlib.suppress(dqlite.IntegrityError),
    ):
        client.run_transaction(work)
    assert (len(calls), take_rows(conn)) == expected


async def test_cancelled_commit_cannot_be_repeated(conn, relay, database):
    async with await dqlite.aio.connect(relay, database=database) as client:
        await client.begin()
        await client.execute(INSERT, (1, ""))
        relay.flows.clear()
        relay.poison = b"COMMIT"
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(client.commit(), 0.05)
        relay.flows.set()

        with pytest.raises(dqlite.OperationalError, match="cannot be repeated"):
            await client.commit()
    assert take_rows(conn) == []


def test_block_of_dqlitedbapi_raises_a_rollback_that_was_caught(conn, server, database):
    with contextlib.closing(dqlitedbapi.connect(server.address, database=database)) as client:
        with pytest.raises(dqlitedbapi.IntegrityError, match="raised"), client.transaction():
            for row in [(1, ""), (2, "raise"), (3, "")]:
                with contextlib.suppress(dqlitedbapi.Error):
                    client.execute(INSERT, row)
        client.execute(INSERT, (9, ""))
    assert take_rows(conn) == [9]


async def test_commit_of_dqlitedbapi_cannot_be_repeated_after_a_conflict(conn, server, database):
    client = await dqlitedbapi.aio.aconnect(server.address, database=database)
    await client.execute("BEGIN CONCURRENT")
    await client.execute("DELETE FROM t")
    conn.execute(INSERT, (1, ""))
    for text in ("is locked", "cannot be repeated"):
        with pytest.raises(dqlitedbapi.OperationalError, match=text):
            await client.commit()
    await client.close()


@pytest.mark.parametrize("fault", ["lost", "too many rows"])
def test_with_of_dqlitedbapi_raises_if_its_session_has_ended(conn, server, database, fault):
    client = dqlitedbapi.connect(server.address, database=database, max_total_rows=1)
    with contextlib.closing(client), pytest.raises(dqlitedbapi.OperationalError), client:
        client.execute("BEGIN")
        client.execute(INSERT, (1, ""))
        with contextlib.suppress(dqlitedbapi.Error):
            if fault == "lost":
                client._core.session.terminate()  # noqa: SLF001 - as a failover does
            client.execute("VALUES (1), (2)")
    assert take_rows(conn) == []
