"""A run of Alembic delays the commit of DDL, and a revision works as if it did not."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
import sqlalchemy as sa
from alembic import command, op
from alembic.config import Config
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

import dqlite
import dqlite.aio

ENVIRONMENT = """
from alembic import context

context.configure(connection=context.config.attributes["connection"])
with context.begin_transaction():
    context.run_migrations()
"""
REVISION = """
from alembic import context

revision, down_revision = "first", None

def upgrade():
    context.config.attributes["revision"]()
"""
SCHEMA = """
CREATE TABLE parent (id INTEGER PRIMARY KEY, name TEXT);
CREATE TABLE child (parent REFERENCES parent ON DELETE CASCADE);
INSERT INTO parent VALUES (1, 'old');
INSERT INTO child VALUES (1);
"""
RENAME = "UPDATE parent SET name = 'new'"


@pytest.fixture(params=["sync", "async"])
def upgrade(request, tmp_path, url, conn):
    """A function that applies its argument as a revision."""
    conn.executescript(SCHEMA)
    (tmp_path / "versions").mkdir()
    (tmp_path / "versions/first.py").write_text(REVISION)
    (tmp_path / "env.py").write_text(ENVIRONMENT)

    def migrate(connection, revision, commits):
        config = Config(attributes={"connection": connection, "revision": revision})
        config.set_main_option("script_location", str(tmp_path))
        command.upgrade(config, "head")
        if commits:
            connection.commit()

    async def migrate_async(address, *arguments):
        async with create_async_engine(address, poolclass=sa.NullPool).connect() as connection:
            await connection.run_sync(migrate, *arguments)

    def run(revision, options="", commits=True):
        address = f"sqlite+{url}?busy_timeout=0.2{options}"
        if request.param == "async":
            asyncio.run(migrate_async(address, revision, commits))
        else:
            with sa.create_engine(address, poolclass=sa.NullPool).connect() as connection:
                migrate(connection, revision, commits)

    return run


def add_column():
    op.add_column("parent", sa.Column("added", sa.Integer))


def raw(sql):
    op.get_bind().connection.cursor().execute(sql)


def has_column(conn) -> bool:
    return bool(conn.fetch("SELECT 1 FROM pragma_table_info('parent') WHERE name = 'added'"))


def has_version(conn) -> bool:
    has_table = conn.fetch("SELECT 1 FROM sqlite_master WHERE name = 'alembic_version'")
    return bool(has_table and conn.fetch("SELECT * FROM alembic_version"))


def name(conn) -> str:
    return conn.fetchval("SELECT name FROM parent")


def children(conn) -> int:
    return conn.fetchval("SELECT count(*) FROM child")


def roll_back_session():
    session = Session(op.get_bind())
    with pytest.raises(sa.exc.IntegrityError):
        session.execute(sa.text("INSERT INTO parent (id) VALUES (1)"))
    session.rollback()


def roll_back_driver():
    op.get_bind().connection.rollback()


ROLLBACKS = {
    "session": roll_back_session,
    "driver": roll_back_driver,
    "statement": lambda: op.execute("ROLLBACK"),
}


@pytest.mark.parametrize("how", ROLLBACKS)
def test_rollback_undoes_rows_and_keeps_earlier_ddl(upgrade, conn, how):
    def revision():
        add_column()
        op.execute(RENAME)
        ROLLBACKS[how]()

    upgrade(revision)
    assert (has_column(conn), name(conn), has_version(conn)) == (True, "old", True)


def test_rollback_of_alembics_caller_keeps_earlier_ddl(upgrade, conn):
    def revision():
        add_column()
        op.get_bind().rollback()
        op.execute(RENAME)

    upgrade(revision, commits=False)
    assert (has_column(conn), name(conn)) == (True, "old")


@pytest.mark.parametrize("has_rows", [False, True])
def test_failed_revision_leaves_nothing(upgrade, conn, has_rows):
    def revision():
        add_column()
        assert len(sa.inspect(op.get_bind()).get_columns("parent")) == 3
        for harmless in "\n", "-- nothing", "VALUES (1)", "PRAGMA schema_version":
            op.execute(harmless)
        with op.batch_alter_table("child", recreate="always" if has_rows else "never") as batch:
            batch.create_index("by_parent", ["parent"])
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        upgrade(revision)
    assert (has_column(conn), has_version(conn)) == (False, False)


@pytest.mark.parametrize("cause", ["conflict", "session"])
def test_run_fails_if_the_revision_goes_on_without_its_ddl(upgrade, conn, cause):
    def revision():
        add_column()
        if cause == "session":
            op.get_bind().invalidate()
        else:
            with pytest.raises(sa.exc.IntegrityError):
                op.execute("INSERT OR ROLLBACK INTO parent (id) VALUES (1)")
        op.get_bind().rollback()

    conn.execute("CREATE TABLE alembic_version (version_num TEXT PRIMARY KEY)")
    with pytest.raises(sa.exc.OperationalError, match="had the DDL of this revision"):
        upgrade(revision)
    assert (has_column(conn), has_version(conn)) == (False, False)


@pytest.mark.parametrize("wrong", [None, "UPDATE missing SET name = 1"])
def test_driver_can_switch_foreign_keys_off_after_ddl(upgrade, conn, wrong):
    def revision():
        op.execute("PRAGMA foreign_keys = ON")
        add_column()
        if wrong is not None:
            with suppress(sa.exc.OperationalError):
                op.execute(wrong)
        raw("PRAGMA foreign_keys = OFF")
        with op.batch_alter_table("parent") as batch:
            batch.alter_column("name", nullable=False)

    upgrade(revision)
    assert (children(conn), has_version(conn)) == (1, True)


@pytest.mark.parametrize("execute", [raw, op.execute], ids=["driver", "dialect"])
def test_statements_that_need_no_transaction_work_after_ddl(upgrade, conn, execute):
    def revision():
        op.execute("CREATE TEMP TABLE scratch (a)")
        for number, sql in enumerate(["PRAGMA temp_store = MEMORY", "VACUUM", "BEGIN"]):
            op.create_index(f"index{number}", "parent", ["name"])
            execute(sql)

    upgrade(revision)
    assert has_version(conn)


def test_executemany_of_the_driver_begins_its_own_transaction(upgrade, conn):
    def revision():
        add_column()
        driver = op.get_bind().connection
        driver.cursor().executemany("INSERT INTO child VALUES (?)", [(1,), (1,)])
        driver.rollback()

    upgrade(revision)
    assert (has_column(conn), children(conn)) == (True, 1)


@pytest.mark.parametrize("kind", ["same engine", "new engine", "driver"])
def test_other_connection_can_use_the_ddl(upgrade, url, conn, kind):
    def revision():
        add_column()
        if kind == "driver":
            conn.execute("UPDATE parent SET added = 7")
            return

        new = sa.create_engine(f"sqlite+{url}", poolclass=sa.NullPool)
        engine = new if kind == "new engine" else op.get_bind().engine
        assert len(sa.inspect(engine).get_columns("parent")) == 3
        op.create_index("by_added", "parent", ["added"])
        with Session(engine) as session, session.begin():
            session.execute(sa.text("UPDATE parent SET added = 7"))

    upgrade(revision)
    assert (conn.fetchval("SELECT added FROM parent"), has_version(conn)) == (7, True)


@pytest.mark.parametrize("upgrade", ["async"], indirect=True)
def test_asynchronous_connection_can_use_the_ddl(upgrade, url, conn):
    async def seed(_connection):
        async with dqlite.aio.connect(url) as other:
            columns = "SELECT count(*) FROM pragma_table_info('parent')"
            assert await other.fetchval(columns) == 3

    upgrade(lambda: (add_column(), op.run_async(seed)))
    assert has_version(conn)


def test_other_threads_and_databases_do_not_end_the_delay(upgrade, url, conn):
    def connect(address):
        with sa.create_engine(f"sqlite+{address}", poolclass=sa.NullPool).connect() as other:
            assert other.scalar(sa.text("SELECT 1")) == 1

    def revision():
        add_column()
        connect(f"{url}_other")
        with ThreadPoolExecutor(1) as threads:
            threads.submit(connect, url).result()
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        upgrade(revision)
    assert not has_column(conn)


def test_drop_is_undone_with_its_revision(upgrade, conn):
    def revision():
        op.drop_table("junk")
        raise ZeroDivisionError

    conn.execute("CREATE TABLE junk AS SELECT 7")
    with pytest.raises(ZeroDivisionError):
        upgrade(revision)
    assert conn.fetchval("SELECT * FROM junk") == 7


def test_parent_table_can_be_replaced_after_ddl(upgrade, conn):
    def revision():
        op.execute("CREATE TABLE copy (id INTEGER PRIMARY KEY, name TEXT)")
        op.execute("INSERT INTO copy SELECT * FROM parent")
        op.drop_table("parent")
        op.rename_table("copy", "parent")

    upgrade(revision, "&foreign_keys=1")
    assert (children(conn), has_version(conn)) == (1, True)


def test_commit_of_the_driver_shows_the_ddl_to_other_threads(upgrade, conn):
    def revision():
        add_column()
        op.get_bind().connection.commit()
        with ThreadPoolExecutor(1) as threads:
            assert threads.submit(has_column, conn).result()

    upgrade(revision, commits=False)
    assert has_version(conn)


def test_autocommit_block_follows_ddl(upgrade, conn):
    def revision():
        add_column()
        with op.get_context().autocommit_block():
            op.execute("VACUUM")

    upgrade(revision)
    assert (has_column(conn), has_version(conn)) == (True, True)


def test_rollback_of_the_driver_right_after_ddl_undoes_nothing(upgrade, conn):
    upgrade(lambda: (add_column(), roll_back_driver()))
    assert (has_column(conn), has_version(conn)) == (True, True)


def test_session_on_the_bind_commits_with_the_revision(upgrade, conn):
    def revision():
        add_column()
        with Session(bind=op.get_bind()) as session:
            session.execute(sa.text(RENAME))
            session.commit()
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        upgrade(revision)
    assert (has_column(conn), name(conn), has_version(conn)) == (False, "old", False)


MODES = ["", "&session_mode=concurrent", "&isolation_level=read_committed"]


def drop_name():
    with op.batch_alter_table("parent") as batch:
        batch.drop_column("name")


@pytest.fixture
def enforcing_listener(conn):
    """Each engine enforces foreign keys by a PRAGMA, and Alembic has a version to read."""

    def enforce(driver, _record):
        driver.execute("PRAGMA foreign_keys = ON")

    conn.execute("CREATE TABLE alembic_version (version_num TEXT)")
    sa.event.listen(sa.Engine, "connect", enforce)
    yield
    sa.event.remove(sa.Engine, "connect", enforce)


@pytest.mark.usefixtures("enforcing_listener")
@pytest.mark.parametrize("options", MODES)
def test_revision_that_switches_foreign_keys_off_keeps_child_rows(upgrade, conn, options):
    def revision():
        op.execute("PRAGMA foreign_keys = OFF")
        drop_name()
        op.execute("PRAGMA foreign_keys = ON")

    upgrade(revision, options)
    assert conn.fetchval("SELECT count(*) FROM child") == 1
    assert conn.fetchval("SELECT count(*) FROM pragma_table_info('parent')") == 1


@pytest.mark.usefixtures("enforcing_listener")
@pytest.mark.parametrize("options", MODES)
def test_revision_that_switches_them_off_after_a_write_keeps_child_rows(upgrade, conn, options):
    def revision():
        op.execute(RENAME)
        op.execute("PRAGMA foreign_keys = OFF")
        drop_name()

    upgrade(revision, options)
    assert conn.fetchval("SELECT count(*) FROM child") == 1


@pytest.mark.parametrize("options", MODES)
@pytest.mark.parametrize("at_first", ["ON", "OFF"])
def test_closing_pragma_is_ignored_as_by_sqlite(upgrade, conn, options, at_first):
    def revision():
        op.execute(f"PRAGMA foreign_keys = {at_first}")
        op.execute("PRAGMA foreign_keys = OFF")
        drop_name()
        op.execute("PRAGMA foreign_keys = ON")

        op.execute("DELETE FROM parent")
        op.execute("INSERT INTO parent VALUES (1)")

    upgrade(revision, options)
    assert children(conn) == 1


@pytest.mark.parametrize("options", MODES)
def test_pragma_before_a_change_of_rows_gives_a_revision_its_cascade(upgrade, conn, options):
    def revision():
        add_column()
        op.execute("PRAGMA foreign_keys = ON")
        op.execute("DELETE FROM parent")

    conn.execute("CREATE TABLE alembic_version (version_num TEXT)")
    upgrade(revision, options)
    assert children(conn) == 0


@pytest.mark.usefixtures("upgrade")
@pytest.mark.parametrize("options", MODES)
def test_run_in_an_open_transaction_keeps_rows_and_returns_enforced_keys(
    tmp_path, url, conn, options
):
    def revision():
        op.execute("PRAGMA foreign_keys = OFF")
        drop_name()
        op.execute("PRAGMA foreign_keys = ON")
        op.execute("DELETE FROM parent")
        op.execute("INSERT INTO parent VALUES (1)")

    engine = sa.create_engine(f"sqlite+{url}?foreign_keys=1{options}", pool_size=1)
    with engine.begin() as connection:
        connection.exec_driver_sql("SELECT * FROM parent").all()
        config = Config(attributes={"connection": connection, "revision": revision})
        config.set_main_option("script_location", str(tmp_path))
        command.upgrade(config, "head")

    with engine.connect() as connection:
        assert connection.exec_driver_sql("PRAGMA foreign_keys").scalar_one() == 1
    engine.dispose()
    assert children(conn) == 1


@pytest.mark.usefixtures("enforcing_listener")
@pytest.mark.parametrize("options", MODES)
def test_cascade_that_a_late_pragma_does_not_give_fails_the_revision(upgrade, conn, options):
    def revision():
        op.execute(RENAME)
        op.execute("PRAGMA foreign_keys = OFF")
        add_column()
        op.execute("PRAGMA foreign_keys = ON")
        op.execute("DELETE FROM parent")

    with pytest.raises(sa.exc.IntegrityError, match="of child without a parent"):
        upgrade(revision, options)
    assert (name(conn), children(conn)) == ("old", 1)
