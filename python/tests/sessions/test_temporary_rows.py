"""The loss of rows in the temporary tables of a callback fails one statement."""

from __future__ import annotations

import contextlib

import pytest
import sqlalchemy as sa

import dqlite
import dqlite.aio
import dqlite.aio.dbapi

pytestmark = pytest.mark.cluster

FILL = "INSERT INTO seen VALUES (?)"
SET_UP = """
    CREATE TEMP TABLE seen (id);
    CREATE TEMP TRIGGER copy AFTER INSERT ON watched BEGIN INSERT INTO seen VALUES (1); END;
    ATTACH ':memory:' AS scratch;
    CREATE TABLE scratch.keys (id PRIMARY KEY) WITHOUT ROWID;
"""


@pytest.fixture
def url(trio, database):
    with dqlite.connect(trio.url(database)) as conn:
        conn.executescript("CREATE TABLE watched (id); CREATE TABLE plain (id)")
    return trio.url(database)


def prepare(conn):
    conn.executescript(SET_UP)
    for number in range(3):
        conn.execute(FILL, number)


WRITES = {
    "statement of the callback": lambda conn: conn.execute(FILL, 7),
    "delete": lambda conn: conn.execute("DELETE FROM seen"),
    "trigger": lambda conn: conn.execute("INSERT INTO watched VALUES (1)"),
    "attached": lambda conn: conn.execute("INSERT INTO keys VALUES (1)"),
    "replaced": lambda conn: conn.executescript(
        "DROP TABLE keys; CREATE TABLE scratch.keys AS SELECT 1 AS id"
    ),
}


@pytest.mark.parametrize("write", WRITES)
def test_lost_rows_fail_one_statement(trio, url, write):
    with dqlite.connect(url, on_connect=prepare) as conn:
        WRITES[write](conn)
        trio.flip_leader()

        with pytest.raises(dqlite.ConnectionFailedError, match="rows written") as caught:
            conn.execute("INSERT INTO plain SELECT id FROM seen")
        assert not caught.value.retryable
        assert "fill them again" in str(caught.value)
        assert conn.fetchval("SELECT count(*) FROM plain") == 0

        trio.flip_leader()
        assert conn.fetchval("SELECT count(*) FROM seen") == 3


def test_other_writes_fail_no_statement(trio, url):
    with dqlite.connect(url, on_connect=prepare) as conn:
        with conn.transaction():
            conn.execute("INSERT INTO plain SELECT id FROM seen")
        conn.execute("ALTER TABLE plain RENAME TO renamed")
        conn.executescript("CREATE TEMP TABLE brief AS SELECT 1; DROP TABLE brief")
        trio.flip_leader()

        assert conn.fetchval("SELECT count(*) FROM seen") == 3


@pytest.mark.parametrize("writes", [False, True])
async def test_pool_reports_only_the_rows_after_its_init(trio, url, writes):
    async def init(conn):
        await conn.executescript(SET_UP)
        for number in range(3):
            await conn.execute(FILL, number)

    pool = dqlite.aio.create_pool(url, init=init, min_size=1, max_size=1)
    async with pool, pool.acquire() as conn:
        await conn.execute(FILL if writes else "INSERT INTO plain VALUES (?)", 7)
        trio.flip_leader()

        if writes:
            with pytest.raises(dqlite.ConnectionFailedError, match="rows written"):
                await conn.fetchval("SELECT count(*) FROM seen")
        assert await conn.fetchval("SELECT count(*) FROM seen") == 3


@pytest.mark.parametrize("autocommit", [True, False])
def test_ping_leaves_the_error_to_the_next_statement(trio, url, until, autocommit):
    conn = dqlite.connect(url, on_connect=prepare, autocommit=autocommit)
    with contextlib.closing(conn):
        conn.execute(FILL, 7)
        conn.commit()
        trio.flip_leader()
        until(conn.ping)
        assert conn.ping()

        with pytest.raises(dqlite.ConnectionFailedError, match="rows written"):
            conn.execute("INSERT INTO plain SELECT id FROM seen")
        assert conn.fetchval("SELECT count(*) FROM plain") == 0


@pytest.mark.parametrize("module", [dqlite.aio, dqlite.aio.dbapi])
async def test_ping_of_a_task_leaves_the_error_to_the_next_statement(trio, url, module):
    async with await module.connect(url) as conn:
        await conn.execute("CREATE TEMP TABLE plain (id)")
        await conn.commit()
        trio.flip_leader()
        assert await conn.ping()

        with pytest.raises(dqlite.ConnectionFailedError, match="CREATE TEMP TABLE plain"):
            await conn.execute("DELETE FROM plain")


@pytest.mark.usefixtures("url")
def test_pre_ping_of_sqlalchemy_replaces_a_connection_with_lost_tables(trio, database):
    engine = sa.create_engine(f"dqlite://{trio.leader().address}/{database}", pool_pre_ping=True)
    with engine.begin() as conn:
        conn.exec_driver_sql("CREATE TEMP TABLE brief (id)")
        first = conn.connection.dbapi_connection
    trio.flip_leader()

    with engine.begin() as conn:
        assert conn.connection.dbapi_connection is not first
        assert conn.scalar(sa.text("SELECT count(*) FROM plain")) == 0
    engine.dispose()
