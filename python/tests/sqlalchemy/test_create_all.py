"""Programs that start together create each table once."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from alembic.runtime.migration import MigrationContext


def new_table():
    return sa.Table("item", sa.MetaData(), sa.Column("n", sa.Integer, index=True))


@pytest.mark.parametrize("call", ["create_all", "create"])
@pytest.mark.parametrize("query", ["", "isolation_level=read_committed", "session_mode=auto"])
def test_second_call_waits_and_finds_the_table(url, conn, until, capsys, embedded, *, query, call):
    engine, table = sa.create_engine(f"sqlite+{url}?{embedded}&{query}"), new_table()
    create = table.metadata.create_all if call == "create_all" else table.create
    sa.event.listen(table, "after_create", sa.DDL("INSERT INTO item VALUES (1)"))
    has_looked, may_go_on = threading.Event(), threading.Event()

    @sa.event.listens_for(table, "before_create", once=True)
    def pause(*_arguments, **_options):
        has_looked.set()
        may_go_on.wait(60)

    with ThreadPoolExecutor() as threads:
        first = threads.submit(create, engine, checkfirst=True)
        assert has_looked.wait(60)
        second = threads.submit(create, engine, checkfirst=True)
        until(lambda: second.done() or "Waiting for" in capsys.readouterr().err)
        may_go_on.set()

    engine.dispose()
    assert (first.exception(), second.exception()) == (None, None)
    assert conn.fetchval("SELECT count(*) FROM item") == 1


def test_only_a_missing_table_needs_the_lock(engines, conn, embedded):
    engine, table = engines(f"{embedded}&busy_timeout=0"), new_table()
    with conn.transaction(), pytest.raises(sa.exc.OperationalError, match="is locked"):
        table.metadata.create_all(engine)

    table.metadata.create_all(engines(embedded))
    with conn.transaction():
        table.metadata.create_all(engine)
    assert sa.inspect(engine).get_table_names() == ["item"]


@pytest.mark.parametrize("engines", ["sqlite", "sqlite-aio"], indirect=True)
def test_listener_fills_the_table_through_another_connection(engines, conn):
    engine, table = engines("isolation_level=read_committed"), new_table()

    @sa.event.listens_for(table, "after_create")
    def fill(*_arguments, **_options):
        with engine.begin() as other:
            other.execute(table.insert().values(n=7))

    table.metadata.create_all(engine)
    assert conn.fetchval("SELECT n FROM item") == 7


def test_call_inside_a_migration_does_not_wait_for_its_lease(engines, conn, embedded):
    conn.execute("CREATE TABLE alembic_version (version_num TEXT)")
    engine = engines(f"{embedded}&session_mode=auto")

    def migrate(*_arguments):
        new_table().metadata.create_all(engine)
        return []

    with engine.begin() as connection:
        MigrationContext.configure(connection, opts={"fn": migrate}).run_migrations()
    assert conn.fetchval("SELECT count(*) FROM item") == 0
