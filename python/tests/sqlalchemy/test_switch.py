"""Programs for sqlalchemy-dqlite: their guards and their variable hold."""

from __future__ import annotations

import datetime as dt
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy import exc

THREE_ROWS = "VALUES (1), (2), (3)"


def run(engine: sa.Engine, sql: str) -> list[Any]:
    with engine.begin() as connection:
        return list(connection.exec_driver_sql(sql))


def test_variable_gives_the_default_mode(
    engines: Any, conn: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    conn.execute(f"CREATE TABLE t AS {THREE_ROWS}")
    delete = "DELETE FROM t WHERE rowid = (SELECT max(rowid) FROM t) RETURNING 1"
    monkeypatch.setenv("DQLITE_SESSION_MODE", " READ_ONLY ")
    if engines.is_sqlite:
        assert run(engines(), delete) == [(1,)]
        return

    with pytest.raises(exc.OperationalError, match="read_only"):
        run(engines(), delete)
    assert run(engines("session_mode=immediate"), delete) == [(1,)]
    assert run(engines(connect_args={"session_mode": "auto"}), delete) == [(1,)]

    monkeypatch.setenv("DQLITE_SESSION_MODE", "readonly")
    with pytest.raises(exc.ArgumentError, match="DQLITE_SESSION_MODE must be one of"):
        run(engines(), delete)


@pytest.mark.parametrize("level", [None, "AUTOCOMMIT"])
def test_read_only_mode_refuses_writes_outside_transactions(engines: Any, level: Any) -> None:
    engine = engines("session_mode=read_only", isolation_level=level)
    pragmas = ("PRAGMA main.user_version = 3", "PRAGMA incremental_vacuum")
    for sql in (*pragmas, "VACUUM", "CREATE TABLE more (v)"):
        with pytest.raises(exc.OperationalError, match="read_only"):
            run(engine, sql)
    assert run(engine, "PRAGMA user_version") == [(0,)]


@pytest.mark.parametrize(
    ("name", "limit", "sql"),
    [("max_total_rows", 2, THREE_ROWS), ("max_message_size", 5000, "SELECT zeroblob(9000)")],
)
def test_limits_of_the_package_hold(engines: Any, name: str, limit: int, sql: str) -> None:
    for engine in (engines(f"{name}={limit}"), engines(connect_args={name: limit})):
        with pytest.raises(exc.DBAPIError, match=str(limit)):
            run(engine, sql)

    for engine in (engines(f"{name}=none"), engines(connect_args={name: None})):
        assert run(engine, sql)


def test_values_are_those_that_the_guide_lists(url: str) -> None:
    zone = dt.timezone(dt.timedelta(hours=2))
    moment, noon = dt.datetime(2026, 1, 2, 12, tzinfo=zone), dt.time(12)
    table = sa.Table(
        "t",
        sa.MetaData(),
        sa.Column("moment", sa.DateTime),
        sa.Column("plain", sa.Time),
        sa.Column("zoned", sa.Time(timezone=True)),
        sa.Column("flag", sa.Boolean),
    )
    engine = sa.create_engine(f"{url}?session_mode=immediate&ddl_types=native")
    with engine.begin() as connection:
        table.create(connection)
        connection.execute(table.insert().values((moment, moment.timetz(), noon, True)))
        typed = connection.execute(table.select()).one()
        untyped = connection.execute(sa.text("SELECT moment, flag FROM t")).one()
    engine.dispose()

    assert [value.tzinfo for value in typed[:3]] == [zone, zone, None]
    assert [type(value) for value in untyped] == [str, int]
