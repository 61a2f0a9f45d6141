"""At READ COMMITTED, a session has PostgreSQL's results beside a rival, and no conflict."""

from __future__ import annotations

import contextvars
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
import sqlalchemy as sa
from sqlalchemy import exc
from sqlalchemy.orm import Session
from sqlalchemy.util import await_only

import dqlite
from dqlite.sqlalchemy import driver_connection, run_transaction
from dqlite.sqlalchemy._connection import session_state

IN_URL = "isolation_level=read_committed"
LEVEL = {"isolation_level": "Read_Committed"}

counter = sa.table("counter", sa.column("id"), sa.column("n"))
READ = sa.select(counter.c.n).where(counter.c.id == 1)
ADD = sa.update(counter).values(n=counter.c.n + 1)

WAYS = {
    "URL": lambda make, query: make(f"{query}&{IN_URL}"),
    "URL with a space": lambda make, query: make(f"{query}&isolation_level=READ+COMMITTED"),
    "argument": lambda make, query: make(query, **LEVEL),
    "connect_args": lambda make, query: make(query, connect_args=LEVEL),
    "engine options": lambda make, query: make(query, execution_options=LEVEL),
    "engine copy": lambda make, query: make(query).execution_options(**LEVEL),
}


class Rival:
    """Another client, which never waits."""

    def __init__(self, connection):
        self.connection = connection

    def add(self, amount):
        self.connection.execute("UPDATE counter SET n = n + ?", amount)

    def read(self):
        return self.connection.fetchval("SELECT n FROM counter")

    def is_locked_out(self):
        try:
            self.add(0)
        except dqlite.BusyError:
            return True
        return False


@pytest.fixture(autouse=True)
def rival(url):
    with dqlite.connect(url, busy_timeout=0) as connection:
        connection.execute("CREATE TABLE counter (id INTEGER PRIMARY KEY, n)")
        connection.execute("INSERT INTO counter VALUES (1, 0)")
        yield Rival(connection)


def wait_of(connection):
    return connection.exec_driver_sql("PRAGMA busy_timeout").scalar_one()


@pytest.mark.parametrize("way", WAYS)
def test_nested_block_sees_commits_and_locks_at_its_write(engines, way, embedded, rival):
    engine = WAYS[way](engines, embedded)
    for before in 0, 10:  # the second round has a connection from the pool
        with engine.connect() as connection:
            assert connection.get_isolation_level() == "READ COMMITTED"
            assert wait_of(connection) == 600_000
            with connection.begin_nested():
                assert connection.scalar(READ) == before
                rival.add(10)
                assert connection.scalar(READ) == before + 10
                connection.execute(ADD)
            assert rival.is_locked_out()
        assert rival.read() == before + 10

        engine.connect().execution_options(isolation_level="AUTOCOMMIT").close()


@pytest.mark.parametrize("way", WAYS)
def test_level_beside_another_session_mode_is_refused(engines, way):
    with pytest.raises(exc.ArgumentError, match="session_mode=concurrent; remove one"):
        WAYS[way](engines, "session_mode=concurrent").connect()


@pytest.mark.parametrize("way", ["URL", "engine copy"])
def test_named_wait_stays(engines, way):
    with WAYS[way](engines, "busy_timeout=5").connect() as connection:
        assert wait_of(connection) == 5000


def test_long_wait_for_rows_ends_with_the_level_of_a_connection(engines):
    engine = engines()
    with engine.connect().execution_options(**LEVEL) as connection:
        assert wait_of(connection) == 600_000
        assert session_state(connection).timeout > 600

    with engine.connect() as connection:
        assert wait_of(connection) == 25_000
        assert session_state(connection).timeout == 60

        connection.exec_driver_sql("PRAGMA busy_timeout = 25000")
        connection.rollback()
        assert wait_of(connection.execution_options(**LEVEL)) == 25_000


def test_rollback_to_an_early_savepoint_frees_the_lock(engines, rival):
    with Session(engines(IN_URL)) as session, session.begin(), session.begin_nested():
        with suppress(exc.IntegrityError), session.begin_nested():
            session.execute(sa.text("CREATE TABLE undone (x)"))
            session.execute(ADD)
            session.execute(sa.insert(counter).values(id=1))
        rival.add(10)

        session.execute(ADD)
        with suppress(KeyError), session.begin_nested():
            session.execute(ADD)
            raise KeyError
        assert rival.is_locked_out()
        assert not sa.inspect(session.connection()).has_table("undone")
    assert rival.read() == 11


def test_caught_end_of_the_transaction_fails_the_commit(engines, rival):
    with (
        pytest.raises(exc.OperationalError),
        engines(IN_URL).begin() as connection,
        connection.begin_nested(),
        suppress(exc.IntegrityError),
    ):
        connection.execute(ADD)
        connection.exec_driver_sql("INSERT OR ROLLBACK INTO counter VALUES (1, 0)")
    assert rival.read() == 0


@pytest.mark.parametrize(
    "statements",
    [
        ["WITH one AS (SELECT 1) UPDATE counter SET n = 7 WHERE id IN one"],
        ["SAVEPOINT own", "UPDATE counter SET n = 7", "RELEASE own"],
    ],
    ids=["WITH", "savepoint"],
)
def test_rollback_undoes_what_sqlite3_commits_at_once(engines, rival, statements):
    with engines(IN_URL).connect() as connection:
        for sql in statements:
            connection.exec_driver_sql(sql)
            assert rival.is_locked_out() == (sql != "SAVEPOINT own")
    assert rival.read() == 0


@pytest.mark.parametrize("first", ["read", "savepoint", "nothing"])
def test_block_of_the_driver_is_a_savepoint_after_any_statement(engines, rival, first):
    async def in_async_block(driver):
        async with driver.transaction():
            await driver.execute("UPDATE counter SET n = n + 1")
        await driver.run_transaction(lambda it: it.execute("UPDATE counter SET n = n + 1"))

    with Session(engines(IN_URL)) as session:
        if first == "read":
            session.scalar(READ)
        elif first == "savepoint":
            session.begin_nested()

        driver = driver_connection(session)
        if engines.is_async:
            await_only(in_async_block(driver.native))
        else:
            with driver.transaction():
                driver.execute("UPDATE counter SET n = n + 1")
            driver.run_transaction(lambda it: it.execute("UPDATE counter SET n = n + 1"))
        session.rollback()

    assert rival.read() == (2 if first == "nothing" else 0)


def test_each_locking_query_takes_the_lock_in_a_nested_block(engines, rival):
    engine = engines(IN_URL)
    inner = sa.select(counter.c.id).with_for_update()
    for query in READ.with_for_update(skip_locked=True), READ.where(counter.c.id.in_(inner)):
        with engine.begin() as connection, connection.begin_nested():
            before = connection.scalar(READ)
            rival.add(1)
            assert connection.scalar(query) == before + 1
            assert rival.is_locked_out()


@pytest.mark.parametrize("way", ["URL", "engine copy"])
@pytest.mark.parametrize("mode", ["immediate", "concurrent"])
def test_run_transaction_stays_serializable(engines, embedded, rival, way, mode):
    added = []

    def read_and_save(session):
        seen = session.scalar(READ)
        with suppress(dqlite.BusyError):
            rival.add(10)
            added.append(10)
        session.execute(sa.update(counter).values(n=seen + 1))

    with Session(WAYS[way](engines, embedded)) as session:
        run_transaction(session, read_and_save, mode=mode)
        assert session.scalar(READ) == sum(added) + 1
        assert not driver_connection(session).in_transaction


@pytest.fixture
def patient(url):
    """A synchronous engine whose writers wait for an hour."""
    engine = sa.create_engine(f"sqlite+{url}?{IN_URL}&timeout=3600")
    yield engine
    engine.dispose()


@pytest.mark.parametrize("level", ["READ COMMITTED", "AUTOCOMMIT"])
def test_second_writer_of_a_thread_goes_on_beside_locked_rows(patient, rival, level):
    with patient.connect() as first, patient.connect() as second:
        second.execution_options(isolation_level=level)
        first.execute(ADD)
        second.execute(sa.insert(counter).values(id=2, n=7))
        second.commit()
        assert rival.connection.fetchval("SELECT sum(n) FROM counter") == 7

        with pytest.raises(exc.OperationalError, match="this thread holds locks on rows"):
            second.exec_driver_sql("BEGIN IMMEDIATE")


@pytest.mark.parametrize("level", ["READ COMMITTED", "AUTOCOMMIT"])
def test_second_writer_of_a_thread_fails_at_once_beside_the_write_lock(patient, rival, level):
    with patient.connect() as first, patient.connect() as second:
        second.execution_options(isolation_level=level)
        first.execute(ADD)
        first.exec_driver_sql("PRAGMA dqlite_write_lock")
        assert second.scalar(READ) == 0
        with pytest.raises(exc.OperationalError, match="this thread holds the write lock"):
            second.execute(ADD)

        first.commit()
        second.execute(ADD)
        second.commit()
    assert rival.read() == 2


def test_next_request_of_a_thread_waits_for_the_session_of_the_last(patient, rival, server, until):
    """FastAPI runs a view and the commit of its dependency as two calls in a pool of threads."""
    with (
        ThreadPoolExecutor(1) as thread,
        dqlite.Client([server.address]) as client,
        patient.begin() as second,
        patient.connect() as first,
    ):
        thread.submit(contextvars.Context().run, first.execute, ADD).result()
        waiting = thread.submit(contextvars.Context().run, second.execute, ADD)
        until(lambda: waiting.done() or any(it.waits_for for it in client.sessions()))
        first.commit()
        waiting.result()
    assert rival.read() == 2


@pytest.mark.cluster
def test_leader_may_change_before_the_first_write(engines, trio, database):
    engines.target = trio.url(database)
    with engines(f"{IN_URL}&consistency=fresh").connect() as connection:
        connection.exec_driver_sql("CREATE TABLE counter AS SELECT 1 AS id, 0 AS n")
        connection.commit()

        with connection.begin(), connection.begin_nested():
            assert connection.scalar(READ) == 0
            trio.flip_leader()
            connection.exec_driver_sql("UPDATE counter SET n = n + ?", [(1,), (2,)])
        assert connection.scalar(READ) == 3
