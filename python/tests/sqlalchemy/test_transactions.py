"""The mode ``auto``: sessions that read and then write, and readers beside a writer."""

from __future__ import annotations

import datetime as dt
import threading
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy import exc, orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

import dqlite
from dqlite.sqlalchemy import url as sa_url


class Base(orm.DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    total: orm.Mapped[int]


@pytest.fixture
def engine(url: str) -> Any:
    engine = sa.create_engine(sa_url(url), session_mode="auto", connect_args={"busy_timeout": 45})
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session:
        session.add_all([Account(id=1, total=0), Account(id=2, total=0)])
        session.commit()
    yield engine
    engine.dispose()


def total(engine: sa.Engine) -> int:
    with engine.connect() as c:
        return c.execute(sa.select(sa.func.sum(Account.total))).scalar_one()


def test_session_writes_after_another_commit(engine: sa.Engine) -> None:
    with orm.Session(engine) as one, orm.Session(engine) as two:
        first, second = one.get(Account, 1), two.get(Account, 2)
        second.total += 1
        two.commit()
        first.total += 1
        one.commit()
    assert total(engine) == 2


async def test_asyncio_session_writes_after_another_commit(engine: sa.Engine, url: str) -> None:
    other = create_async_engine(sa_url(url, aio=True), session_mode="auto")
    async with AsyncSession(other) as one, AsyncSession(other) as two:
        first, second = await one.get(Account, 1), await two.get(Account, 2)
        second.total += 1
        await two.commit()
        first.total += 1
        await one.commit()
    await other.dispose()
    assert total(engine) == 2


def test_reader_does_not_wait_for_writer(engine: sa.Engine) -> None:
    with engine.begin() as writer, engine.connect() as reader:
        writer.execute(sa.update(Account).values(total=5))
        assert reader.execute(sa.select(sa.func.sum(Account.total))).scalar_one() == 0


def test_reads_alone_open_no_transaction(engine: sa.Engine) -> None:
    with engine.connect() as c:
        c.execute(sa.select(Account.id)).all()
        assert not c.connection.dbapi_connection.in_transaction
        c.execute(sa.update(Account).values(total=1))
        assert c.connection.dbapi_connection.in_transaction


def test_for_update_prevents_lost_updates(engine: sa.Engine) -> None:
    def add_one() -> None:
        for _ in range(10):
            with orm.Session(engine) as session:
                account = session.get(Account, 1, with_for_update=True)
                account.total += 1
                session.commit()

    threads = [threading.Thread(target=add_one) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert total(engine) == 40


def test_nested_transaction_survives_another_commit(engine: sa.Engine) -> None:
    with orm.Session(engine) as session:
        with session.begin_nested():
            session.get(Account, 1).total += 1
        session.commit()
    assert total(engine) == 1


@pytest.mark.parametrize("driver", ["dqlite", "dqlite+aio"])
async def test_busy_timeout_waits_where_the_server_does_not(
    tmp_path: Any, addresses: Any, driver: str
) -> None:
    """Unmodified servers answer a writer at once while another one holds the lock."""
    with dqlite.Node(addresses(1)[0], tmp_path, busy_timeout_ms=0) as node:
        other = dqlite.connect(f"dqlite://{node.address}/app")
        other.execute("CREATE TABLE t (x)")
        other.begin()
        timer = threading.Timer(0.4, other.commit)
        timer.start()
        url = f"{driver}://{node.address}/app?busy_timeout=45"
        if driver == "dqlite":
            engine = sa.create_engine(url)
            with engine.begin() as c:
                c.execute(sa.text("INSERT INTO t VALUES (1)"))
            engine.dispose()
        else:
            async_engine = create_async_engine(url)
            async with async_engine.begin() as c:
                await c.execute(sa.text("INSERT INTO t VALUES (1)"))
            await async_engine.dispose()
        timer.join()
        assert other.fetchval("SELECT count(*) FROM t") == 1
        other.close()


@pytest.mark.parametrize("mode", ["IMMEDIATE", "Deferred"])
def test_session_mode_ignores_case(engine: sa.Engine, url: str, mode: str) -> None:
    for made in (
        sa.create_engine(f"{sa_url(url)}?session_mode={mode}"),
        sa.create_engine(sa_url(url), session_mode=mode),
        sa.create_engine(sa_url(url)).execution_options(dqlite_session_mode=mode),
    ):
        with made.connect() as c:
            c.execute(sa.select(Account.id)).all()
            assert c.connection.dbapi_connection.in_transaction
        made.dispose()


def test_unknown_session_mode_is_rejected(engine: sa.Engine) -> None:
    with pytest.raises(exc.ArgumentError, match="session_mode"):
        engine.execution_options(dqlite_session_mode="lazy").connect()


@pytest.mark.parametrize("minutes", [None, 120, -330])
def test_time_keeps_its_offset(engine: sa.Engine, minutes: int | None) -> None:
    zone = None if minutes is None else dt.timezone(dt.timedelta(minutes=minutes))
    table = sa.Table("times", sa.MetaData(), sa.Column("at", sa.Time(timezone=True)))
    value = dt.time(1, 2, 3, 4, tzinfo=zone)
    with engine.begin() as c:
        table.create(c)
        c.execute(table.insert().values(at=value))
        found = c.execute(sa.select(table.c.at).where(table.c.at == value)).scalar_one()
    assert (found, found.tzinfo) == (value, zone)


def test_block_cannot_continue_after_a_conflict_has_rolled_it_back(engines: Any) -> None:
    engine = engines()
    Base.metadata.create_all(engine)
    insert = "INSERT OR ROLLBACK INTO account VALUES (?, 10)"
    with pytest.raises(exc.OperationalError, match="rolled back"), engine.begin() as c:
        c.exec_driver_sql(insert, (1,))
        with pytest.raises(exc.IntegrityError):
            c.exec_driver_sql(insert, (1,))
        c.exec_driver_sql(insert, (2,))
    assert total(engine) is None
