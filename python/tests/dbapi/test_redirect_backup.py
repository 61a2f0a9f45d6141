"""``redirect_sqlite3``: ``backup`` into a redirected connection replaces its database."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

from dqlite.redirect import redirect_sqlite3

NEW = """
    PRAGMA application_id = 9;
    CREATE TABLE child (parent REFERENCES "a "" VALUES(b");
    CREATE TABLE "a "" VALUES(b" (id INTEGER PRIMARY KEY AUTOINCREMENT);
    CREATE TABLE t (a, b AS (typeof(a)));
    CREATE INDEX by_a ON t (a);
    CREATE VIEW v AS SELECT * FROM t;
    CREATE VIRTUAL TABLE words USING fts5(text);
    INSERT INTO child VALUES (1), (99);
    INSERT INTO "a "" VALUES(b" VALUES (1), (2), (7);
    DELETE FROM "a "" VALUES(b" WHERE id = 7;
    INSERT INTO t (rowid, a) VALUES
        (3, 'a' || char(0, 10) || ');'), (5, 0.1 + 0.2), (6, x'00'), (8, 1), (9, '1'), (10, NULL);
    INSERT INTO words (rowid, text) VALUES (4, 'tea'), (6, 'green tea');
    CREATE TRIGGER counted AFTER INSERT ON t BEGIN INSERT INTO child VALUES (1); END;
"""
OLD = """
    PRAGMA user_version = 3;
    CREATE TABLE t (old INTEGER PRIMARY KEY AUTOINCREMENT);
    CREATE TABLE gone (old REFERENCES t);
    CREATE VIEW also_gone AS SELECT 1;
    CREATE VIRTUAL TABLE words USING fts4(text);
    INSERT INTO t VALUES (1);
    INSERT INTO gone VALUES (1);
"""
QUERIES = [
    "SELECT type, name, sql FROM sqlite_master ORDER BY name",
    "SELECT * FROM pragma_user_version, pragma_application_id",
    "SELECT rowid, * FROM main.t ORDER BY rowid",
    "SELECT * FROM child",
    'SELECT * FROM "a "" VALUES(b"',
    "SELECT * FROM sqlite_sequence",
    "SELECT rowid FROM words WHERE words MATCH 'tea'",
]


@pytest.fixture
def target(url, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with redirect_sqlite3({"app.db": url}), closing(sqlite3.connect("app.db")) as connection:
        connection.executescript(OLD)
        yield connection


@pytest.fixture
def source(target):
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(NEW)
        yield connection


def content(connection):
    return [connection.execute(sql).fetchall() for sql in QUERIES]


def test_target_gets_exactly_the_content_of_the_source(source, target, conn):
    conn.track_changes("t")
    target.executescript("PRAGMA foreign_keys = ON; CREATE TEMP TABLE t (a)")
    remaining = []

    source.backup(target, pages=1, progress=lambda _status, left, _total: remaining.append(left))

    assert content(target) == content(source)
    assert remaining == list(reversed(range(source.execute("PRAGMA page_count").fetchone()[0])))
    assert target.execute("PRAGMA foreign_keys").fetchone() == (1,)


def test_authorizer_of_the_target_does_not_change_the_copy(source, target):
    target.set_authorizer(lambda *_: sqlite3.SQLITE_IGNORE)
    source.backup(target)
    target.set_authorizer(None)
    assert content(target) == content(source)


def test_replaced_built_in_function_does_not_change_the_copy(source, target):
    source.executescript("INSERT INTO t (a) VALUES ('one' || char(13, 10) || 'two')")
    source.execute("CREATE TABLE named (replace /* replace(a) */)")
    target.create_function("replace", 3, lambda *_: "changed")
    source.backup(target)
    assert content(target) == content(source)

    source.execute("CREATE INDEX replaced ON t (replace(a, 'x', 'y'))")
    with pytest.raises(sqlite3.NotSupportedError, match="uses replace"):
        source.backup(target)


@pytest.mark.parametrize(
    ("name", "count", "schema"),
    [
        ("md5", 1, "CREATE INDEX i ON own (md5(a))"),
        ("regexp", 2, "CREATE INDEX i ON own (a) WHERE a REGEXP '^x'"),
        ("md5", 1, "ALTER TABLE own ADD b AS (md5(a))"),
    ],
)
def test_replaced_function_of_the_nodes_cannot_fill_an_index(target, url, name, count, schema):
    with (
        redirect_sqlite3({"other.db": f"{url}-other"}),
        closing(sqlite3.connect("other.db")) as other,
    ):
        other.executescript(f"CREATE TABLE own (a); INSERT INTO own VALUES ('xy'); {schema}")
        target.create_function(name, count, lambda *_: 0, deterministic=True)
        with pytest.raises(sqlite3.NotSupportedError, match=f"uses {name}"):
            other.backup(target)
    assert target.execute("SELECT count(*) FROM gone").fetchone() == (1,)


def test_replaced_function_of_the_nodes_is_copied_if_the_source_has_used_one(target, url):
    with (
        redirect_sqlite3({"other.db": f"{url}-other"}),
        closing(sqlite3.connect("other.db")) as other,
    ):
        for connection in (other, target):
            connection.create_function("md5", 1, len, deterministic=True)
        other.executescript("""
            CREATE TABLE own (a CHECK (md5(a) = 2), b AS (md5(a)) STORED);
            CREATE INDEX i ON own (md5(a));
            INSERT INTO own VALUES ('xy');
        """)
        other.backup(target)
    assert target.execute("SELECT * FROM own WHERE md5(a) = 2").fetchall() == [("xy", 2)]


@pytest.mark.parametrize("name", ["md5", "upper"])
def test_stored_column_that_would_change_is_refused(source, target, name):
    source.create_function(name, 1, lambda _: "own", deterministic=True)
    source.executescript(f"""
        CREATE TABLE own (a, b AS ({name}(a)) STORED);
        INSERT INTO own VALUES ('xy');
    """)
    with pytest.raises(sqlite3.NotSupportedError, match="stored column b of own"):
        source.backup(target)
    assert target.execute("SELECT count(*) FROM gone").fetchone() == (1,)


@pytest.mark.parametrize("code_point", [0, 0xFFFE, 0xFFFF])
def test_text_that_would_change_is_refused_by_a_target_in_utf16(url, code_point):
    with (
        redirect_sqlite3({"wide.db": f"{url}-wide"}),
        closing(sqlite3.connect("wide.db")) as target,
        closing(sqlite3.connect(":memory:")) as source,
    ):
        target.executescript("PRAGMA encoding = 'UTF-16le'; CREATE TABLE old (a)")
        source.executescript(f"CREATE TABLE t AS SELECT 'a' || char({code_point}) || 'b' AS a")
        with pytest.raises(sqlite3.NotSupportedError, match="UTF-16"):
            source.backup(target)


def test_stored_values_that_would_move_to_other_rows_are_refused(source, target):
    source.create_function("parity", 1, lambda a: a % 2, deterministic=True)
    target.create_function("parity", 1, lambda a: 1 - a % 2, deterministic=True)
    source.executescript("""
        CREATE TABLE own (a, b AS (parity(a)) STORED);
        INSERT INTO own VALUES (1), (2);
    """)
    with pytest.raises(sqlite3.NotSupportedError, match="stored column b of own"):
        source.backup(target)


@pytest.mark.parametrize("encoding", ["UTF-8", "UTF-16le"])
def test_stored_column_of_any_type_is_copied(target, encoding):
    values = [None, 1, 1.0, -0.0, 0.1 + 0.2, float("inf"), "", "é\0x", "2030-01-01", b"", b"\xff"]
    with closing(sqlite3.connect(":memory:")) as source:
        source.execute(f"PRAGMA encoding = '{encoding}'")
        source.execute('CREATE TABLE "o n" (a, "b b" AS (a) STORED, c DATE AS (a) STORED)')
        source.executemany('INSERT INTO "o n" VALUES (?)', [[value] for value in values])
        source.commit()
        source.backup(target)
    assert target.execute('SELECT count(*) FROM "o n" WHERE a IS "b b"').fetchone() == (11,)


def test_setting_of_a_detached_database_does_not_reach_a_new_session(source, target):
    target.executescript("ATTACH ':memory:' AS aux; PRAGMA aux.cache_size = 100; DETACH aux")
    source.backup(target)
    assert content(target) == content(source)


def test_subclasses_and_redirected_connections_are_sources_and_targets(source, target, url):
    class Own(sqlite3.Connection):
        pass

    with (
        redirect_sqlite3({"other.db": f"{url}-other"}),
        closing(Own("file.db")) as local,
        closing(Own("other.db")) as other,
    ):
        source.backup(local)
        local.backup(other)
        other.backup(target)
        with pytest.raises(ValueError, match="same connection"):
            other.backup(other)
    assert content(target) == content(source)


@pytest.mark.parametrize(
    ("table", "module"),
    [
        ("notes_content", "fts5(body, content=notes_content)"),
        ("Notes_Content", "fts4(body, content=Notes_Content)"),
        ("notes_docsize", "fts5(body, content=notes_docsize, columnsize=0)"),
        ("notes_docsize", "fts4(body, matchinfo=fts3)"),
        ("notes_docsize", "fts3(body)"),
    ],
)
def test_table_that_is_named_like_a_shadow_table_is_copied(source, target, conn, table, module):
    source.executescript(f"""
        CREATE TABLE {table} (body);
        INSERT INTO {table} VALUES ('tea');
        CREATE VIRTUAL TABLE notes USING {module};
        INSERT INTO notes (rowid, body) VALUES (1, 'tea');
    """)
    for _ in range(2):  # the second backup must drop the table
        source.backup(target)
        assert conn.fetchval(f"SELECT body FROM {table}") == "tea"
        assert conn.fetchval("SELECT rowid FROM notes WHERE notes MATCH 'tea'") == 1
    assert f"INSERT INTO {table} VALUES('tea');" in conn.iterdump()


def test_key_with_a_custom_collation_is_explained(source, target):
    for connection in (source, target):
        connection.create_collation("reverse", lambda a, b: (a < b) - (a > b))
    source.execute("CREATE TABLE keyed (a COLLATE reverse PRIMARY KEY) WITHOUT ROWID")
    with pytest.raises(sqlite3.NotSupportedError, match="custom collation"):
        source.backup(target)


def test_table_of_an_extension_is_explained(source, target):
    source.executescript("""
        PRAGMA writable_schema = ON;
        INSERT INTO sqlite_master VALUES ('table', 'e', 'e', 0, 'CREATE VIRTUAL TABLE e USING x');
    """)
    with pytest.raises(sqlite3.NotSupportedError, match="dqlite restore"):
        source.backup(target)
    assert target.execute("SELECT count(*) FROM gone").fetchone() == (1,)


@pytest.mark.long
def test_many_rows_take_few_statements(source, target, relay):
    source.executemany("INSERT INTO child VALUES (?)", ([n] for n in range(50_000)))
    source.commit()

    with redirect_sqlite3({"app.db": relay}), closing(sqlite3.connect("app.db")) as relayed:
        source.backup(relayed)
        assert content(relayed) == content(source)
    assert relay.heard.count(b"INSERT INTO child") < 10


@pytest.mark.long
@pytest.mark.parametrize(
    "unit", [b"\xff\0", "é'\"X'?", "a\r\n", "a\0"], ids=["blob", "text", "lines", "nul"]
)
def test_value_above_the_limit_of_sql_text_is_copied(source, target, unit):
    with source:
        source.executemany("INSERT INTO child VALUES (?)", [["'"], [unit * 1_100_000], [b"'"]])
    source.backup(target)
    is_equal = content(target) == content(source)  # pytest would take long to show a difference
    assert is_equal


def test_failure_leaves_the_old_database(source, target, conn):
    source.create_function("only_local", 1, abs, deterministic=True)
    source.execute("CREATE INDEX needs_function ON child (only_local(parent))")
    with pytest.raises(sqlite3.Error, match="only_local"):
        source.backup(target)
    assert conn.fetchval("SELECT count(*) FROM gone") == 1

    target.create_function("only_local", 1, abs, deterministic=True)
    source.backup(target)
    assert content(target) == content(source)


def test_target_that_is_read_only_or_in_a_transaction_is_refused(source, target):
    with (
        closing(sqlite3.connect("file:app.db?mode=ro", uri=True)) as reader,
        pytest.raises(sqlite3.OperationalError, match="readonly"),
    ):
        source.backup(reader)

    target.execute("INSERT INTO gone VALUES (1)")
    with pytest.raises(sqlite3.OperationalError, match="destination database is in use"):
        source.backup(target)
    assert target.execute("SELECT count(*) FROM gone").fetchone() == (2,)
