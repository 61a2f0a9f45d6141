"""Who answers the reads of an engine, a connection and a statement."""

from __future__ import annotations

from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy import exc, orm
from sqlalchemy.ext.asyncio import create_async_engine

from dqlite.sqlalchemy import url as sa_url

COUNT = sa.text("SELECT count(*) FROM t")
LINEARIZABLE = {"dqlite_consistency": "linearizable"}


@pytest.fixture
def engine(url: str) -> Any:
    engine = sa.create_engine(sa_url(url), session_mode="auto")
    with engine.begin() as connection:
        connection.execute(sa.text("CREATE TABLE t (a)"))
    yield engine
    engine.dispose()


def scalar(engine: sa.Engine, statement: Any, **options: Any) -> Any:
    with engine.connect() as connection:
        return connection.scalar(statement, execution_options=options)


def test_statement_and_engine_choose_linearizable_reads(engine: sa.Engine, log: Any) -> None:
    assert scalar(engine, COUNT, **LINEARIZABLE) == 0
    assert scalar(engine, COUNT) == 0
    assert log.growth() == 1
    strict = engine.execution_options(**LINEARIZABLE)
    assert scalar(strict, COUNT) == 0
    assert log.growth() == 1


@pytest.mark.parametrize("isolation", [{}, {"isolation_level": "AUTOCOMMIT"}])
def test_writes_without_effect_are_confirmed(
    engines: Any, engine: sa.Engine, log: Any, isolation: dict[str, str]
) -> None:
    update = sa.text("UPDATE t SET a = 0 WHERE a = :a")
    with engines("consistency=linearizable", **isolation).connect() as connection:
        for parameters in ({"a": 1}, [{"a": 1}, {"a": 2}]):
            log.growth()
            assert connection.execute(update, parameters).rowcount == 0
            connection.commit()
            assert log.growth() == 1


def test_transaction_reads_what_it_wrote(engine: sa.Engine) -> None:
    strict = engine.execution_options(**LINEARIZABLE)
    with strict.begin() as connection:
        connection.execute(sa.text("INSERT INTO t VALUES (1)"))
        assert connection.scalar(COUNT) == 1
    assert scalar(strict, COUNT) == 1


def test_unknown_level_is_an_error(engine: sa.Engine, url: str) -> None:
    with pytest.raises(exc.ProgrammingError, match="must be one of"):
        scalar(engine, COUNT, dqlite_consistency="strong")
    with pytest.raises(exc.ArgumentError, match="consistency='strong'"):
        sa.create_engine(f"{sa_url(url)}?consistency=strong").connect()


def test_engine_reads_locally_and_writes_to_leader(engine: sa.Engine, url: str) -> None:
    local = sa.create_engine(
        f"{sa_url(url)}?consistency=local&max_staleness=20", pool_pre_ping=True
    )
    for number in range(1, 31):
        with orm.Session(local) as session:
            session.execute(sa.text("INSERT INTO t VALUES (1)"))
            session.commit()
            assert session.scalar(COUNT) == number
    assert scalar(engine, COUNT) == 30
    local.dispose()


async def test_asyncio_engine_reads_locally(engine: sa.Engine, url: str, log: Any) -> None:
    local = create_async_engine(f"{sa_url(url, aio=True)}?consistency=local")
    for number in range(1, 31):
        async with local.begin() as connection:
            await connection.execute(sa.text("INSERT INTO t VALUES (1)"))
        async with local.connect() as connection:
            assert await connection.scalar(COUNT) == number
            log.growth()
            assert await connection.scalar(COUNT, execution_options=LINEARIZABLE) == number
            assert log.growth() == 1
    await local.dispose()


def test_serializable_transaction_confirms_the_leader_once(
    engines: Any, engine: sa.Engine, log: Any
) -> None:
    strict = engines("consistency=linearizable", isolation_level="SERIALIZABLE")
    with strict.connect() as connection:
        log.growth()
        assert [connection.scalar(COUNT), connection.scalar(COUNT)] == [0, 0]
        assert connection.connection.dbapi_connection.in_transaction
    assert log.growth() == 1
