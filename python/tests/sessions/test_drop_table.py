"""DROP TABLE never deletes or changes the rows of another table."""

from __future__ import annotations

import asyncio
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

import dqlite
import dqlite.aio
import dqlite.dbapi
from dqlite._core.foreign_keys import GUARDS_DROPS

DROP = "DROP TABLE post"
REFUSED = "DROP TABLE post would delete or change rows of comment; to rebuild the table"
ACTIONS = ["CASCADE", "SET NULL", "SET DEFAULT", "CASCADE DEFERRABLE INITIALLY DEFERRED"]
BEGINS = ["BEGIN", "BEGIN IMMEDIATE", "BEGIN CONCURRENT", "SAVEPOINT dqlite_drop"]
REBUILD = """
    BEGIN;
    CREATE TABLE new (id INTEGER PRIMARY KEY, title);
    INSERT INTO new (id) SELECT id FROM post;
    DROP TABLE post;
    ALTER TABLE new RENAME TO post;
    COMMIT;
"""


def create_blog(conn, action="CASCADE", schema="main", commented="(1), (2)"):
    conn.executescript(f"""
        CREATE TABLE {schema}.post (id INTEGER PRIMARY KEY AUTOINCREMENT);
        CREATE TABLE {schema}.comment (post REFERENCES post ON DELETE {action});
        INSERT INTO post VALUES (1), (2);
        INSERT INTO comment VALUES {commented}""")


def column(conn, sql):
    return [row[0] for row in conn.fetch(sql)]


def rows(conn):
    return column(conn, "SELECT id FROM post"), column(conn, "SELECT post FROM comment")


def tables(conn):
    return column(conn, "SELECT name FROM sqlite_schema WHERE name NOT LIKE 'sqlite%' ORDER BY 1")


def assert_refused(conn, sql=DROP, text=REFUSED):
    with pytest.raises(dqlite.IntegrityError, match=text) as raised:
        conn.execute(sql)
    assert raised.value.sqlite_errorname == "SQLITE_CONSTRAINT_FOREIGNKEY"


def test_node_announces_the_rule(conn):
    assert conn.fetchval(GUARDS_DROPS) == 1


# A cascade from the last row lets the statement run to its end. An earlier one stops it.
@pytest.mark.parametrize("commented", [1, 2])
@pytest.mark.parametrize("schema", ["main", "temp", "attached"])
@pytest.mark.parametrize("action", ACTIONS)
def test_refused_drop_changes_nothing(conn, action, schema, commented):
    conn.execute("ATTACH ':memory:' AS attached")
    create_blog(conn, action, schema, f"({commented})")
    conn.execute("ANALYZE")
    state = f"""
        SELECT changes(), total_changes(), (SELECT count(*) FROM {schema}.sqlite_sequence),
        (SELECT schema_version FROM pragma_schema_version)"""
    before = tuple(conn.fetchrow(state))

    assert_refused(conn)
    assert not conn.in_transaction
    assert tuple(conn.fetchrow(state)) == before
    assert rows(conn) == ([1, 2], [commented])


@pytest.mark.parametrize("commented", [1, 2])
@pytest.mark.parametrize("action", ACTIONS)
@pytest.mark.parametrize("begin", BEGINS)
def test_transaction_goes_on_after_a_refused_drop(conn, url, begin, action, commented):
    create_blog(conn, action, commented=f"({commented})")

    conn.execute(begin)
    conn.execute("INSERT INTO post VALUES (0)")
    assert_refused(conn)
    assert_refused(conn)
    conn.execute("INSERT INTO comment VALUES (0)")
    conn.execute("COMMIT")

    with dqlite.connect(url) as other:
        assert rows(other) == ([0, 1, 2], [commented, 0])


@pytest.mark.parametrize("begin", [None, "BEGIN", "BEGIN CONCURRENT"])
def test_drop_sees_a_child_that_another_client_has_just_made(conn, url, begin):
    conn.executescript("CREATE TABLE post (id INTEGER PRIMARY KEY); CREATE TABLE other (x)")
    if begin:
        conn.execute(begin)
    assert column(conn, "SELECT x FROM other") == []

    with dqlite.connect(url) as other:
        other.executescript("""
            CREATE TABLE comment (post REFERENCES post ON DELETE CASCADE);
            INSERT INTO post VALUES (1); INSERT INTO comment VALUES (1)""")
        assert_refused(conn)
        if begin:
            conn.execute("COMMIT")
        assert rows(other) == ([1], [1])


def test_second_run_keeps_the_cascade_of_a_delete_before_the_drop(conn):
    create_blog(conn)

    conn.executescript("BEGIN CONCURRENT; DELETE FROM post WHERE id = 1")
    assert_refused(conn)
    conn.execute("COMMIT")
    assert rows(conn) == ([2], [2])


def test_refused_drop_frees_the_lock_and_leaves_triggers_working(conn, url):
    create_blog(conn)
    assert_refused(conn)

    with dqlite.connect(url) as other:
        other.execute("INSERT INTO post VALUES (3)")
    conn.execute("DELETE FROM post WHERE id = 1")
    assert rows(conn) == ([2, 3], [2])


def test_refused_drop_stops_at_the_first_parent_with_children(conn):
    create_blog(conn)
    deleted = []
    conn.create_function("note", 1, deleted.append)
    conn.execute("CREATE TEMP TRIGGER t BEFORE DELETE ON comment BEGIN SELECT note(old.post); END")

    assert_refused(conn)
    assert deleted == [1]


def test_both_ways_out_of_the_error_work(conn):
    create_blog(conn)
    conn.executescript(f"PRAGMA foreign_keys = OFF; {REBUILD} PRAGMA foreign_keys = ON")
    assert rows(conn) == ([1, 2], [1, 2])

    assert_refused(conn)
    conn.executescript(f"DELETE FROM post; {DROP}")
    assert (tables(conn), column(conn, "SELECT post FROM comment")) == (["comment"], [])


def test_each_kind_of_request_is_refused(conn, url):
    create_blog(conn)

    async def with_asyncio():
        async with await dqlite.aio.connect(url) as other:
            await other.execute(DROP)

    def in_batch():
        conn.execute_batch(["INSERT INTO post VALUES (3)", DROP])

    def with_dbapi():
        with closing(dqlite.dbapi.connect(url)) as other:
            other.execute("PRAGMA foreign_keys = ON")
            other.executescript(REBUILD)

    for request in [
        lambda: conn.fetch("/* a query */ drop table if exists main.POST"),
        lambda: asyncio.run(with_asyncio()),
        in_batch,
        with_dbapi,
    ]:
        with pytest.raises(dqlite.IntegrityError, match=REFUSED):
            request()
        assert rows(conn) == ([1, 2], [1, 2])
    assert tables(conn) == ["comment", "post"]


def test_shell_is_refused(conn, url):
    create_blog(conn)

    command = [sys.executable, "-m", "dqlite", "shell", url, "-e", REBUILD]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode != 0
    assert REFUSED in done.stderr
    assert (tables(conn), rows(conn)) == (["comment", "post"], ([1, 2], [1, 2]))


PARENT = "CREATE TABLE p (id INTEGER PRIMARY KEY); INSERT INTO p VALUES (1), (2);"
TREE = """
    CREATE TABLE p (id INTEGER PRIMARY KEY, up REFERENCES p ON DELETE {});
    INSERT INTO p VALUES (1, NULL), (2, 1), (3, 2);"""
CHILD = "CREATE TABLE c (x REFERENCES p ON DELETE CASCADE); INSERT INTO c VALUES "
WITH_TRIGGER = f"""{TREE.format("CASCADE")}
    CREATE TABLE c (x); INSERT INTO c VALUES (1);
    CREATE TRIGGER t AFTER DELETE ON p BEGIN {{}}; END"""
SCHEMAS = {
    "null key": f"{PARENT} {CHILD} (NULL)",
    "orphan": f"{PARENT} {CHILD} (9)",
    "key as text": f"{PARENT} {CHILD} ('1')",
    "no action": f"{PARENT} CREATE TABLE c (x REFERENCES p); INSERT INTO c VALUES (1)",
    "deferred": f"""{PARENT}
        CREATE TABLE c (x REFERENCES p DEFERRABLE INITIALLY DEFERRED); INSERT INTO c VALUES (1)""",
    "half of a key": """
        CREATE TABLE p (a, b, PRIMARY KEY (a, b)); INSERT INTO p VALUES (1, 1);
        CREATE TABLE c (x, y, FOREIGN KEY (x, y) REFERENCES p ON DELETE CASCADE);
        INSERT INTO c VALUES (1, NULL)""",
    "collation without rowid": """
        CREATE TABLE p (k COLLATE NOCASE PRIMARY KEY) WITHOUT ROWID; INSERT INTO p VALUES ('a');
        CREATE TABLE c (x PRIMARY KEY REFERENCES p ON DELETE CASCADE) WITHOUT ROWID;
        INSERT INTO c VALUES ('A')""",
    "chain": f"""{PARENT}
        CREATE TABLE b (id PRIMARY KEY REFERENCES p ON DELETE CASCADE); INSERT INTO b VALUES (2);
        CREATE TABLE c (x REFERENCES b ON DELETE SET NULL); INSERT INTO c VALUES (2)""",
    "cycle": """
        CREATE TABLE p (id PRIMARY KEY REFERENCES c ON DELETE CASCADE); INSERT INTO p VALUES (1);
        CREATE TABLE c (x PRIMARY KEY REFERENCES p ON DELETE CASCADE); INSERT INTO c VALUES (1)""",
    "tree": f"{TREE.format('CASCADE')} {CHILD} (NULL)",
    "tree that sets null": f"{TREE.format('SET NULL')} {CHILD} (NULL)",
    "child of a leaf": f"{TREE.format('CASCADE')} {CHILD} (3)",
    "trigger that inserts": WITH_TRIGGER.format("INSERT INTO c VALUES (old.id)"),
    "trigger that empties": WITH_TRIGGER.format("DELETE FROM c"),
    "trigger without effect": WITH_TRIGGER.format("DELETE FROM c WHERE x = 9"),
}


@pytest.mark.parametrize("begin", [None, "BEGIN"])
@pytest.mark.parametrize("name", SCHEMAS)
def test_drop_is_refused_exactly_if_sqlite_changes_another_table(conn, name, begin):
    script = f"PRAGMA foreign_keys = OFF; {SCHEMAS[name]}; PRAGMA foreign_keys = ON"
    children = "SELECT x FROM c"

    def drop(database):
        """Return the text of the error, which names no other table if it is SQLite's."""
        try:
            if begin:
                database.execute(begin)
            database.execute("DROP TABLE p")
        except (sqlite3.IntegrityError, dqlite.IntegrityError) as error:
            return str(error)
        return ""

    with closing(sqlite3.connect(":memory:", isolation_level=None)) as file:
        file.executescript(script)
        before = file.execute(children).fetchall()
        error_of_file = drop(file)
        has_changed = file.execute(children).fetchall() != before

    conn.executescript(script)
    error = drop(conn)
    assert ("would delete or change rows" in error) == has_changed
    assert bool(error) == (has_changed or bool(error_of_file))
    assert ("p" in tables(conn)) == bool(error)
    assert [tuple(row) for row in conn.fetch(children)] == before


@pytest.mark.parametrize("module", ["fts5(a)", "fts4(a)", "rtree(a, low, high)"])
@pytest.mark.parametrize("begin", [None, "BEGIN"])
def test_virtual_table_is_dropped_with_its_shadow_tables(conn, module, begin):
    create_blog(conn, commented="(NULL)")
    conn.execute(f"CREATE VIRTUAL TABLE v USING {module}")

    # In a transaction, a full-text table still has this row in memory at the first drop.
    if begin:
        conn.execute(begin)
    conn.execute("INSERT INTO v (a) VALUES (1)")
    conn.execute(DROP)
    conn.execute("INSERT INTO v (a) VALUES (2)")
    conn.execute("DROP TABLE v")
    if begin:
        conn.execute("COMMIT")
    assert tables(conn) == ["comment"]


@pytest.mark.parametrize("begin", [None, "BEGIN"])
def test_refused_drop_leaves_a_full_text_index_as_it_was(conn, begin):
    create_blog(conn, commented="(2)")
    conn.executescript("""
        CREATE VIRTUAL TABLE words USING fts5(word);
        CREATE TRIGGER unlist AFTER DELETE ON comment BEGIN DELETE FROM words; END""")

    if begin:
        conn.execute(begin)
    conn.execute("INSERT INTO words VALUES ('kept')")
    assert_refused(conn)
    if begin:
        conn.execute("COMMIT")

    assert column(conn, "SELECT word FROM words('kept')") == ["kept"]
    assert conn.fetchval("PRAGMA integrity_check") == "ok"


def test_change_that_a_full_text_table_keeps_in_memory_counts(conn):
    conn.executescript("""
        CREATE TABLE post (id INTEGER PRIMARY KEY, up REFERENCES post ON DELETE CASCADE);
        CREATE VIRTUAL TABLE words USING fts5(word, content='', columnsize=0);
        CREATE TRIGGER unindex AFTER DELETE ON post BEGIN
            INSERT INTO words (words, rowid, word) VALUES ('delete', old.id, 'tea');
        END;
        INSERT INTO post VALUES (1, NULL), (2, 1);
        INSERT INTO words (rowid, word) VALUES (1, 'tea'), (2, 'tea')""")

    with conn.transaction():
        assert_refused(conn, text="would delete or change rows of words")
    assert column(conn, "SELECT rowid FROM words('tea')") == [1, 2]
