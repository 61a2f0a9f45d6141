"""Isolation levels, and the recipes for real transactions of SQLAlchemy's page on SQLite."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy import event, exc, orm

import dqlite

READ = sa.text("SELECT n FROM counter")
WRITE = sa.text("UPDATE counter SET n = :n")
SERIALIZABLE = {"isolation_level": "SERIALIZABLE"}

Connect = Callable[[], sa.Connection]


@pytest.fixture(autouse=True)
def counter(conn: dqlite.Connection) -> None:
    conn.executescript("CREATE TABLE counter (n); INSERT INTO counter VALUES (0)")


def set_on_connect(engine: sa.Engine, name: str, value: Any) -> sa.Engine:
    event.listen(engine, "connect", lambda driver, _record: setattr(driver, name, value))
    return engine


def emit_begin(engine: sa.Engine) -> sa.Engine:
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    return engine


def on_each_connection(engine: sa.Engine) -> Connect:
    return lambda: engine.connect().execution_options(**SERIALIZABLE)


REAL_TRANSACTIONS: dict[str, Callable[[Any], Connect]] = {
    "engine": lambda make: make(**SERIALIZABLE).connect,
    "engine options": lambda make: make(execution_options=SERIALIZABLE).connect,
    "engine copy": lambda make: make().execution_options(**SERIALIZABLE).connect,
    "connection": lambda make: on_each_connection(make()),
    "autocommit engine": lambda make: on_each_connection(make(isolation_level="AUTOCOMMIT")),
    "connect_args": lambda make: make(connect_args={"autocommit": False}).connect,
    "connect event": lambda make: set_on_connect(make(), "autocommit", False).connect,
    "begin event": lambda make: emit_begin(set_on_connect(make(), "isolation_level", None)).connect,
    "begin event, connect_args": lambda make: (
        emit_begin(make(connect_args={"isolation_level": None})).connect
    ),
    "begin event, AUTOCOMMIT": lambda make: emit_begin(make(isolation_level="AUTOCOMMIT")).connect,
    "session mode": lambda make: make("session_mode=deferred").connect,
    "session mode, connect_args": lambda make: (
        make(connect_args={"session_mode": "deferred"}).connect
    ),
}
each_way = pytest.mark.parametrize("way", REAL_TRANSACTIONS)


def repeats_reads(connection: sa.Connection | orm.Session, other: dqlite.Connection) -> bool:
    """Return whether a transaction sees one state while another client writes."""
    before = connection.scalar(READ)
    other.execute("UPDATE counter SET n = n + 1")
    after = connection.scalar(READ)
    connection.rollback()
    return before == after


@each_way
def test_second_of_two_updates_fails(engines: Any, way: str, conn: dqlite.Connection) -> None:
    connect = REAL_TRANSACTIONS[way](engines)
    for expected in (1, 2):  # the second round has connections from the pool
        with connect() as one, connect() as two:
            first, second = one.scalar(READ), two.scalar(READ)
            one.execute(WRITE, {"n": first + 1})
            one.commit()
            with pytest.raises(exc.OperationalError, match="locked"):
                two.execute(WRITE, {"n": second + 1})
        assert conn.fetchval("SELECT n FROM counter") == expected


@each_way
def test_rollback_undoes_savepoints_and_ddl(engines: Any, way: str) -> None:
    with REAL_TRANSACTIONS[way](engines)() as connection:
        with connection.begin_nested():
            connection.execute(WRITE, {"n": 1})
        connection.rollback()
        connection.exec_driver_sql("CREATE TABLE undone (x)")
        connection.rollback()
        assert connection.scalar(READ) == 0
        assert sa.inspect(connection).get_table_names() == ["counter"]


@pytest.mark.parametrize("way", ["engine", "engine options", "engine copy"])
def test_pool_restores_the_level_of_the_engine(engines: Any, way: str, conn: Any) -> None:
    connect = REAL_TRANSACTIONS[way](engines)
    with connect() as connection:
        connection.execution_options(isolation_level="AUTOCOMMIT")
        assert not repeats_reads(connection, conn)
    with connect() as connection:
        assert repeats_reads(connection, conn)


@pytest.mark.parametrize("way", ["connect_args", "connect event", "session mode, connect_args"])
def test_pool_restores_the_settings_of_the_driver(engines: Any, way: str, conn: Any) -> None:
    connect = REAL_TRANSACTIONS[way](engines)
    with connect() as connection:
        connection.execution_options(isolation_level="AUTOCOMMIT", dqlite_session_mode="auto")
        assert not repeats_reads(connection, conn)
    with connect() as connection:
        assert repeats_reads(connection, conn)


@pytest.mark.parametrize("level", ["SERIALIZABLE", "AUTOCOMMIT"])
def test_pool_restores_the_default(engines: Any, level: str, conn: dqlite.Connection) -> None:
    engine = engines("session_mode=auto")
    with orm.Session(engine) as session:
        connection = session.connection(execution_options={"isolation_level": level})
        assert connection.get_isolation_level() == level
        assert repeats_reads(session, conn) == (level == "SERIALIZABLE")
    with engine.connect() as connection:
        assert not repeats_reads(connection, conn)
        connection.execute(WRITE, {"n": -1})
    assert conn.fetchval("SELECT n FROM counter") == 2


def test_restored_autocommit_keeps_the_default(engines: Any, conn: dqlite.Connection) -> None:
    """The recipe for foreign keys switches autocommit on for its PRAGMA."""
    engine = engines("session_mode=auto")

    @event.listens_for(engine, "connect")
    def enforce(driver: Any, _record: Any) -> None:
        before, driver.autocommit = driver.autocommit, True
        driver.execute("PRAGMA foreign_keys=ON")
        driver.autocommit = before

    with engine.connect() as connection:
        assert not repeats_reads(connection, conn)
        assert connection.exec_driver_sql("PRAGMA foreign_keys").scalar() == 1
        connection.execute(WRITE, {"n": -1})
    assert conn.fetchval("SELECT n FROM counter") == 1


def test_driver_without_isolation_level_commits_each_write(engines: Any, conn: Any) -> None:
    with set_on_connect(engines(), "isolation_level", None).connect() as connection:
        connection.execute(sa.select(sa.table("counter", sa.column("n"))).with_for_update())
        connection.execute(WRITE, {"n": 7})
    assert conn.fetchval("SELECT n FROM counter") == 7


def test_serializable_reads_ignore_the_read_level(engines: Any, conn: dqlite.Connection) -> None:
    with engines("consistency=local", **SERIALIZABLE).connect() as connection:
        assert repeats_reads(connection, conn)
