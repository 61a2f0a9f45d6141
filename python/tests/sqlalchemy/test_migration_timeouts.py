"""Alembic's migrations have no default timeout, and a failed one shows its first error."""

from __future__ import annotations

import asyncio
import threading

import alembic.command
import alembic.config
import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

import dqlite
from dqlite.sqlalchemy import base

TIMEOUT = 0.2
ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"
ENVIRONMENT = """
from alembic import context
context.configure(connection=context.config.attributes["connection"])
with context.begin_transaction():
    context.run_migrations()
"""
REVISION = """
from alembic import context, op
revision, down_revision = "one", None
def upgrade():
    context.config.attributes["upgrade"](op)
"""


@pytest.fixture
def node(addresses, tmp_path):
    with dqlite.Node(addresses(1)[0], tmp_path / "node") as node:
        yield node


@pytest.fixture
def conn(node):
    with node.connect("app") as conn:
        yield conn


@pytest.fixture
def migrate(tmp_path):
    """Run a function as the only migration on a connection."""
    (tmp_path / "versions").mkdir()
    (tmp_path / "env.py").write_text(ENVIRONMENT)
    (tmp_path / "versions" / "one.py").write_text(REVISION)

    def run(connection, upgrade):
        config = alembic.config.Config(attributes={"connection": connection, "upgrade": upgrade})
        config.set_main_option("script_location", str(tmp_path))
        config.set_main_option("path_separator", "os")
        alembic.command.upgrade(config, "head")

    return run


@pytest.fixture
def short_default(monkeypatch):
    """Replace the default timeout of a minute."""
    options = base.options

    def shortened(*args, **kwargs):
        checked = options(*args, **kwargs)
        return checked._replace(timeout=TIMEOUT) if checked.has_default_timeout else checked

    monkeypatch.setattr(base, "options", shortened)
    monkeypatch.setattr("dqlite.sqlalchemy.sqlite._STATEMENT_TIMEOUT", TIMEOUT - 9)


@pytest.fixture
def transactions(node):
    """Run each function in a transaction, on the only connection of an engine."""

    def run(scheme, query, *works):
        url = f"{scheme}://{node.address}/app?{query}"
        if "aio" in scheme:
            asyncio.run(run_in_task(url, works))
            return

        engine = sa.create_engine(url, pool_size=1)
        try:
            for work in works:
                with engine.begin() as connection:
                    work(connection)
        finally:
            engine.dispose()

    async def run_in_task(url, works):
        engine = create_async_engine(url, pool_size=1)
        try:
            for work in works:
                async with engine.begin() as connection:
                    await connection.run_sync(work)
        finally:
            await engine.dispose()

    return run


@pytest.mark.usefixtures("short_default")
@pytest.mark.parametrize(
    ("scheme", "query"),
    [
        ("dqlite", "session_mode=auto"),
        ("dqlite+aio", "session_mode=auto"),
        ("sqlite+dqlite", ""),
        ("sqlite+dqlite", "timeout=9"),
    ],
)
def test_default_timeout_is_suspended_for_a_migration(conn, migrate, transactions, scheme, query):
    conn.execute("CREATE TABLE t (x)")
    release = threading.Timer(3 * TIMEOUT, conn.execute, ["ROLLBACK"])

    def upgrade(op):
        op.get_bind().connection.dbapi_connection.commit()  # the table of versions
        conn.execute("BEGIN IMMEDIATE")
        release.start()
        op.execute("INSERT INTO t VALUES (1)")

    def later(connection):
        connection.exec_driver_sql(ENDLESS)

    with pytest.raises(sa.exc.OperationalError, match=r"within 0\.\d+ s.*\n.SQL: WITH"):
        transactions(scheme, query, lambda connection: migrate(connection, upgrade), later)
    release.join()
    assert conn.fetchval("SELECT count(*) FROM t") == 1


@pytest.mark.parametrize("scheme", ["dqlite", "sqlite+dqlite"])
@pytest.mark.parametrize("timeout_of", ["client", "node"])
def test_own_timeout_ends_a_batch_with_its_error(node, migrate, transactions, scheme, timeout_of):
    with node.connect("app") as conn:
        conn.execute("CREATE TABLE t (x)")
        conn.execute(f"CREATE VIEW endless (x) AS {ENDLESS}")

    def upgrade(op):
        op.execute("INSERT INTO t VALUES (1)")
        table = sa.Table("endless", sa.MetaData(), sa.Column("x", sa.Integer))
        with op.batch_alter_table("endless", copy_from=table, recreate="always") as batch:
            batch.add_column(sa.Column("y", sa.Integer))

    query = "session_mode=auto"
    if timeout_of == "client":
        query += "&statement_timeout=1"
    else:
        node.set(statement_timeout=1)

    first_error = r"(no answer|over statement_timeout).*\n.SQL: INSERT INTO _alembic_tmp_"
    with pytest.raises(sa.exc.OperationalError, match=first_error):
        transactions(scheme, query, lambda connection: migrate(connection, upgrade))
    with node.connect("app") as conn:
        assert conn.fetchval("SELECT count(*) FROM t") == 0
