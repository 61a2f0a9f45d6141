"""A connection replaces a lost session outside transactions, and keeps its settings."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy import event, exc

import dqlite
import dqlite.sqlalchemy

COUNT = sa.text("SELECT count(*) FROM t")
INSERT = sa.text("INSERT INTO t VALUES (1)")


@pytest.fixture
def relayed(engines: Any, relay: Any, conn: dqlite.Connection, database: str) -> Any:
    """Makes engines whose connections go through the relay."""
    conn.execute("CREATE TABLE t (x)")
    dqlite.sqlalchemy.register_node(relay, "relay")
    engines.target = f"dqlite:///{database}?node=relay"
    return engines


def pragma(connection: sa.Connection, name: str) -> Any:
    return connection.exec_driver_sql(f"PRAGMA {name}").scalar()


@pytest.mark.cluster
@pytest.mark.parametrize("engines", ["dqlite", "sqlite-aio"], indirect=True)
def test_reads_survive_a_killed_leader(engines: Any, own_trio: Any) -> None:
    engines.target = own_trio.addresses
    plain, pinging = (
        engines("connect_timeout=45&session_mode=auto"),
        engines("connect_timeout=45", pool_pre_ping=True),
    )
    with plain.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE t AS SELECT 1 AS x")
    with plain.connect() as held:
        for engine in (plain, pinging):
            engine.connect().close()
        assert held.scalar(COUNT) == 1
        own_trio.kill_leader()
        assert held.scalar(COUNT) == 1
        for engine in (plain, pinging):
            with engine.connect() as pooled:
                assert pooled.scalar(COUNT) == 1


@pytest.mark.parametrize("level", [None, "SERIALIZABLE", "AUTOCOMMIT"])
def test_first_read_after_a_lost_session_is_answered(relayed: Any, relay: Any, level: Any) -> None:
    engine = relayed(isolation_level=level)
    engine.connect().close()
    relay.cut()
    with engine.connect() as connection:
        assert connection.scalar(COUNT) == 0


def test_read_whose_answer_is_lost_is_repeated(relayed: Any, relay: Any) -> None:
    with relayed().connect() as connection:
        relay.swallows = True
        assert connection.scalar(COUNT) == 0
        assert not relay.swallows


def test_transaction_begins_on_a_new_session(relayed: Any, relay: Any, conn: Any) -> None:
    with relayed().begin() as connection:
        relay.cut()
        connection.execute(INSERT)
    assert conn.fetchval("SELECT count(*) FROM t") == 1


def test_write_whose_answer_is_lost_is_not_repeated(relayed: Any, relay: Any, conn: Any) -> None:
    with relayed(isolation_level="AUTOCOMMIT").connect() as connection:
        relay.swallows = True
        with pytest.raises(exc.OperationalError) as raised:
            connection.execute(INSERT)
    assert isinstance(raised.value.orig, dqlite.OutcomeUnknownError)
    assert conn.fetchval("SELECT count(*) FROM t") == 1


@pytest.mark.parametrize("first", [COUNT, INSERT], ids=["read", "write"])
def test_lost_transaction_does_not_continue(relayed: Any, relay: Any, first: Any) -> None:
    with relayed(isolation_level="SERIALIZABLE").connect() as connection:
        connection.execute(first)
        relay.cut()
        with pytest.raises(exc.OperationalError):
            connection.execute(COUNT)
        with pytest.raises((exc.OperationalError, exc.PendingRollbackError)):
            connection.execute(INSERT)
        connection.rollback()
        assert connection.scalar(COUNT) == 0


def test_new_session_has_the_pragmas_of_the_old_one(relayed: Any, relay: Any, conn: Any) -> None:
    engine, enforced = relayed("session_mode=auto"), 0  # the opposite of the default

    @event.listens_for(engine, "connect")
    def set_up(driver: Any, _record: Any) -> None:
        driver.execute(f"PRAGMA foreign_keys={enforced}")

    with engine.connect() as connection:
        for setting in ("main.cache_size(77)", '"recursive_triggers" = ON', "user_version = 1"):
            connection.exec_driver_sql(f"/* a setting */ PRAGMA {setting}")
        connection.execute(INSERT)
        connection.exec_driver_sql(f"PRAGMA foreign_keys = {1 - enforced}")  # SQLite ignores it
        connection.commit()
        conn.execute("PRAGMA user_version = 2")
        relay.cut()
        names = ("foreign_keys", "cache_size", "recursive_triggers", "user_version")
        assert connection.scalar(COUNT) == 1
        assert [pragma(connection, name) for name in names] == [enforced, 77, 1, 2]


@pytest.mark.parametrize(
    "sql", ["CREATE TEMP TABLE t (x)", 'CREATE TABLE IF NOT EXISTS "temp".t (x)', "ATTACH '' AS a"]
)
def test_loss_of_temporary_data_is_an_error(relayed: Any, relay: Any, sql: str) -> None:
    """A read would otherwise go on silently, with another table of the same name."""
    with relayed(isolation_level="AUTOCOMMIT").connect() as connection:
        connection.exec_driver_sql(sql)
        relay.cut()
        with pytest.raises(exc.OperationalError) as raised:
            connection.execute(COUNT)
        assert raised.value.connection_invalidated


def test_dial_func_opens_the_new_session(engines: Any, server: Any, conn: Any) -> None:
    conn.execute("CREATE TABLE t (x)")
    host, _, port = server.address.rpartition(":")
    streams = []

    async def dial(_address: str) -> Any:
        reader, writer = await asyncio.open_connection(host, int(port))
        streams.append(writer.get_extra_info("socket"))
        return reader, writer

    with engines(connect_args={"dial_func": dial}).connect() as connection:
        before = len(streams)
        for stream in streams:
            with contextlib.suppress(OSError):  # that of the leader search is closed
                stream.shutdown(socket.SHUT_RDWR)
        assert connection.scalar(COUNT) == 0
        assert len(streams) > before


def test_session_that_is_lost_during_its_settings_is_replaced(relayed: Any, relay: Any) -> None:
    relay.poison_once = b"PRAGMA foreign_keys"
    with relayed("foreign_keys=0").connect() as connection:
        assert connection.scalar(COUNT) == 0
        assert (relay.poison_once, pragma(connection, "foreign_keys")) == (None, 0)
