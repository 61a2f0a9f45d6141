"""Jobs, leases and watches from a session, and their tables beside the models."""

from __future__ import annotations

import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from dqlite.sqlalchemy import async_driver_connection, driver_connection


def payloads(conn) -> list:
    return [job.payload for job in iter(lambda: conn.queue("q").get(timeout=0), None)]


def test_job_is_put_in_the_transaction_of_a_session(conn, url):
    engine = sa.create_engine(f"sqlite+{url}", poolclass=sa.NullPool)
    for end in "rollback", "commit":
        with Session(engine) as session:
            driver_connection(session).queue("q").put(end)
            getattr(session, end)()
    assert payloads(conn) == ["commit"]


async def test_asynchronous_session_has_jobs_leases_watches_and_positions(conn, url):
    engine = create_async_engine(f"sqlite+{url}")
    for end in "rollback", "commit", "rollback":
        async with AsyncSession(engine) as session:
            await (await async_driver_connection(session)).queue("q").put(end)
            await getattr(session, end)()
    async with AsyncSession(engine) as session:
        driver = await async_driver_connection(session)
        async with driver.lease("a") as lease, lease.transaction():
            await session.execute(sa.text("CREATE TABLE t AS SELECT 7"))
        async with driver.watch("SELECT * FROM t") as watch:
            assert (await watch.next())[0][0] == 7
        await driver.wait_for_position(await driver.position())
    await engine.dispose()
    assert payloads(conn) == ["commit"]


SETTING = "SELECT * FROM pragma_recursive_triggers"


def test_live_query_has_the_pragmas_of_its_connection(url):
    engine = sa.create_engine(f"sqlite+{url}", poolclass=sa.NullPool)
    with Session(engine) as session:
        session.execute(sa.text("PRAGMA recursive_triggers = 1"))
        with driver_connection(session).watch(SETTING) as watch:
            assert watch.next()[0][0] == 1


async def test_asynchronous_live_query_has_the_pragmas_of_its_connection(url):
    engine = create_async_engine(f"sqlite+{url}", poolclass=sa.NullPool)
    async with AsyncSession(engine) as session:
        await session.execute(sa.text("PRAGMA recursive_triggers = 1"))
        async with (await async_driver_connection(session)).watch(SETTING) as watch:
            assert (await watch.next())[0][0] == 1


def test_alembic_does_not_see_our_tables(conn, url):
    engine, models = sa.create_engine(f"sqlite+{url}", poolclass=sa.NullPool), sa.MetaData()
    sa.Table("users", models, sa.Column("id", sa.Integer, primary_key=True))
    models.create_all(engine)
    conn.queue("q").put("x")
    conn.track_changes("users")
    conn.lease("a").holder()
    with engine.connect() as connection:
        assert compare_metadata(MigrationContext.configure(connection), models) == []
        assert sa.inspect(connection).get_view_names() == []
