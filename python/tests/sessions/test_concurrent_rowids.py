"""The ids of concurrent transactions, and what they mean for clients that do not use the mode."""

from __future__ import annotations

import contextlib
import random
import sqlite3
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import dqlite
import dqlite.dbapi
from dqlite.testing import free_addresses

COLUMNS = "name UNIQUE, previous"
SCHEMA = f"""
    CREATE TABLE plain (id INTEGER PRIMARY KEY, {COLUMNS});
    CREATE TABLE serial (id INTEGER PRIMARY KEY AUTOINCREMENT, {COLUMNS});
    CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT, {COLUMNS});
    CREATE TABLE keyless ({COLUMNS});
    CREATE TABLE watched (id INTEGER PRIMARY KEY, {COLUMNS});
    CREATE TABLE guarded (id INTEGER PRIMARY KEY, {COLUMNS});
    CREATE TABLE seen (v);
    CREATE TABLE numbers (n INTEGER PRIMARY KEY);
    INSERT INTO numbers VALUES (1), (2), (3);
    CREATE TABLE many (n INTEGER PRIMARY KEY);
    WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT 150)
        INSERT INTO many SELECT n FROM c;
    CREATE TRIGGER before_watched BEFORE INSERT ON watched
        BEGIN INSERT INTO seen VALUES (new.name); END;
    CREATE TRIGGER after_watched AFTER INSERT ON watched
        BEGIN INSERT INTO seen VALUES (new.id); END;
    CREATE TRIGGER before_guarded INSERT ON guarded BEGIN INSERT INTO seen VALUES (new.id); END;
    CREATE TRIGGER counting AFTER INSERT ON counted BEGIN INSERT INTO seen VALUES (changes()); END;
"""
RESERVABLE = ["plain", "serial", "counted", "keyless", "watched"]
HUGE = 10**18


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dqlite.Node]:
    """A node that refuses a second writer at once."""
    (address,) = free_addresses(1)
    with dqlite.Node(address, tmp_path_factory.mktemp("node"), busy_timeout_ms=0) as node:
        yield node


@pytest.fixture
def connect(url):
    with contextlib.ExitStack() as stack:

        def open_one():
            conn = dqlite.dbapi.connect(url, isolation_level=None, timeout=0, foreign_keys=True)
            return stack.enter_context(contextlib.closing(conn))

        yield open_one


@pytest.fixture
def ordinary(connect):
    conn = connect()
    conn.executescript(f"BEGIN; {SCHEMA} COMMIT")
    return conn


@pytest.fixture
def mine(connect, ordinary):
    return connect()


@pytest.fixture
def idle(connect, ordinary):
    """An open concurrent transaction, as a busy application always has one."""
    conn = connect()
    conn.executescript("BEGIN CONCURRENT; SELECT * FROM numbers")
    return conn


def insert(conn, table):
    return conn.execute(f"INSERT INTO {table} DEFAULT VALUES").lastrowid


def insert_concurrently(conn, table):
    conn.execute("BEGIN CONCURRENT")
    rowid = insert(conn, table)
    conn.commit()
    return rowid


def reply(conn, sql):
    """All that a client learns from a statement."""
    try:
        rows = conn.execute(sql).fetchall()
    except sqlite3.IntegrityError as error:
        rows = str(error)
    return rows, conn.execute("SELECT last_insert_rowid(), changes()").fetchall()


class Bystander:
    """Keeps a concurrent transaction open that is idle, has read, or has reserved ids."""

    def __init__(self, conn):
        self.conn = conn
        self.reserved = set()

    def act(self, rng):
        if not self.conn.in_transaction:
            self.conn.execute("BEGIN CONCURRENT")
            return

        table = rng.choice(RESERVABLE)
        action = rng.choice(["read", "reserve", "reserve", "reserve", "roll back"])
        if action == "read":
            self.conn.execute(f"SELECT * FROM {table}").fetchall()
        elif action == "reserve":
            # A first write would take the lock if its trigger calls `changes()`.
            self.conn.execute("DELETE FROM seen WHERE 0")
            self.reserved.add((table, insert(self.conn, table)))
        else:
            self.conn.rollback()
            self.reserved.clear()


def random_insert(rng, table):
    """Returns the number of rows, None for a query, and the statement for a first id."""
    verb, upsert = rng.choice([
        ("INSERT", ""),
        ("INSERT OR IGNORE", ""),
        ("INSERT OR FAIL", ""),
        ("REPLACE", ""),
        ("INSERT", " ON CONFLICT (name) DO UPDATE SET previous = -previous"),
    ])  # fmt: skip
    ending = upsert + rng.choice(["", "", " RETURNING rowid, name"])
    previous = rng.choice(["7", "last_insert_rowid()", f"(SELECT count(*) FROM {table})"])
    names = [rng.randrange(60) for _ in range(rng.randint(1, 3))]
    names_key, has_query = rng.random() < 0.3, rng.random() < 0.2
    query_rows = rng.choice([1, 3, 3, 150])

    def text(first_id):
        has_key = first_id is not None or (names_key and not has_query)
        columns = "rowid, " * has_key + "name, previous"
        first_id = "NULL" if first_id is None else first_id
        if has_query:
            key = f"iif(n = 1, {first_id}, NULL), " * has_key
            source = f"SELECT {key}n + {names[0]}, {previous} FROM many WHERE n <= {query_rows}"
        else:
            keys = [f"{key}, " * has_key for key in (first_id, "NULL", "NULL")]
            rows = [f"({key}{name}, {previous})" for key, name in zip(keys, names, strict=False)]
            source = "VALUES " + ", ".join(rows)
        return f"{verb} INTO {table} ({columns}) {source}{ending}"

    return (None if has_query else len(names)), text


def id_after_reserved(sqlite, table, count, reserved):
    """The first of `count` free ids, or None if the insert skips no reserved id.

    The rows of a query begin after all reserved ids.
    """
    if table == "counted":
        return None

    (largest,) = sqlite.execute(
        f"SELECT max(coalesce((SELECT max(rowid) FROM {table}), 0), "
        "coalesce((SELECT seq FROM sqlite_sequence WHERE name = ?), 0))",
        [table],
    ).fetchone()
    first = largest + 1
    if count is None:
        first = max([first, *(rowid + 1 for name, rowid in reserved if name == table)])
    while any((table, first + offset) in reserved for offset in range(count or 0)):
        first += 1
    return first if first > largest + 1 else None


def other_statements(rng, table, in_transaction):
    ending = rng.choice(["COMMIT", "ROLLBACK"])
    insert_huge_id = f"INSERT INTO {table} (rowid) VALUES ({HUGE})"
    return rng.choice([
        [ending if in_transaction else rng.choice(["BEGIN", "BEGIN IMMEDIATE"])],
        [f"DELETE FROM {table} WHERE rowid = (SELECT max(rowid) FROM {table})"],
        [f"DELETE FROM {table} WHERE name % 3 = {rng.randrange(3)}"],
        ["SAVEPOINT s", insert_huge_id, "ROLLBACK TO s", "RELEASE s"],
    ])  # fmt: skip


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
def test_ordinary_client_gets_sqlites_results_and_skips_only_reserved_ids(connect, seed):
    rng, ordinary = random.Random(seed), connect()
    bystanders = [Bystander(connect()) for _ in range(1 + seed % 3)]
    skips = 0
    with contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)) as sqlite:
        encoding = ["UTF-8", "UTF-16le", "UTF-16be"][seed // 2]
        for conn in (sqlite, ordinary):
            conn.executescript(f"PRAGMA encoding = '{encoding}'; BEGIN; {SCHEMA} COMMIT")
        assert ordinary.execute("PRAGMA encoding").fetchall() == [(encoding,)]
        if seed % 2:
            ordinary.execute("CREATE TEMP TABLE notes (v)")

        for conn in (sqlite, ordinary):
            conn.execute("INSERT INTO sqlite_sequence VALUES ('serial', 0)")

        for _ in range(400):
            table, choice = rng.choice([*RESERVABLE, "guarded"]), rng.random()
            if choice < 0.3:
                rng.choice(bystanders).act(rng)
            elif choice < 0.5:
                for sql in other_statements(rng, table, sqlite.in_transaction):
                    assert reply(ordinary, sql) == reply(sqlite, sql), sql
            else:
                count, text = random_insert(rng, table)
                reserved = set().union(*(one.reserved for one in bystanders))
                first_id = id_after_reserved(sqlite, table, count, reserved)
                skips += first_id is not None
                if table == "serial" and first_id is not None:
                    raise_sequence = "UPDATE sqlite_sequence SET seq = ? WHERE name = 'serial'"
                    sqlite.execute(raise_sequence, [first_id - 1])
                assert reply(ordinary, text(None)) == reply(sqlite, text(first_id)), text(None)

        for table in [*RESERVABLE, "guarded", "seen", "sqlite_sequence"]:
            contents = f"SELECT rowid, * FROM {table}"
            assert reply(ordinary, contents) == reply(sqlite, contents)
    assert skips > 0


@pytest.mark.parametrize("begin", ["", "BEGIN;", "BEGIN CONCURRENT;"])
@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE numbers SET n = -n",
        "DELETE FROM numbers",
        "INSERT INTO numbers VALUES (7), (8), (9)",
        "INSERT INTO serial (name) SELECT n FROM numbers ORDER BY n",
        "INSERT INTO serial (id) VALUES (NULL), (NULL), (-1)",
        "INSERT INTO serial (id, name) SELECT NULL, n FROM numbers",
        "INSERT INTO serial (name, id) SELECT DISTINCT max(n, 0), NULL AS id FROM numbers",
    ],
)
def test_no_form_of_insert_takes_a_reserved_id_of_autoincrement(ordinary, mine, begin, sql):
    for event in ("UPDATE", "DELETE", "INSERT"):
        body = "INSERT INTO serial (name) VALUES (NULL)"
        ordinary.execute(f"CREATE TRIGGER on_{event} AFTER {event} ON numbers BEGIN {body}; END")
    mine.execute("BEGIN CONCURRENT")
    assert insert(mine, "serial") == 1

    (before,) = ordinary.execute("SELECT total_changes()").fetchone()
    ordinary.executescript(f"{begin} {sql}; {'COMMIT' if begin else ''}")
    counts = ordinary.execute("SELECT changes(), total_changes() - ?", [before]).fetchall()
    assert counts == [(3, 3 if "serial" in sql else 6)]

    mine.commit()
    assert ordinary.execute("SELECT count(*) FROM serial").fetchall() == [(4,)]


def test_own_reservation_does_not_move_the_id_of_an_earlier_trigger(ordinary, mine):
    body = "INSERT INTO serial (name) VALUES ('trigger')"
    ordinary.execute(f"CREATE TRIGGER one AFTER DELETE ON numbers BEGIN {body}; END")
    mine.executescript("BEGIN CONCURRENT; DELETE FROM numbers WHERE n = 1")
    assert insert(mine, "serial") == 2
    assert mine.execute("SELECT id FROM serial ORDER BY 1").fetchall() == [(1,), (2,)]
    insert(ordinary, "plain")
    mine.commit()


@pytest.mark.parametrize(
    "steps",
    [
        "update, insert, update, insert",
        "update, insert, update, delete",
        "update, insert, insert, delete, update",
        "update, SAVEPOINT s, insert, ROLLBACK TO s, update",
    ],
)
@pytest.mark.parametrize("has_bystander", [False, True])
def test_own_reservation_does_not_move_the_id_of_a_later_trigger(
    ordinary, mine, steps, has_bystander
):
    schema = """
        CREATE TABLE state AS SELECT 0 AS n;
        CREATE TRIGGER second_update AFTER UPDATE ON state WHEN new.n > 1
            BEGIN INSERT INTO serial (name) VALUES ('trigger'); END;
    """
    statements = {
        "update": "UPDATE state SET n = n + 1",
        "insert": "INSERT INTO serial DEFAULT VALUES",
        "delete": "DELETE FROM serial WHERE id < 3",
    }
    contents = "SELECT * FROM serial, sqlite_sequence"
    with contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)) as sqlite:
        sqlite.executescript(f"{SCHEMA} {schema} BEGIN")
        mine.executescript(f"{schema} BEGIN CONCURRENT")
        for step in steps.split(", "):
            for conn in (sqlite, mine):
                conn.execute(statements.get(step, step))
        if has_bystander:
            insert(ordinary, "plain")
        mine.commit()
        assert mine.execute(contents).fetchall() == sqlite.execute(contents).fetchall()


def test_trigger_skips_an_own_reservation_after_the_insert_of_another(ordinary, mine):
    body = "INSERT INTO serial (name) VALUES ('trigger')"
    ordinary.execute(f"CREATE TRIGGER one AFTER DELETE ON numbers BEGIN {body}; END")
    mine.executescript("BEGIN CONCURRENT; DELETE FROM numbers WHERE n = 1")
    assert [insert(mine, "serial"), insert(ordinary, "serial")] == [2, 1]
    mine.commit()
    assert mine.execute("SELECT id FROM serial WHERE name = 'trigger'").fetchall() == [(3,)]


@pytest.mark.parametrize("begin", ["", "BEGIN"])
@pytest.mark.parametrize("table", ["serial", "plain"])
@pytest.mark.parametrize(
    ("previous", "changes"),
    [
        ("UPDATE many SET n = n", 150),
        ("DELETE FROM many WHERE n < 0", 0),
        ("INSERT INTO serial (name) VALUES (1), (1)", 0),
        ("INSERT OR FAIL INTO serial (name) VALUES (1), (2), (1)", 2),
    ],
)
def test_trigger_sees_the_changes_of_the_previous_statement(
    ordinary, mine, *, begin, table, previous, changes
):
    body = "INSERT INTO seen VALUES (changes())"
    mine.execute("BEGIN CONCURRENT")
    insert(mine, "serial")
    ordinary.execute(f"CREATE TRIGGER one AFTER INSERT ON {table} BEGIN {body}; END")

    with contextlib.suppress(sqlite3.IntegrityError):
        ordinary.execute(previous)
    ordinary.executescript(f"{begin}; INSERT INTO {table} (name) VALUES (7), (8), (9)")
    ordinary.commit()
    assert ordinary.execute("SELECT v FROM seen").fetchall()[-3:] == [(changes,)] * 3


@pytest.mark.parametrize("begin", ["", "BEGIN;", "BEGIN CONCURRENT; UPDATE many SET n = n;"])
def test_insert_whose_trigger_calls_changes_takes_a_reserved_id(ordinary, mine, begin):
    ordinary.execute("""
        CREATE TRIGGER one AFTER DELETE ON numbers
        BEGIN INSERT INTO serial (previous) VALUES (changes()); END
    """)
    mine.execute("BEGIN CONCURRENT")
    assert insert(mine, "serial") == 1

    ordinary.execute("UPDATE many SET n = n")
    ordinary.executescript(f"{begin} DELETE FROM numbers")
    ordinary.commit()

    with pytest.raises(dqlite.BusyError):
        mine.commit()
    rows = ordinary.execute("SELECT id, previous FROM serial").fetchall()
    assert rows == [(1, 150), (2, 150), (3, 150)]


def test_trigger_that_calls_changes_takes_no_id_of_its_own_transaction(ordinary, mine):
    ordinary.execute("""
        CREATE TRIGGER one AFTER DELETE ON numbers WHEN old.rowid = 1
        BEGIN INSERT INTO serial (previous) VALUES (changes()); END
    """)
    ordinary.commit()
    mine.execute("BEGIN CONCURRENT")
    mine.execute("UPDATE many SET n = n")
    mine.execute("DELETE FROM numbers")
    mine.execute("DELETE FROM serial WHERE previous = 150")
    assert insert(mine, "serial") == 2

    # In a second run, the trigger's row would follow this one, and get the reserved id.
    assert insert(ordinary, "serial") == 1
    ordinary.commit()
    with pytest.raises(dqlite.BusyError):
        mine.commit()


def test_failed_insert_leaves_a_gap_where_it_has_skipped(ordinary, mine):
    mine.execute("BEGIN CONCURRENT")
    assert insert(mine, "serial") == 1
    with pytest.raises(sqlite3.IntegrityError):
        ordinary.execute("INSERT INTO serial (name) VALUES (1), (1)")

    mine.rollback()
    assert insert(ordinary, "serial") == 2


@pytest.mark.parametrize("is_first", [False, True])
@pytest.mark.parametrize("table", ["plain", "serial"])
@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO {table} (name) SELECT pause(n) FROM numbers",
        "UPDATE numbers SET n = pause(n)",
    ],
)
def test_nobody_reserves_an_id_that_a_running_statement_will_take(
    ordinary, mine, url, *, sql, table, is_first
):
    body = f"INSERT INTO {table} (name) VALUES (new.n)"
    ordinary.execute(f"CREATE TRIGGER one AFTER UPDATE ON numbers BEGIN {body}; END")
    is_running, may_go_on = threading.Event(), threading.Event()

    def pause(value):
        is_running.set()
        assert may_go_on.wait(60)
        return value

    def load():
        with dqlite.connect(url) as loader:
            loader.create_function("pause", 1, pause)
            loader.execute(sql.format(table=table))

    with ThreadPoolExecutor() as threads:
        if is_first:
            mine.execute("BEGIN CONCURRENT")
        loading = threads.submit(load)
        assert is_running.wait(60)
        try:
            if not is_first:
                mine.execute("BEGIN CONCURRENT")
            with pytest.raises(dqlite.BusyError):
                insert(mine, table)
        finally:
            may_go_on.set()
        loading.result()

    assert insert(mine, table) == 4
    mine.commit()


def test_feed_has_no_row_of_a_failed_insert_beside_a_reservation(ordinary, mine, url):
    with dqlite.connect(url) as reader:
        reader.track_changes("serial")
        cursor = reader.change_cursor()
        mine.execute("BEGIN CONCURRENT")
        insert(mine, "serial")

        for verb, name in (("INSERT", "undone"), ("INSERT OR FAIL", "kept")):
            with pytest.raises(sqlite3.IntegrityError):
                ordinary.execute(f"{verb} INTO serial (name) VALUES (?1), (?1)", [name])
        changes = next(reader.changes(after=cursor)).changes
    assert [(change.new["id"], change.new["name"]) for change in changes] == [(2, "kept")]


def test_copy_of_a_table_keeps_the_order_and_the_rowids_of_sqlite(ordinary, mine):
    script = """
        CREATE TABLE source (name UNIQUE, previous);
        INSERT INTO source (rowid, name) VALUES (20, 'b'), (30, 'a');
        INSERT INTO keyless SELECT * FROM source;
    """
    mine.execute("BEGIN CONCURRENT")
    insert(mine, "keyless")
    ordinary.executescript(script)
    assert ordinary.execute("SELECT rowid, name FROM keyless ORDER BY 1").fetchall() == [
        (20, "b"),
        (30, "a"),
    ]


@pytest.mark.parametrize(
    "trigger",
    [
        "TRIGGER one BEFORE INSERT ON t WHEN new.id <> -1",
        'TRIGGER after INSERT ON "T" WHEN "NEW"./**/[oid] <> -1',
        "TRIGGER IF NOT EXISTS main.one BEFORE INSERT ON main.t WHEN new.double <> -2",
        "TEMP TRIGGER one BEFORE INSERT ON t WHEN new.id <> -1",
    ],
)
def test_before_trigger_sees_no_id_that_the_node_has_chosen(ordinary, mine, trigger):
    ordinary.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, double AS (2 * id))")
    mine.execute("BEGIN CONCURRENT")
    insert(mine, "t")
    ordinary.execute(f"CREATE {trigger} BEGIN SELECT RAISE(ABORT, 'an id was given'); END")
    assert insert(ordinary, "t") == 1
    assert insert_concurrently(ordinary, "t") == 2


def test_before_trigger_that_deletes_the_last_row_frees_its_id(ordinary, mine):
    insert(ordinary, "plain")
    mine.execute("BEGIN CONCURRENT")
    assert insert(mine, "plain") == 2
    ordinary.execute("CREATE TRIGGER one BEFORE INSERT ON plain BEGIN DELETE FROM plain; END")
    assert insert(ordinary, "plain") == 1


def test_before_trigger_costs_no_id(mine):
    assert [insert_concurrently(mine, "watched") for _ in range(3)] == [1, 2, 3]


def test_concurrent_insert_sees_its_earlier_rows(mine):
    rows = ", ".join(["(last_insert_rowid())"] * 3)
    mine.executescript(f"BEGIN CONCURRENT; INSERT INTO plain (previous) VALUES {rows}; COMMIT")
    assert mine.execute("SELECT previous FROM plain").fetchall() == [(0,), (1,), (2,)]


def test_insert_into_a_temporary_table_waits_for_no_writer(ordinary, mine, idle):
    ordinary.execute("CREATE TEMP TABLE notes (v)")
    mine.execute("BEGIN IMMEDIATE")
    assert insert(ordinary, "notes") == 1


def test_insert_that_sqlite_refuses_waits_for_no_writer(ordinary, mine, idle):
    ordinary.execute("PRAGMA query_only = ON")
    mine.execute("BEGIN IMMEDIATE")
    with pytest.raises(dqlite.ReadOnlyError):
        insert(ordinary, "plain")


def test_insert_of_several_rows_into_a_strict_table_skips_reserved_ids(ordinary, mine):
    ordinary.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER) STRICT")
    mine.execute("BEGIN CONCURRENT")
    assert mine.execute("INSERT INTO t (n) VALUES (0) RETURNING id").fetchall() == [(1,)]

    several = "INSERT INTO t (n) VALUES (1), (?) RETURNING id"
    ordinary.execute("BEGIN")
    with pytest.raises(sqlite3.IntegrityError):
        ordinary.execute(several, ["two"])
    ordinary.commit()

    assert ordinary.execute(several, [2]).fetchall() == [(2,), (3,)]
    mine.commit()
    assert mine.execute("SELECT * FROM t").fetchall() == [(1, 0), (2, 1), (3, 2)]


@pytest.mark.parametrize("encoding", ["UTF-8", "UTF-16le", "UTF-16be"])
def test_definitions_of_tables_are_read_in_each_encoding(connect, encoding):
    conn, other = connect(), connect()
    conn.executescript(f"""
        PRAGMA encoding = '{encoding}'; {SCHEMA}
        CREATE TABLE pairs (name PRIMARY KEY DEFAULT 1) WITHOUT ROWID;
        INSERT INTO serial (name) VALUES (1), (2); DELETE FROM serial;
    """)
    conn.execute("BEGIN CONCURRENT")
    assert insert(conn, "serial") == 3
    insert(conn, "pairs")
    assert insert(other, "serial") == 4
    assert insert(conn, "guarded") == 1
    conn.commit()
    assert other.execute("SELECT * FROM seen").fetchall() == [(-1,)]


@pytest.mark.parametrize("value", ["'40'", "40.5", "'40 rows'", "CAST('40' AS BLOB)"])
def test_sequence_is_converted_as_sqlite_does(mine, value):
    mine.execute(f"INSERT INTO sqlite_sequence VALUES ('serial', {value})")
    assert insert_concurrently(mine, "serial") == 41


@pytest.mark.parametrize(("table", "large"), [("plain", 1000), ("serial", HUGE)])
@pytest.mark.parametrize(
    "script",
    [
        "BEGIN; {insert}; ROLLBACK",
        "BEGIN; INSERT INTO {table} (name) SELECT n FROM numbers; ROLLBACK",
        "BEGIN; SAVEPOINT s; {insert}; ROLLBACK TO s; INSERT INTO seen VALUES (1); COMMIT",
        "BEGIN CONCURRENT; {insert}; INSERT INTO {table} DEFAULT VALUES; ROLLBACK",
        "{insert}, (1, 'a')",
        "{insert}; DELETE FROM {table}; DELETE FROM sqlite_sequence",
        "{insert}; DROP TABLE {table}; CREATE TABLE {table} (id INTEGER PRIMARY KEY)",
    ],
)
@pytest.mark.usefixtures("idle")
def test_undone_insert_moves_no_id(ordinary, mine, script, large, table):
    statement = f"INSERT INTO {table} (id, name) VALUES ({large}, 'a')"
    with contextlib.suppress(sqlite3.IntegrityError):
        ordinary.executescript(script.format(insert=statement, table=table))
    assert [insert_concurrently(mine, table), insert(ordinary, table)] == [1, 2]


@pytest.mark.parametrize("begin", ["BEGIN IMMEDIATE", "BEGIN CONCURRENT"])
def test_large_id_of_an_open_transaction_moves_no_id(ordinary, mine, begin):
    ordinary.executescript(f"{begin}; INSERT INTO serial (id) VALUES ({HUGE})")
    assert insert(ordinary, "serial") == HUGE + 1
    mine.execute("BEGIN CONCURRENT")
    assert insert(mine, "serial") == 1
    ordinary.rollback()
    assert insert(ordinary, "serial") == 2
    mine.commit()


def test_id_of_a_deleted_row_is_not_given_to_an_older_transaction(ordinary, idle):
    ordinary.execute("INSERT INTO serial (name) SELECT n FROM numbers")
    ordinary.execute("DELETE FROM serial")
    assert insert(idle, "serial") == 4
    idle.commit()


def test_insert_takes_no_lock_after_another_client_has_renamed_the_key(ordinary, mine):
    insert_concurrently(mine, "plain")
    ordinary.execute("ALTER TABLE plain RENAME COLUMN id TO number")
    mine.execute("BEGIN CONCURRENT")
    assert [insert(mine, "plain"), insert(ordinary, "plain")] == [2, 3]
    mine.commit()


def test_key_that_is_not_a_number_gets_a_reserved_id(ordinary, mine):
    """SQLite binds NaN as NULL."""
    sql, key = "INSERT INTO plain (id) VALUES (?)", [float("nan")]
    mine.execute("BEGIN CONCURRENT")
    assert [conn.execute(sql, key).lastrowid for conn in (mine, ordinary)] == [1, 2]
    mine.commit()


def test_insert_that_is_rolled_back_takes_no_reserved_id(ordinary, mine):
    mine.execute("BEGIN CONCURRENT")
    assert insert(mine, "serial") == 1
    ordinary.executescript("BEGIN; INSERT INTO serial (id) VALUES (1); ROLLBACK")
    mine.commit()
    assert ordinary.execute("SELECT id FROM serial").fetchall() == [(1,)]


AUDIT = """
    CREATE TABLE audit (id INTEGER PRIMARY KEY AUTOINCREMENT, what);
    CREATE TABLE parent (k UNIQUE);
    CREATE TABLE child (k REFERENCES parent (k) ON DELETE CASCADE);
    CREATE TRIGGER gone AFTER DELETE ON child BEGIN INSERT INTO audit (what) VALUES (old.k); END;
    INSERT INTO parent VALUES (1);
    INSERT INTO child VALUES (1), (1);
"""
NEW_AUDIT = "INSERT INTO audit (what) VALUES (0)"


def test_trigger_that_others_have_moved_skips_the_own_reservation(ordinary, mine):
    ordinary.executescript(AUDIT)
    mine.execute("BEGIN CONCURRENT")
    mine.execute("DELETE FROM child")
    assert mine.execute(NEW_AUDIT).lastrowid == 3
    assert ordinary.execute(NEW_AUDIT).lastrowid == 1

    mine.commit()
    assert ordinary.execute("SELECT count(*) FROM audit").fetchall() == [(4,)]


@pytest.mark.parametrize("setting", ["authorizer", "temporary trigger", "foreign keys"])
def test_autoincrement_skips_reserved_ids_whatever_the_session_has_set(ordinary, mine, setting):
    ordinary.executescript(AUDIT)
    mine.execute("BEGIN CONCURRENT")
    mine.execute(NEW_AUDIT)

    if setting == "authorizer":
        ordinary.set_authorizer(lambda *_: 0)
        ordinary.execute(NEW_AUDIT)
    elif setting == "temporary trigger":
        ordinary.execute("CREATE TEMP TRIGGER x BEFORE INSERT ON audit BEGIN SELECT new.id; END")
        ordinary.execute(NEW_AUDIT)
    else:
        for key, enforced in enumerate(["OFF", "ON"]):
            ordinary.execute(f"PRAGMA foreign_keys = {enforced}")
            ordinary.execute("DELETE FROM parent WHERE k = ?", [key])

    mine.commit()
    assert ordinary.execute("SELECT id FROM audit").fetchall()[:2] == [(1,), (2,)]


def test_bystander_keeps_foreign_keys_deferred_outside_a_transaction(ordinary, mine):
    ordinary.executescript("""
        CREATE TABLE parent (k UNIQUE);
        CREATE TABLE child (k REFERENCES parent (k) ON DELETE RESTRICT);
        INSERT INTO parent VALUES (1);
        INSERT INTO child VALUES (1);
    """)
    mine.execute("BEGIN CONCURRENT")
    mine.execute("INSERT INTO parent VALUES (2)")

    ordinary.execute("UPDATE parent SET k = k WHERE 0")
    ordinary.execute("PRAGMA defer_foreign_keys = ON")
    assert ordinary.execute("REPLACE INTO parent VALUES (1)").rowcount == 1
