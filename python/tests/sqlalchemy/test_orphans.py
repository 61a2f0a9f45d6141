"""Alembic runs without foreign keys, and a revision that leaves new orphans fails."""

from __future__ import annotations

from contextlib import suppress

import pytest
import sqlalchemy as sa
from alembic import command, op
from alembic.config import Config
from sqlalchemy import exc

import dqlite
from dqlite import _native
from dqlite.sqlalchemy._connection import session_state

ENVIRONMENT = """
from alembic import context

given = context.config.attributes
context.configure(connection=given["connection"], **given["options"])
with context.begin_transaction():
    context.run_migrations()
"""
REVISION = """
from alembic import context

revision, down_revision = {name!r}, {before!r}

def upgrade():
    context.config.attributes["revisions"][revision]()
"""
SCHEMA = """
CREATE TABLE users (id INTEGER PRIMARY KEY, name TEXT, mail TEXT UNIQUE);
CREATE TABLE documents (owner INTEGER REFERENCES users ON DELETE CASCADE, title TEXT);
CREATE TABLE letters (mail TEXT PRIMARY KEY REFERENCES users (mail)) WITHOUT ROWID;
CREATE TABLE malformed (name REFERENCES users (name), other REFERENCES users (missing));
CREATE TABLE bans (user INTEGER);
CREATE TRIGGER ban AFTER INSERT ON bans BEGIN DELETE FROM users WHERE id = new.user; END;
INSERT INTO users VALUES (1, 'ann', 'a@x'), (2, 'bob', 'b@x');
INSERT INTO documents VALUES (1, 'tax return'), (77, 'old orphan');
INSERT INTO letters VALUES ('b@x');
INSERT INTO malformed VALUES ('nobody', 1);
"""

one_dialect = pytest.mark.parametrize("engines", ["sqlite"], indirect=True)


@pytest.fixture
def upgrade(tmp_path, url):
    """A function that applies one or two functions as revisions."""
    with dqlite.connect(url, foreign_keys=False) as connection:
        connection.executescript(SCHEMA)
    (tmp_path / "versions").mkdir()
    (tmp_path / "env.py").write_text(ENVIRONMENT)
    for name, before in ("first", None), ("second", "first"):
        (tmp_path / f"versions/{name}.py").write_text(REVISION.format(name=name, before=before))

    def run(connection, *functions, **options):
        revisions = dict(zip(["first", "second"], functions, strict=False))
        config = Config(
            attributes={"connection": connection, "revisions": revisions, "options": options}
        )
        config.set_main_option("script_location", str(tmp_path))
        command.upgrade(config, list(revisions)[-1])

    return run


def script(*statements):
    return lambda: [op.execute(sql) for sql in statements]


def rebuild(table, column="name", **changes):
    def revision():
        with op.batch_alter_table(table, recreate="always") as batch:
            batch.alter_column(column, **changes)

    return revision


def enforces(connection) -> bool:
    return connection.exec_driver_sql("PRAGMA foreign_keys").scalar_one() == 1


def contents(conn):
    names = "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT GLOB '_dqlite*'"
    tables = {name for (name,) in conn.fetch(names)} - {"alembic_version"}
    return {name: [tuple(row) for row in conn.fetch(f"SELECT * FROM {name}")] for name in tables}


def version(conn):
    with suppress(dqlite.OperationalError):  # a failed first revision may leave no table
        return conn.fetchval("SELECT version_num FROM alembic_version")
    return None


def delete_by_cursor():
    op.get_bind().connection.cursor().executemany("DELETE FROM users WHERE id = ?", [(1,)])


def delete_by_name():
    op.get_bind().exec_driver_sql("DELETE FROM users WHERE id = :id", {"id": 1})


def delete_in_nested_block():
    with op.get_bind().begin_nested():
        DELETE()


def switch_by_cursor():
    op.execute("ALTER TABLE users ADD age")
    op.get_bind().connection.cursor().execute("PRAGMA foreign_keys = OFF")
    DELETE()


def add_key():
    op.execute("INSERT INTO bans VALUES (9)")
    with op.batch_alter_table("bans") as batch:
        batch.create_foreign_key("banned", "users", ["user"], ["id"])


DELETE = script("DELETE FROM users WHERE id = 1")
HARMFUL = {
    "delete": DELETE,
    "delete all": script("DELETE FROM users"),
    "insert": script("INSERT INTO documents VALUES (9, 'new')"),
    "second orphan of a value": script("INSERT INTO documents VALUES (77, 'new')"),
    "orphan in place of the old one": script("UPDATE documents SET owner = 9 WHERE owner = 77"),
    "new id": script("UPDATE users SET id = 5 WHERE id = 1"),
    "new unique key": script("UPDATE users SET mail = 'c@x' WHERE id = 2"),
    "replace": script("REPLACE INTO users VALUES (3, 'eve', 'a@x')"),
    "trigger": script("INSERT INTO bans VALUES (1)"),
    "drop": script("DROP TABLE users"),
    "new column": script("ALTER TABLE documents ADD editor DEFAULT 9 REFERENCES users"),
    "new table": script("CREATE TABLE new (of REFERENCES users)", "INSERT INTO new VALUES (9)"),
    "rename after a delete": script(
        "DELETE FROM users WHERE id = 1", "ALTER TABLE documents RENAME TO papers"
    ),
    "cursor": delete_by_cursor,
    "new key": add_key,
    "named parameter": delete_by_name,
    "nested block": delete_in_nested_block,
    "pragma after DDL": script(
        "ALTER TABLE users ADD age", "PRAGMA foreign_keys = OFF", "DELETE FROM users WHERE id = 1"
    ),
    "pragma of a cursor after DDL": switch_by_cursor,
    "drop between pragmas": script(
        "PRAGMA foreign_keys = OFF", "DROP TABLE users", "PRAGMA foreign_keys = ON"
    ),
}
HARMLESS = {
    "rebuild of a parent": rebuild("users", nullable=False),
    "rebuild of a child": rebuild("documents", "owner", type_=sa.Text),
    "renamed child": script('ALTER TABLE main."Documents" RENAME TO papers'),
    "renamed parent": script("ALTER TABLE users RENAME TO people"),
    "renamed column": script("ALTER TABLE documents RENAME owner TO author"),
    "parent that returns": script(
        "DELETE FROM users WHERE id = 1", "INSERT INTO users VALUES (1, 'ann', 'a@x')"
    ),
    "children too": script(
        "DELETE FROM users WHERE id = 1", "DELETE FROM documents WHERE owner = 1"
    ),
    "malformed key": script("INSERT INTO malformed VALUES ('other', 2)"),
    "mended key": script("CREATE UNIQUE INDEX names ON users (name)"),
    "mended key and a write": script(
        "CREATE UNIQUE INDEX names ON users (name)", "UPDATE malformed SET other = 2"
    ),
    "null": script("INSERT INTO documents VALUES (NULL, 'draft')"),
}


@pytest.mark.parametrize("engines", ["sqlite", "dqlite-aio"], indirect=True)
@pytest.mark.parametrize("name", HARMFUL)
def test_revision_with_new_orphans_is_rolled_back(engines, upgrade, conn, name):
    before = contents(conn)
    with engines().connect() as connection:
        with pytest.raises(exc.IntegrityError, match=r"revision '.*first' leaves \d row"):
            upgrade(connection, HARMFUL[name])
        assert enforces(connection)
    assert (contents(conn), version(conn)) == (before, None)


@one_dialect
@pytest.mark.parametrize("name", HARMLESS)
def test_old_orphans_and_malformed_keys_block_no_revision(engines, upgrade, conn, name):
    conn.execute("DROP TRIGGER ban")  # SQLite renames no table while a trigger lacks its table
    with engines().connect() as connection:
        upgrade(connection, HARMLESS[name])
    assert version(conn) == "first"


@pytest.mark.parametrize("query", ["", "session_mode=concurrent", "isolation_level=read_committed"])
def test_run_in_the_transaction_of_its_caller_gives_the_keys_back(engines, upgrade, conn, query):
    conn.execute("DROP TRIGGER ban")
    with engines(query).begin() as connection:
        connection.exec_driver_sql("UPDATE documents SET title = upper(title)")
        upgrade(connection, rebuild("users", nullable=False))

        assert connection.exec_driver_sql("SELECT count(*) FROM documents").scalar_one() == 2
        assert enforces(connection)
    assert version(conn) == "first"


@pytest.mark.parametrize("options", [{}, {"transaction_per_migration": True}])
def test_each_revision_is_checked_and_begins_without_keys(engines, upgrade, conn, options):
    def switch_on():
        with op.get_context().autocommit_block():
            assert not enforces(op.get_bind())
            op.execute("PRAGMA foreign_keys = ON")

    with engines().connect() as connection, pytest.raises(exc.IntegrityError, match="second"):
        upgrade(connection, switch_on, DELETE, **options)
    assert (version(conn), conn.fetchval("SELECT count(*) FROM users")) == ("first", 2)


def test_orphans_of_an_autocommit_block_fail_the_revision(engines, upgrade, conn):
    def revision():
        with op.get_context().autocommit_block():
            DELETE()

    with engines().connect() as connection, pytest.raises(exc.IntegrityError, match="owner = 1"):
        upgrade(connection, revision)
    assert version(conn) is None


@pytest.mark.parametrize("loses_session", [False, True])
def test_pool_gets_the_keys_back_after_an_error(engines, upgrade, loses_session):
    def revision():
        if loses_session:
            session_state(op.get_bind()).terminate()
        raise ZeroDivisionError

    engine = engines(pool_size=1, max_overflow=0)
    with engine.connect() as connection, pytest.raises(ZeroDivisionError):
        upgrade(connection, revision)

    with engine.connect() as connection:
        assert enforces(connection)
        connection.rollback()
        session_state(connection).terminate()
        assert enforces(connection)


def test_engine_without_keys_checks_nothing(engines, upgrade, conn):
    with engines("foreign_keys=0").connect() as connection:
        upgrade(connection, DELETE)
        assert not enforces(connection)
    assert version(conn) == "first"


@one_dialect
def test_check_reads_only_tables_that_may_get_orphans(engines, upgrade):
    revision = script(
        "ALTER TABLE users ADD age",
        "CREATE INDEX titles ON documents (title)",
        "INSERT INTO users (id) VALUES (3)",
        "UPDATE users SET name = 'eve' WHERE id = 1",
        "INSERT INTO letters VALUES ('a@x')",
    )
    sent = []
    with engines().connect() as connection:
        connection.connection.dbapi_connection.set_trace_callback(sent.append)
        upgrade(connection, revision)
        scans = [sql for sql in sent if " child WHERE " in sql]
        assert [sql.count('FROM main."letters"') for sql in scans] == [1, 1]

        sent.clear()
        upgrade(connection, revision)
        assert not [sql for sql in sent if "foreign_key_" in sql or " child WHERE " in sql]


@one_dialect
def test_statement_that_cannot_be_explained_touches_all_keys(engines, upgrade, monkeypatch):
    monkeypatch.setattr(_native, "parameters", lambda _: [None] * 3)
    with engines().connect() as connection, pytest.raises(exc.IntegrityError, match="keys=0"):
        upgrade(connection, DELETE)


def test_keys_that_the_environment_switches_off_are_checked_and_return(engines, upgrade):
    engine = engines(pool_size=1, max_overflow=0)
    with engine.connect() as connection:
        connection.exec_driver_sql("PRAGMA foreign_keys = OFF")
        connection.commit()
        with pytest.raises(exc.IntegrityError, match="owner = 1"):
            upgrade(connection, DELETE)

    with engine.connect() as connection:
        assert enforces(connection)


TAGS = [
    "CREATE TABLE tags (id INTEGER PRIMARY KEY, name VARCHAR(80) UNIQUE, colour TEXT)",
    "CREATE TABLE uses (tag REFERENCES tags (id), name REFERENCES tags (name))",
]
LOSE_UNIQUE = rebuild("tags", "colour", nullable=False)
BREAKING = {
    "lost unique": LOSE_UNIQUE,
    "renamed column": rebuild("tags", "id", new_column_name="number"),
    "dropped parent": script("DROP TABLE tags"),
    "renamed and dropped parent": script("ALTER TABLE tags RENAME TO old", "DROP TABLE old"),
    "renamed child": script("ALTER TABLE uses RENAME TO labels", "DROP TABLE tags"),
}


@pytest.mark.parametrize("engines", ["sqlite", "dqlite-aio"], indirect=True)
@pytest.mark.parametrize("name", BREAKING)
def test_revision_that_breaks_a_key_is_rolled_back(engines, upgrade, conn, name):
    conn.execute_batch(["DROP TRIGGER ban", *TAGS])
    message = r"break the foreign key from (uses|labels) .*foreign_keys=0"
    with engines().connect() as connection, pytest.raises(exc.IntegrityError, match=message):
        upgrade(connection, BREAKING[name])

    assert version(conn) is None
    conn.execute("INSERT INTO uses VALUES (NULL, NULL)")


@one_dialect
@pytest.mark.parametrize("breaks_first", [False, True])
def test_run_fails_whichever_revision_breaks_a_key(engines, upgrade, conn, breaks_first):
    conn.execute_batch(["DROP TRIGGER ban", *(TAGS if breaks_first else [])])
    revisions = (LOSE_UNIQUE, script()) if breaks_first else (script(*TAGS), LOSE_UNIQUE)
    with engines().connect() as connection, pytest.raises(exc.IntegrityError, match="second"):
        upgrade(connection, *revisions)
    assert version(conn) == "first"


@one_dialect
@pytest.mark.parametrize("mend", ["CREATE UNIQUE INDEX names ON tags (name)", "DROP TABLE uses"])
def test_later_revision_may_mend_a_key(engines, upgrade, conn, mend):
    conn.execute_batch(["DROP TRIGGER ban", *TAGS])
    with engines().connect() as connection:
        upgrade(connection, LOSE_UNIQUE, script(mend))
    assert version(conn) == "second"
