"""A migration that rebuilds a table over HTTP keeps the rows of its child tables."""

from __future__ import annotations

import contextlib

import pytest

import dqlite
from dqlite.testing import free_addresses

pytestmark = pytest.mark.cluster

CLOSE = {"type": "close"}
OFF, ON = "PRAGMA foreign_keys=OFF", "PRAGMA foreign_keys=ON"
DROP, ORPHAN = "DROP TABLE post", "INSERT INTO comment VALUES (9)"
REBUILD = [
    "CREATE TABLE new (id INTEGER PRIMARY KEY, title)",
    "INSERT INTO new (id) SELECT id FROM post",
    DROP,
    "ALTER TABLE new RENAME TO post",
]
KEYS = [
    "ON DELETE CASCADE",
    "ON DELETE SET NULL",
    "ON DELETE SET DEFAULT",
    "ON DELETE RESTRICT",
    "ON DELETE NO ACTION",
    "DEFERRABLE INITIALLY DEFERRED",
    "ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED",
]


def run(stream, *requests):
    """Send each request by itself, as a migration does."""
    for request in requests:
        (result,) = stream.send(request)
        assert result["type"] == "ok", (request, result)


def create_tables(stream, key="ON DELETE CASCADE"):
    schema = f"""
        CREATE TABLE post (id INTEGER PRIMARY KEY);
        CREATE TABLE comment (post DEFAULT NULL REFERENCES post {key});
        INSERT INTO post VALUES (1), (2);
        INSERT INTO comment VALUES (1), (2);
    """
    run(stream, {"type": "sequence", "sql": schema})


def comments(stream):
    return stream.column("SELECT post FROM comment ORDER BY rowid")


def parent_of_comments(stream):
    (name,) = stream.column("SELECT \"table\" FROM pragma_foreign_key_list('comment')")
    return name


def assert_drop_is_refused(stream):
    (result,) = stream.send(DROP)
    assert result["error"]["code"].startswith("SQLITE_CONSTRAINT")
    assert "would delete or change rows of comment" in result["error"]["message"]
    assert "http_drops_keep_rows" in result["error"]["message"]
    assert comments(stream) == ["1", "2"]


@pytest.fixture
def blog(cluster, database):
    """A stream through a follower, to two posts with one comment each."""
    stream = cluster.stream(database)
    create_tables(stream)
    return stream


@contextlib.contextmanager
def leader_and_follower(folder, leader_options, follower_options):
    """Give the HTTP addresses of two nodes. The second one is a spare, so it never leads."""
    first, second, *http = free_addresses(4)
    cluster = [first, second]
    with (
        dqlite.Node(
            cluster[0], folder / "n1", cluster=cluster, http_address=http[0], **leader_options
        ),
        dqlite.Node(
            cluster[1], folder / "n2", cluster=cluster, http_address=http[1], **follower_options
        ) as follower,
    ):
        follower.wait_ready(30)
        yield http


@pytest.fixture(scope="module")
def option_on_leader(tmp_path_factory):
    folder = tmp_path_factory.mktemp("leader")
    with leader_and_follower(folder, {"http_drops_keep_rows": True}, {}) as addresses:
        yield addresses


@pytest.fixture(scope="module")
def option_on_follower(tmp_path_factory):
    folder = tmp_path_factory.mktemp("follower")
    with leader_and_follower(folder, {}, {"http_drops_keep_rows": True}) as addresses:
        yield addresses


@pytest.mark.parametrize("key", KEYS)
def test_rebuild_in_a_transaction_keeps_child_rows(stream, key):
    create_tables(stream, key)
    run(stream, "BEGIN", OFF, *REBUILD, ON, "COMMIT")
    assert comments(stream) == ["1", "2"]
    assert stream.codes(ORPHAN) == ["SQLITE_CONSTRAINT"]


@pytest.mark.parametrize(
    "start",
    [
        ["SAVEPOINT a", OFF],
        ["BEGIN CONCURRENT", OFF],
        ["BEGIN", "PRAGMA defer_foreign_keys=ON", "PRAGMA main.foreign_keys(0)"],
        ["BEGIN", OFF, "PRAGMA defer_foreign_keys=ON"],
        # drizzle-kit generates the PRAGMAs only around the first of several rebuilds.
        ["BEGIN", OFF, ON],
        ["BEGIN", OFF, "ROLLBACK", "BEGIN"],
    ],
    ids="; ".join,
)
def test_ignored_pragma_lasts_as_long_as_its_stream(blog, start):
    run(blog, *start, *REBUILD, "COMMIT")
    assert comments(blog) == ["1", "2"]


@pytest.mark.parametrize("form", ["script", "batch", "cursor", "stored"])
def test_rebuild_in_one_request_keeps_child_rows(blog, form):
    texts = ["BEGIN", OFF, *REBUILD, "COMMIT"]
    if form == "script":
        run(blog, {"type": "sequence", "sql": ";".join(texts)})
    elif form == "batch":
        run(blog, {"type": "batch", "batch": {"steps": [{"stmt": {"sql": it}} for it in texts]}})
    elif form == "cursor":
        blog.cursor(*texts)
    else:
        store, execute = {"type": "store_sql", "sql_id": 1}, {"type": "execute"}
        for text in texts:
            blog.send(store | {"sql": text}, execute | {"stmt": {"sql_id": 1}})

    assert blog.is_autocommit()
    assert blog.column("SELECT count(*) FROM post WHERE title IS NULL") == ["2"]
    assert comments(blog) == ["1", "2"]


def test_rebuild_keeps_rows_that_refer_to_their_own_table(stream):
    columns = "(id INTEGER PRIMARY KEY, up REFERENCES tree ON DELETE CASCADE)"
    run(stream, f"CREATE TABLE tree {columns}", "INSERT INTO tree VALUES (1, NULL), (2, 1)")

    run(stream, "BEGIN", OFF, f"CREATE TABLE new {columns}", "INSERT INTO new SELECT * FROM tree")
    run(stream, "DROP TABLE tree", "ALTER TABLE new RENAME TO tree", "COMMIT")
    assert stream.column("SELECT id FROM tree") == ["1", "2"]


def test_rebuild_fires_no_trigger_of_a_child(blog):
    trigger = "CREATE TRIGGER note AFTER DELETE ON comment BEGIN INSERT INTO log VALUES (1); END"
    run(blog, "CREATE TABLE log (x)", trigger, "BEGIN", OFF, *REBUILD, "COMMIT")
    assert blog.column("SELECT x FROM log") == []

    run(blog, "DELETE FROM post WHERE id = 1")
    assert blog.column("SELECT x FROM log") == ["1"]


@pytest.mark.parametrize(("is_legacy", "parent"), [("ON", "post"), ("OFF", "old")])
def test_rebuild_that_renames_first_acts_as_without_foreign_keys(blog, is_legacy, parent):
    run(blog, "BEGIN", OFF, f"PRAGMA legacy_alter_table={is_legacy}")
    run(blog, "ALTER TABLE post RENAME TO old", "CREATE TABLE post (id INTEGER PRIMARY KEY)")
    run(blog, "INSERT INTO post SELECT id FROM old", "DROP TABLE old", "COMMIT")
    assert (comments(blog), parent_of_comments(blog)) == (["1", "2"], parent)


def test_parents_of_one_child_can_be_dropped_one_after_the_other(blog):
    link = "CREATE TABLE link (a REFERENCES post, b REFERENCES tag ON DELETE CASCADE)"
    run(blog, "CREATE TABLE tag (id INTEGER PRIMARY KEY)", link, "BEGIN", OFF, DROP)
    run(blog, {"type": "describe", "sql": "DROP TABLE tag"}, "DROP TABLE tag", "COMMIT")
    assert comments(blog) == ["1", "2"]


@pytest.mark.parametrize(
    ("drop", "code"),
    [("DROP TABLE new", "ok"), ("DROP TABLE missing", "SQLITE_ERROR")],
)
def test_foreign_keys_are_enforced_after_a_drop(blog, drop, code):
    # The session keeps this statement prepared.
    delete = "DELETE FROM post WHERE id = (SELECT min(id) FROM post)"
    run(blog, "BEGIN", OFF, "CREATE TABLE new (x)", delete)

    assert blog.codes(drop, ORPHAN, delete, "COMMIT") == [code, "SQLITE_CONSTRAINT", "ok", "ok"]
    assert comments(blog) == []


def test_foreign_keys_are_enforced_after_a_drop_that_fails_while_it_runs(blog):
    run(blog, "BEGIN", OFF, "PRAGMA query_only=ON")
    assert blog.codes(DROP) == ["SQLITE_READONLY"]
    assert blog.codes("PRAGMA query_only=OFF", ORPHAN) == ["ok", "SQLITE_CONSTRAINT"]


def test_drop_leaves_foreign_keys_off_that_were_off(blog):
    run(blog, OFF, *REBUILD, ORPHAN)
    assert comments(blog) == ["1", "2", "9"]


def test_deferred_violation_still_fails_the_commit_after_a_drop(blog):
    run(blog, "BEGIN", OFF, "PRAGMA defer_foreign_keys=ON", ORPHAN, *REBUILD)
    assert blog.codes("COMMIT", "ROLLBACK") == ["SQLITE_CONSTRAINT", "ok"]
    assert comments(blog) == ["1", "2"]


def test_drop_resolves_no_deferred_violation(blog):
    run(blog, "BEGIN", OFF, "PRAGMA defer_foreign_keys=ON", ORPHAN, "DROP TABLE comment")
    assert blog.codes("COMMIT", "ROLLBACK") == ["SQLITE_CONSTRAINT", "ok"]
    assert comments(blog) == ["1", "2"]


@pytest.mark.parametrize("is_prepared_first", [False, True])
def test_prepared_drop_follows_the_present_setting(blog, is_prepared_first):
    if is_prepared_first:
        run(blog, "PRAGMA cache_size=100")
        assert_drop_is_refused(blog)
    run(blog, "BEGIN", OFF, DROP)
    assert comments(blog) == ["1", "2"]

    run(blog, "ROLLBACK", ON)
    assert_drop_is_refused(blog)


@pytest.mark.parametrize("end", [[CLOSE], [ON, CLOSE]], ids=["closed", "switched on"])
def test_drop_of_the_next_stream_is_refused(blog, cluster, end):
    run(blog, "BEGIN", OFF, DROP, "ROLLBACK", *end)

    assert_drop_is_refused(cluster.stream(blog.database))


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE", "BEGIN CONCURRENT"])
def test_transaction_goes_on_after_a_refused_drop(blog, begin):
    run(blog, begin, "INSERT INTO post VALUES (3)")
    assert_drop_is_refused(blog)

    run(blog, "INSERT INTO comment VALUES (3)", "COMMIT")
    assert comments(blog) == ["1", "2", "3"]


def test_lone_pragma_is_refused_with_the_name_of_the_option(blog):
    refused, _ = blog.send(OFF, CLOSE)
    assert "http_drops_keep_rows" in refused["error"]["message"]


@pytest.mark.parametrize("key", KEYS)
def test_option_lets_each_statement_have_its_own_stream(
    option_on_leader, stream_type, database, key
):
    streams = [stream_type(address, database) for address in option_on_leader]
    create_tables(streams[0], key)

    for number, sql in enumerate([OFF, *REBUILD, ON]):
        assert streams[number % 2].codes(sql, CLOSE) == ["ok", "ok"]
    assert comments(streams[0]) == ["1", "2"]
    assert streams[0].codes(ORPHAN) == ["SQLITE_CONSTRAINT"]


def test_option_needs_no_pragma_and_no_stored_stream(option_on_leader, stream_type, database):
    stream = stream_type(option_on_leader[1], database)
    create_tables(stream)

    run(stream, ON, "BEGIN", *REBUILD, "COMMIT")
    assert not stream.is_stored()
    assert comments(stream) == ["1", "2"]


@pytest.mark.parametrize("begin", [[], ["BEGIN"]])
def test_each_session_sees_the_schema_that_another_has_changed(stream, cluster, begin):
    run(stream, "BEGIN", "CREATE TABLE new (x)", "CREATE TABLE old (x)", "COMMIT")

    # While the transaction has its session, the drop needs a second one.
    run(stream, "BEGIN", "SELECT * FROM old")
    run(cluster.stream(stream.database), "DROP TABLE old")
    run(stream, "ROLLBACK", *begin, "ALTER TABLE new RENAME TO old", *["COMMIT" for _ in begin])


def test_option_lets_children_follow_a_renamed_parent(option_on_leader, stream_type, database):
    stream = stream_type(option_on_leader[0], database)
    create_tables(stream)

    run(stream, "PRAGMA legacy_alter_table=ON", "ALTER TABLE post RENAME TO article")
    assert parent_of_comments(stream) == "article"


def test_option_keeps_the_cascade_of_a_concurrent_transaction(
    option_on_leader, stream_type, database
):
    stream = stream_type(option_on_leader[0], database)
    create_tables(stream)

    # The drop takes the write lock, for which the DELETE runs a second time.
    run(stream, "BEGIN CONCURRENT", "DELETE FROM post WHERE id = 1", DROP, "COMMIT")
    assert comments(stream) == ["2"]


def test_option_leaves_other_clients_alone(tmp_path, addresses):
    node = dqlite.Node(addresses(1)[0], tmp_path, http_drops_keep_rows=True)
    with node, node.connect("app") as conn:
        conn.execute("CREATE TABLE post (id INTEGER PRIMARY KEY)")
        conn.execute("CREATE TABLE comment (post REFERENCES post ON DELETE CASCADE)")
        conn.execute("INSERT INTO post VALUES (1)")
        conn.execute("INSERT INTO comment VALUES (1)")

        with pytest.raises(dqlite.IntegrityError, match="would delete or change rows"):
            conn.execute(DROP)


def test_option_of_a_follower_covers_only_its_own_drops(option_on_follower, stream_type, database):
    leader, follower = (stream_type(address, database) for address in option_on_follower)
    create_tables(follower)
    assert follower.codes(OFF, CLOSE) == ["SQL_INPUT_ERROR", "ok"]

    run(follower, *REBUILD)
    assert comments(follower) == ["1", "2"]

    # The pool has one session, on which the follower's drop has run.
    assert_drop_is_refused(leader)


@pytest.mark.parametrize("form", ["cursor", "stored"])
def test_option_of_a_follower_covers_each_form(option_on_follower, stream_type, database, form):
    stream = stream_type(option_on_follower[1], database)
    create_tables(stream)

    if form == "cursor":
        stream.cursor(DROP)
    else:
        store = {"type": "store_sql", "sql_id": 1, "sql": DROP}
        run(stream, store, {"type": "execute", "stmt": {"sql_id": 1}})
    assert stream.column("SELECT name FROM sqlite_schema") == ["comment"]
    assert comments(stream) == ["1", "2"]
