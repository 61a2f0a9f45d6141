"""Engines that name no mode, with and without `data_dir`."""

from __future__ import annotations

from contextlib import suppress

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from sqlalchemy import exc
from sqlalchemy.orm import Session
from sqlalchemy.util import await_only

import dqlite
import dqlitepy.sqlalchemy
from dqlite.sqlalchemy import driver_connection, register_node
from dqlite.sqlalchemy._connection import session_state

stock = sa.table("stock", sa.column("n"))
READ = sa.select(stock.c.n)
INSERT = "INSERT INTO stock VALUES (?)"
ONE = "INSERT INTO stock VALUES (1)"

own_dialect = pytest.mark.parametrize("engines", ["dqlite", "dqlite-aio"], indirect=True)
sqlite_dialect = pytest.mark.parametrize("engines", ["sqlite", "sqlite-aio"], indirect=True)


@pytest.fixture(autouse=True)
def rival(url):
    """Another client, which never waits."""
    with dqlite.connect(url, busy_timeout=0) as connection:
        connection.execute("CREATE TABLE stock AS SELECT 10 AS n")
        yield connection


def is_locked_out(rival) -> bool:
    try:
        rival.execute("UPDATE stock SET n = n")
    except dqlite.BusyError:
        return True
    return False


@pytest.mark.parametrize("has_data_dir", [False, True])
def test_dialect_alone_chooses_the_mode(engines, embedded, rival, caplog, has_data_dir):
    engine = engines(embedded if has_data_dir else "")
    for level in "READ COMMITTED", "SERIALIZABLE", "AUTOCOMMIT":
        engine.connect().execution_options(isolation_level=level).close()
    engine.connect().execution_options(dqlite_session_mode="deferred").close()

    with engine.connect() as connection:
        assert connection.scalar(READ) == 10
        assert connection.connection.dbapi_connection.in_transaction != engines.is_sqlite
        assert is_locked_out(rival) != engines.is_sqlite

        connection.execute(READ.with_for_update())
        assert is_locked_out(rival)
    assert caplog.messages == []


def test_wait_for_the_lock_fits_into_the_timeout_of_a_call(engines):
    with engines().connect() as connection:
        assert connection.exec_driver_sql("PRAGMA busy_timeout").scalar_one() == 25_000

        core = session_state(connection)
        assert "PRAGMA dqlite_busy_timeout = 25000" in core.options.session_settings()
        assert core.timeout > 25


@own_dialect
@pytest.mark.parametrize(
    ("query", "arguments"),
    [
        ("consistency=local", {}),
        ("isolation_level=concurrent", {}),
        ("isolation_level=read_committed", {}),
        ("session_mode=read_only", {}),
        ("", {"autocommit": False}),
        ("", {"isolation_level": None}),
    ],
)
def test_other_setting_replaces_the_default_mode(engines, rival, query, arguments):
    with engines(query, connect_args=arguments).connect() as connection:
        assert connection.scalar(READ) == 10
        assert not is_locked_out(rival)


@own_dialect
def test_sessions_of_a_program_for_dqlitepy_read_without_the_lock(engines, server, database, rival):
    engines.target = f"dqlite:///{database}?node=defaults"
    for register, locks in (dqlitepy.sqlalchemy.register_dqlite_node, False), (register_node, True):
        register(dqlite.Client(server.address), "defaults")
        with engines().connect() as connection:
            assert connection.scalar(READ) == 10
            assert is_locked_out(rival) == locks


def test_connecting_and_pinging_need_no_lock(engines, rival):
    engine = engines("busy_timeout=0", pool_pre_ping=True)
    with rival.transaction():
        with engine.connect() as connection:
            first = connection.connection.dbapi_connection
        with engine.connect() as connection:
            assert connection.connection.dbapi_connection is first


def test_command_of_alembic_that_only_reads_needs_no_lock(engines, rival):
    rival.execute("CREATE TABLE alembic_version AS SELECT 'first' AS version_num")
    seen = []

    def current(heads, _context):
        seen.extend(heads)
        return []

    with rival.transaction(), engines("busy_timeout=0").connect() as connection:
        options = {"fn": current, "dont_mutate": True}
        MigrationContext.configure(connection, opts=options).run_migrations()
    assert seen == ["first"]


@sqlite_dialect
def test_locking_query_takes_the_lock_in_a_first_nested_block(engines, rival):
    with engines().connect() as connection, connection.begin_nested():
        connection.scalar(READ)
        assert not is_locked_out(rival)
        connection.scalar(READ.with_for_update())
        assert is_locked_out(rival)


def test_locking_query_fails_in_a_deferred_transaction_whose_reads_have_changed(engines, rival):
    with engines("session_mode=deferred").connect() as connection:
        connection.scalar(READ)
        rival.execute("UPDATE stock SET n = 9")
        with pytest.raises(exc.OperationalError, match="is locked"):
            connection.scalar(READ.with_for_update())


def test_locking_query_takes_no_lock_in_the_mode_read_only(engines, rival):
    with engines("session_mode=read_only").connect() as connection:
        connection.scalar(READ)
        connection.scalar(READ.with_for_update())
        assert not is_locked_out(rival)


WRITES = {
    "execute": lambda it: it.execute(ONE),
    "executemany": lambda it: it.executemany(INSERT, [(1,)]),
    "fetch": lambda it: it.fetch(f"{ONE} RETURNING n"),
    "fetchrow": lambda it: it.fetchrow(f"{ONE} RETURNING n"),
    "fetchval": lambda it: it.fetchval(f"{ONE} RETURNING n"),
    "fetchmany": lambda it: it.fetchmany(f"{INSERT} RETURNING n", [(1,)]),
    "prepared": lambda it: it.prepare(ONE).execute(),
    "batch": lambda it: it.execute_batch([ONE]),
    "bulk_load": lambda it: it.bulk_load("stock", [(1,)]),
}
ASYNC_WRITES = {
    "execute_insert": lambda it: it.execute_insert(ONE),
    "executescript": lambda it: it.executescript(ONE),
}


async def awaited(pending):
    await pending


def write_through_driver(session, write, *, is_async):
    driver = driver_connection(session)
    if is_async:
        await_only(awaited(write(driver.native)))
    else:
        write(driver)


@pytest.mark.parametrize("query", ["", "session_mode=auto", "isolation_level=read_committed"])
def test_session_ends_each_write_of_its_driver(engines, rival, query):
    engine = engines(query)
    for name, write in (WRITES | ASYNC_WRITES if engines.is_async else WRITES).items():
        for end, expected in ("rollback", 0), ("commit", 1):
            with Session(engine) as session:
                write_through_driver(session, write, is_async=engines.is_async)
                getattr(session, end)()
            assert rival.execute("DELETE FROM stock WHERE n = 1").rowcount == expected, name


@pytest.mark.parametrize("engines", ["sqlite-aio"], indirect=True)
def test_script_of_native_commits_no_earlier_write(engines, rival):
    with Session(engines()) as session:
        session.execute(sa.text(ONE))
        write_through_driver(session, ASYNC_WRITES["executescript"], is_async=True)
        session.rollback()
    assert rival.fetchval("SELECT count(*) FROM stock") == 1


def test_rollback_undoes_a_transaction_of_the_driver_after_a_read(engines, rival):
    with Session(engines()) as session:
        session.scalar(READ)
        write_through_driver(
            session, lambda it: it.run_transaction(WRITES["execute"]), is_async=engines.is_async
        )
        session.rollback()
    assert rival.fetchval("SELECT count(*) FROM stock") == 1


def write_in_nested_block(session):
    with session.begin_nested():
        session.execute(sa.text(ONE))


def write_in_second_inner_block(session):
    with session.begin_nested():
        with session.begin_nested():
            session.scalar(READ)
        write_in_nested_block(session)


def write_before_failed_block(session):
    write_in_nested_block(session)
    with suppress(KeyError), session.begin_nested():
        session.execute(sa.text(ONE))
        raise KeyError


def write_with_cte(session):
    session.execute(sa.text("WITH one AS (SELECT 1) INSERT INTO stock SELECT * FROM one"))


@pytest.mark.parametrize(
    "write",
    [write_in_nested_block, write_in_second_inner_block, write_before_failed_block, write_with_cte],
)
def test_session_ends_a_first_write_that_sqlite3_would_commit(engines, rival, write):
    engine = engines()
    for end, expected in ("rollback", 0), ("commit", 1):
        with Session(engine) as session:
            write(session)
            getattr(session, end)()
        assert rival.execute("DELETE FROM stock WHERE n = 1").rowcount == expected


@sqlite_dialect
@pytest.mark.parametrize(("sql", "end"), [("SELECT * FROM stock", "commit"), (ONE, "rollback")])
def test_first_nested_block_without_a_write_leaves_no_transaction(engines, rival, sql, end):
    with engines().connect() as connection:
        nested = connection.begin_nested()
        connection.exec_driver_sql(sql).close()
        getattr(nested, end)()

        rival.execute("UPDATE stock SET n = 9")
        assert connection.scalars(READ).all() == [9]


@sqlite_dialect
def test_foreign_keys_can_be_switched_after_a_first_nested_block(engines):
    with engines().connect() as connection:
        write_in_nested_block(connection)
        connection.exec_driver_sql("PRAGMA foreign_keys = OFF")
        assert connection.exec_driver_sql("PRAGMA foreign_keys").scalar_one() == 0


@pytest.mark.parametrize("write", [write_in_nested_block, write_with_cte])
def test_autocommit_commits_such_a_write_at_once(engines, rival, write):
    with engines(isolation_level="AUTOCOMMIT").connect() as connection:
        write(connection)
        assert rival.fetchval("SELECT count(*) FROM stock") == 2


def test_default_wait_for_the_lock_ends_before_a_named_timeout(engines):
    query = "statement_timeout=7" if engines.is_sqlite else "timeout=7"
    with engines(query).connect() as connection:
        assert 5000 <= connection.exec_driver_sql("PRAGMA busy_timeout").scalar_one() < 7000
