"""At READ COMMITTED, a BEGIN and a savepoint travel with the statement after them."""

import signal
import sys
from threading import Timer, main_thread
from unittest.mock import patch

import pytest
import sqlalchemy as sa
from sqlalchemy import exc
from sqlalchemy.ext.asyncio import create_async_engine

import dqlite
from dqlite.sqlalchemy import register_node

INSERT = sa.text("INSERT INTO t VALUES (:a)")
LEVEL = {"isolation_level": "READ COMMITTED"}


@pytest.fixture(autouse=True)
def rival(url):
    with dqlite.connect(url, busy_timeout=0) as connection:
        connection.execute("CREATE TABLE t (a UNIQUE)")
        yield connection


@pytest.fixture
def engine_url(relay, database):
    register_node(relay, "relay")
    return f"dqlite:///{database}?node=relay"


@pytest.fixture
def connect(engine_url):
    def connect(**options):
        engine = sa.create_engine(engine_url, connect_args=options, **LEVEL)
        connections.append(engine.connect())
        connections[-1].exec_driver_sql("SELECT 1")
        return connections[-1]

    connections = []
    yield connect
    for connection in connections:
        connection.close()
        connection.engine.dispose()


def stored(rival):
    return [row[0] for row in rival.fetch("SELECT a FROM t ORDER BY a")]


def write_with_savepoint(connection):
    connection.execute(INSERT, {"a": 1})
    with connection.begin_nested() as nested:
        connection.execute(INSERT, {"a": 2})
        nested.rollback()
    connection.commit()


def test_begin_and_savepoint_have_no_round_trip(connect, relay, rival):
    connection = connect()
    relay.flights.clear()
    write_with_savepoint(connection)

    assert len(relay.flights) == 4
    assert stored(rival) == [1]


async def test_begin_and_savepoint_have_no_round_trip_in_asyncio(engine_url, relay, rival):
    engine = create_async_engine(engine_url.replace("dqlite:", "dqlite+aio:"), **LEVEL)
    async with engine.connect() as connection:
        await connection.exec_driver_sql("SELECT 1")
        relay.flights.clear()
        await connection.run_sync(write_with_savepoint)
        assert len(relay.flights) == 4
    await engine.dispose()

    assert stored(rival) == [1]


def test_transaction_goes_on_without_a_first_write_that_has_timed_out(connect, rival):
    connection = connect(busy_timeout=0.05)
    rival.execute("BEGIN IMMEDIATE")
    with pytest.raises(exc.OperationalError) as caught:
        connection.execute(INSERT, {"a": 1})
    rival.execute("COMMIT")

    assert (type(caught.value.orig), caught.value.orig.retry) == (dqlite.BusyError, "transaction")
    assert connection.connection.driver_connection.in_transaction

    connection.execute(INSERT, {"a": 2})
    assert stored(rival) == []
    connection.commit()
    assert stored(rival) == [2]


def test_timeout_ends_the_wait_for_the_lock(connect, rival):
    connection = connect(busy_timeout=60, timeout=0.5)
    rival.execute("BEGIN IMMEDIATE")
    with pytest.raises(exc.OperationalError) as caught:
        connection.execute(INSERT, {"a": 1})
    rival.execute("COMMIT")
    assert isinstance(caught.value.orig, dqlite.StatementTimeoutError)

    rival.execute("PRAGMA busy_timeout = 10000")
    rival.execute("INSERT INTO t VALUES (3)")
    connection.rollback()
    connection.execute(INSERT, {"a": 2})
    connection.commit()
    assert stored(rival) == [2, 3]


def test_begin_takes_no_lock_after_a_signal_has_ended_its_wait(connect, rival):
    def give_up(*_):
        raise KeyError

    connection = connect(busy_timeout=60)
    rival.execute("BEGIN IMMEDIATE")
    before = signal.signal(signal.SIGUSR1, give_up)
    timer = Timer(0.5, signal.pthread_kill, [main_thread().ident, signal.SIGUSR1])
    try:
        timer.start()
        with pytest.raises(KeyError):
            connection.execute(INSERT, {"a": 1})
    finally:
        timer.join()
        signal.signal(signal.SIGUSR1, before)
    rival.execute("COMMIT")

    assert not connection.connection.driver_connection.in_transaction
    rival.execute("PRAGMA busy_timeout = 10000")
    rival.execute("INSERT INTO t VALUES (2)")
    assert stored(rival) == [2]


@pytest.mark.parametrize("value", [object(), 2**70])
def test_wrong_parameter_leaves_no_begin_for_the_next_query(connect, rival, value):
    connection = connect(busy_timeout=0)
    with pytest.raises(exc.DBAPIError):
        connection.execute(INSERT, {"a": value})

    rival.execute("BEGIN IMMEDIATE")
    assert connection.exec_driver_sql("SELECT count(*) FROM t").scalar() == 0


def test_thread_has_the_lock_before_the_end_of_a_large_first_result(connect):
    first, second = connect(), connect(busy_timeout=10)
    values = "WITH RECURSIVE n(i) AS (SELECT 5 UNION ALL SELECT i + 1 FROM n LIMIT 20000)"
    query = f"{values} SELECT zeroblob(1000) FROM n"
    control = first.connection.driver_connection._control  # noqa: SLF001
    with patch.object(type(control), "implicit_begin", return_value="BEGIN IMMEDIATE"):
        first.exec_driver_sql(query).all()  # as Django's select_for_update()

    with pytest.raises(exc.OperationalError, match="wait for itself"):
        second.execute(INSERT, {"a": 4})


def test_refused_begin_leaves_no_transaction(connect):
    connection = connect()
    connection.exec_driver_sql("PRAGMA query_only = ON")
    with pytest.raises(exc.DBAPIError, match=r"read-?only"):
        connection.execute(INSERT, {"a": 1})

    assert connection.exec_driver_sql("SELECT count(*) FROM t").scalar() == 0
    assert not connection.connection.driver_connection.in_transaction


def test_failed_first_write_keeps_its_transaction(connect, rival):
    rival.execute("INSERT INTO t VALUES (1)")
    connection = connect()
    with pytest.raises(exc.IntegrityError):
        connection.execute(INSERT, {"a": 1})

    assert connection.connection.driver_connection.in_transaction
    rival.execute("INSERT INTO t VALUES (3)")
    connection.execute(INSERT, {"a": 2})
    connection.rollback()
    assert stored(rival) == [1, 3]


@pytest.mark.parametrize("arrives", [False, True])
def test_first_write_survives_the_loss_of_its_session(connect, relay, rival, *, arrives):
    connection = connect()
    relay.lose(b"BEGIN IMMEDIATE", arrives=arrives)
    connection.execute(INSERT, {"a": 1})

    assert stored(rival) == []
    connection.commit()
    assert stored(rival) == [1]


def test_savepoint_is_lost_with_its_transaction(connect, relay, rival):
    connection = connect()
    connection.execute(INSERT, {"a": 1})
    connection.begin_nested()
    relay.cut()

    with pytest.raises(exc.OperationalError):
        connection.execute(INSERT, {"a": 2})
    assert stored(rival) == []


def test_query_makes_few_python_calls(connect):
    def count(frame, event, _):
        if event == "call" and frame.f_globals.get("__name__", "").startswith("dqlite"):
            calls.append(frame.f_code)

    connection, calls = connect(), []
    sys.setprofile(count)
    try:
        connection.exec_driver_sql("SELECT ?", (1,)).all()
    finally:
        sys.setprofile(None)
    assert len(calls) <= 120
