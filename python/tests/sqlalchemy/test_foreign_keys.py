"""Foreign keys are enforced, and no drop of a parent table deletes the rows of its children."""

from __future__ import annotations

import io
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pandas as pd
import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import exc
from sqlalchemy.ext.asyncio import create_async_engine

import dqlite
from dqlite._core import foreign_keys
from dqlite.sqlalchemy import url as sa_url
from dqlite.sqlalchemy._connection import session_state

metadata = sa.MetaData()
author = sa.Table(
    "author",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("name", sa.String(10)),
)
book = sa.Table(
    "book",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("author", sa.ForeignKey("author.id", ondelete="CASCADE")),
)


@pytest.fixture
def engine(url: str) -> Any:
    engine = sa.create_engine(sa_url(url))
    metadata.create_all(engine)
    with engine.begin() as c:
        c.execute(author.insert().values(id=1, name="ann"))
        c.execute(book.insert(), [{"author": 1}, {"author": 1}])
    yield engine
    engine.dispose()


def widen_name(connection: sa.Connection) -> None:
    context = MigrationContext.configure(connection)
    with (
        context.begin_transaction(),
        Operations(context).batch_alter_table("author") as batch,
    ):
        batch.alter_column("name", type_=sa.String(50))


def update_then_widen_name(connection: sa.Connection) -> None:
    """A migration that changes data before it rebuilds the table."""
    context = MigrationContext.configure(connection)
    with context.begin_transaction():
        operations = Operations(context)
        operations.execute("UPDATE author SET name = 'bob'")
        with operations.batch_alter_table("author") as batch:
            batch.alter_column("name", type_=sa.String(50))


def drop_and_create(connection: sa.Connection) -> None:
    author.drop(connection)
    author.create(connection)
    connection.execute(author.insert().values(id=1, name="eve"))


def drop_by_text(connection: sa.Connection) -> None:
    connection.execute(sa.text('-- rebuild\n DROP TABLE IF EXISTS "author"'))
    author.create(connection)
    connection.execute(author.insert().values(id=1, name="eve"))


def replace_with_pandas(connection: sa.Connection) -> None:
    frame = pd.DataFrame({"id": [1], "name": ["eve"]})
    frame.to_sql("author", connection, if_exists="replace", index=False)


Rebuild = Callable[[sa.Connection], None]
REBUILDS = [widen_name, update_then_widen_name]
DROPS = [drop_and_create, drop_by_text, replace_with_pandas]


def assert_enforced(connection: sa.Connection) -> None:
    assert connection.exec_driver_sql("PRAGMA foreign_keys").scalar_one() == 1


@pytest.mark.parametrize("rebuild", REBUILDS)
def test_rebuilding_a_table_keeps_child_rows(engine: sa.Engine, rebuild: Rebuild) -> None:
    with engine.connect() as c:
        rebuild(c)
        assert_enforced(c)
        c.commit()
    with engine.connect() as c:
        assert c.execute(sa.select(sa.func.count()).select_from(book)).scalar_one() == 2
        assert_enforced(c)


@pytest.mark.parametrize("rebuild", REBUILDS)
async def test_rebuilding_a_table_keeps_child_rows_with_asyncio(
    engine: sa.Engine, url: str, rebuild: Rebuild
) -> None:
    other = create_async_engine(sa_url(url, aio=True))
    async with other.connect() as c:
        await c.run_sync(rebuild)
        await c.commit()
    async with other.connect() as c:
        assert (await c.execute(sa.select(sa.func.count()).select_from(book))).scalar_one() == 2
        await c.run_sync(assert_enforced)
    await other.dispose()


@pytest.mark.parametrize("scheme", ["dqlite", "sqlite+dqlite"])
def test_migration_script_suspends_foreign_keys(scheme: str) -> None:
    script = io.StringIO()
    options = {"as_sql": True, "output_buffer": script, "fn": lambda _revision, _context: []}
    MigrationContext.configure(url=f"{scheme}://", opts=options).run_migrations()
    assert "PRAGMA foreign_keys = OFF;" in script.getvalue()


@pytest.fixture(params=["node", "dialect"])
def refuser(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """The outcome of a refused drop. The dialect checks if the leader says that it does not."""
    if request.param == "node":
        return "refused"
    monkeypatch.setattr(foreign_keys, "GUARDS_DROPS", "SELECT 0")
    return "not_sent"


@pytest.mark.parametrize("drop", DROPS)
def test_drop_of_a_parent_needs_the_keys_off(
    engine: sa.Engine, drop: Rebuild, refuser: str
) -> None:
    with engine.connect() as c:
        with pytest.raises(exc.IntegrityError, match="rows of book") as caught:
            drop(c)
        assert caught.value.orig.outcome == refuser
        c.rollback()

        c.exec_driver_sql("PRAGMA foreign_keys = OFF")
        drop(c)
        c.commit()
        assert c.execute(sa.select(sa.func.count()).select_from(book)).scalar_one() == 2


@pytest.mark.usefixtures("engine")
def test_delete_cascades_after_the_drop_of_another_table(engines: Any, conn: Any) -> None:
    conn.execute("CREATE TABLE junk (a)")
    with engines().begin() as c:
        c.exec_driver_sql("DROP TABLE junk")
        c.execute(author.delete())
    assert conn.fetchval("SELECT count(*) FROM book") == 0


@pytest.mark.usefixtures("engine")
def test_asking_for_the_revision_leaves_the_keys_on(engines: Any) -> None:
    with engines().connect() as c:
        assert MigrationContext.configure(c).get_current_revision() is None
        assert_enforced(c)


def test_late_drop_of_a_parent_is_rejected(engine: sa.Engine) -> None:
    with engine.connect() as c:
        c.execute(author.insert().values(id=2))
        with pytest.raises(exc.IntegrityError, match="rows of book"):
            author.drop(c)
        c.rollback()
        assert c.execute(sa.select(sa.func.count()).select_from(book)).scalar_one() == 2


def test_late_drop_of_children_first_is_accepted(engine: sa.Engine) -> None:
    with engine.begin() as c:
        c.execute(author.insert().values(id=2))
        metadata.drop_all(c)
    assert sa.inspect(engine).get_table_names() == []


def test_rolled_back_drop_all_restores_enforcement(engine: sa.Engine) -> None:
    with engine.connect() as c:
        metadata.drop_all(c)
        c.rollback()
        assert_enforced(c)
        assert c.execute(sa.select(author.c.name)).scalar_one() == "ann"


def test_foreign_keys_are_enforced_unless_switched_off(engine: sa.Engine, url: str) -> None:
    with pytest.raises(exc.IntegrityError), engine.begin() as c:
        c.execute(book.insert().values(author=9))
    for other in (
        sa.create_engine(f"{sa_url(url)}?foreign_keys=0"),
        sa.create_engine(sa_url(url), connect_args={"foreign_keys": False}),
    ):
        with other.begin() as c:
            c.execute(book.insert().values(author=9))
            author.drop(c)
            author.create(c)
        with other.connect() as c:
            assert c.exec_driver_sql("PRAGMA foreign_keys").scalar_one() == 0
        other.dispose()


def test_search_for_drop_table_ends_on_deeply_indented_sql(engine: sa.Engine) -> None:
    with engine.connect() as c:
        assert c.exec_driver_sql(" " * 200 + "/* a */" * 200 + "SELECT 7").scalar_one() == 7


def enforcement(connection):
    return connection.exec_driver_sql("PRAGMA foreign_keys").scalar_one()


@pytest.mark.usefixtures("engine")
@pytest.mark.parametrize("mode", ["concurrent", "deferred", "immediate"])
def test_pragma_after_reads_takes_effect(engines, mode):
    with engines(f"session_mode={mode}&foreign_keys=1").connect() as c:
        for value, expected in ("= OFF", 0), ("('yes')", 1), ("= -1", 0), ("= 2", 1):
            c.execute(author.select()).all()
            sa.inspect(c).get_columns("author")
            c.exec_driver_sql(f"PRAGMA foreign_keys {value}")
            assert enforcement(c) == expected

        c.execute(author.select()).all()
        c.exec_driver_sql("PRAGMA foreign_keys = ON")
        assert c.connection.dbapi_connection.in_transaction


@pytest.mark.usefixtures("engine")
@pytest.mark.parametrize("mode", ["concurrent", "deferred", "immediate"])
def test_pragma_between_a_read_and_a_save_loses_no_update(engines, mode, url):
    rival = dqlite.connect(url, busy_timeout=0)
    with rival, engines(f"session_mode={mode}&foreign_keys=0").connect() as c:
        name = c.scalar(sa.select(author.c.name))
        c.exec_driver_sql("PRAGMA foreign_keys = ON")

        suffixes = ""
        with suppress(dqlite.BusyError):
            rival.execute("UPDATE author SET name = name || '?'")
            suffixes += "?"
        with suppress(exc.OperationalError):
            c.execute(author.update().values(name=name + "!"))
            c.commit()
            suffixes += "!"

        assert suffixes
        assert rival.fetchval("SELECT name FROM author") == "ann" + suffixes


@pytest.mark.usefixtures("engine")
@pytest.mark.parametrize("query", ["session_mode=concurrent", "isolation_level=read_committed"])
def test_off_after_a_write_applies_until_its_on(engines, query):
    with engines(f"{query}&foreign_keys=1").connect() as c:
        c.execute(author.update().values(name="bob"))
        for value, left in ("OFF", 2), ("ON", 0):
            c.exec_driver_sql(f"PRAGMA foreign_keys = {value}")
            c.execute(author.delete())
            assert c.scalar(sa.select(sa.func.count()).select_from(book)) == left
            c.execute(author.insert().values(id=1))

        c.rollback()
        assert (enforcement(c), c.scalar(sa.select(author.c.name))) == (1, "ann")


@pytest.mark.usefixtures("engine")
@pytest.mark.parametrize("query", ["session_mode=concurrent", "isolation_level=read_committed"])
def test_other_on_after_a_write_waits_for_the_end(engines, query):
    with engines(f"{query}&foreign_keys=1").connect() as c:
        c.execute(author.select().with_for_update())
        c.exec_driver_sql("PRAGMA foreign_keys = OFF")
        c.execute(author.update().values(name="bob"))
        c.exec_driver_sql("PRAGMA foreign_keys = ON")
        c.execute(author.delete())
        c.commit()

        assert c.scalar(sa.select(sa.func.count()).select_from(book)) == 2
        assert enforcement(c) == 1


@pytest.mark.usefixtures("engine")
def test_write_before_the_pragma_keeps_its_cascade_in_a_second_run(engines, url):
    with (
        dqlite.connect(url) as rival,
        engines("session_mode=concurrent&foreign_keys=1").begin() as c,
    ):
        c.execute(author.delete().where(author.c.id == 1))
        rival.execute("INSERT INTO author VALUES (2, 'bob')")
        c.exec_driver_sql("PRAGMA foreign_keys = OFF")
        assert c.scalar(sa.select(sa.func.count()).select_from(book)) == 0


@pytest.mark.usefixtures("engine")
def test_next_session_inherits_a_switch_inside_a_transaction(engines):
    with engines("session_mode=concurrent&foreign_keys=0").connect() as c:
        c.execute(author.select()).all()
        c.exec_driver_sql("PRAGMA foreign_keys = ON")
        c.commit()
        assert enforcement(c) == 1

        c.rollback()
        assert "PRAGMA foreign_keys = ON" in session_state(c).leader_session.settings()


@pytest.mark.parametrize("query", ["", "session_mode=concurrent", "isolation_level=read_committed"])
def test_drop_all_removes_tables_that_refer_to_each_other(engines, query):
    tables = sa.MetaData()
    for name, other in ("hen", "egg"), ("egg", "hen"):
        key = sa.ForeignKey(f"{other}.id", ondelete="SET NULL", use_alter=True, name=name)
        sa.Table(name, tables, sa.Column("id", sa.Integer, primary_key=True), sa.Column("of", key))

    with engines(query).begin() as c:
        tables.create_all(c)
        c.exec_driver_sql("INSERT INTO hen VALUES (1, NULL)")
        c.exec_driver_sql("INSERT INTO egg VALUES (1, 1)")
        c.exec_driver_sql('UPDATE hen SET "of" = 1')

        with pytest.raises(exc.IntegrityError, match="rows of egg"):
            tables.drop_all(c, [tables.tables["hen"]])

        c.exec_driver_sql("CREATE TABLE kept (of REFERENCES hen ON DELETE CASCADE)")
        c.exec_driver_sql("INSERT INTO kept VALUES (1)")
        before = sa.inspect(c).get_table_names()
        with pytest.raises(exc.IntegrityError, match="rows of kept"):
            tables.drop_all(c)
        assert sa.inspect(c).get_table_names() == before

        c.exec_driver_sql("DROP TABLE kept")
        tables.drop_all(c)
        assert not {"hen", "egg"} & set(sa.inspect(c).get_table_names())
        assert_enforced(c)


@pytest.mark.usefixtures("engine")
@pytest.mark.parametrize("engines", ["sqlite"], indirect=True)
def test_pragma_applies_after_a_block_of_the_driver(engines):
    with engines("isolation_level=read_committed&foreign_keys=1").connect() as c:
        c.execute(author.select()).all()
        with c.connection.driver_connection.transaction():
            c.execute(author.update().values(name="bob"))
        c.exec_driver_sql("PRAGMA foreign_keys = OFF")
        assert enforcement(c) == 0


@pytest.mark.usefixtures("engine")
def test_switch_that_the_node_ignores_is_refused_or_waits(engines, monkeypatch):
    # For an upstream node, the request is the plain PRAGMA.
    monkeypatch.setattr(foreign_keys, "switch_at_once", foreign_keys.switch)

    with engines("session_mode=concurrent&foreign_keys=1").connect() as c:
        c.execute(author.select()).all()
        with pytest.raises(exc.OperationalError, match="cannot switch foreign keys off"):
            c.exec_driver_sql("PRAGMA foreign_keys = OFF")
        c.rollback()
        assert enforcement(c) == 1

        c.exec_driver_sql("PRAGMA foreign_keys = OFF")
        c.execute(author.select()).all()
        c.exec_driver_sql("PRAGMA foreign_keys = ON")
        assert enforcement(c) == 0
        c.commit()
        assert enforcement(c) == 1
