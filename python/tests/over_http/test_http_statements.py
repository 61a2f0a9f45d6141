"""Statements over HTTP: values, arguments, batches, descriptions and cursors."""

from __future__ import annotations

import contextlib
import json

import pytest

pytestmark = pytest.mark.cluster

CLOSE = {"type": "close"}
NUMBERS = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < {}) "


def integer(number):
    return {"type": "integer", "value": str(number)}


def test_values_come_back_as_they_were_sent(stream):
    values = [
        {"type": "null"},
        integer(-(2**63)),
        {"type": "float", "value": 2.2250738585072011e-308},
        {"type": "float", "value": 0.1 + 0.2},
        {"type": "text", "value": 'é\0"\n😀'},
        {"type": "blob", "base64": "AP8"},
    ]
    assert stream.result("SELECT ?, ?, ?, ?, ?, ?", args=values)["rows"] == [values]
    assert stream.baton is None


def test_result_has_declared_types_stored_values_and_counts(stream):
    stream.result("CREATE TABLE u (id INTEGER PRIMARY KEY, a VARCHAR(20), b BOOLEAN, c DATETIME)")
    result = stream.result("INSERT INTO u VALUES (7, 'x', -2, 5) RETURNING id")
    assert (result["affected_row_count"], result["last_insert_rowid"]) == (1, "7")

    result = stream.result("SELECT a, b, c, 1 AS d FROM u")
    assert [it["decltype"] for it in result["cols"]] == ["VARCHAR(20)", "BOOLEAN", "DATETIME", None]
    assert result["rows"][0][1:3] == [integer(-2), integer(5)]
    assert (result["affected_row_count"], result["last_insert_rowid"]) == (0, None)
    assert stream.result("SELECT a FROM u", want_rows=False)["rows"] == []


def test_stream_sees_no_rowid_and_no_counts_of_another(stream):
    stream.send("INSERT INTO t (rowid, x) VALUES (777, 1)", CLOSE)
    result = stream.result("INSERT INTO t VALUES (1) ON CONFLICT DO UPDATE SET x = 2")
    assert (result["affected_row_count"], result["last_insert_rowid"]) == (1, None)

    counts = "SELECT last_insert_rowid(), changes(), total_changes()"
    stream.send(CLOSE)
    _, own, _ = stream.send("INSERT INTO t VALUES (3)", counts, CLOSE)
    assert own["response"]["result"]["rows"] == [[integer(778), integer(1), integer(1)]]
    assert stream.result(counts)["rows"] == [[integer(0)] * 3]


def test_open_stream_keeps_its_counts_without_a_session(stream, cluster):
    stream.result("INSERT INTO t (rowid, x) VALUES (777, 1)")
    stream.cursor("UPDATE t SET x = 2 WHERE false")
    cluster.stream(stream.database).result("INSERT INTO t VALUES (5), (6)")

    counts = stream.result("SELECT last_insert_rowid(), changes(), total_changes()")
    assert counts["rows"] == [[integer(777), integer(0), integer(1)]]
    assert not stream.is_stored()


def test_half_of_a_surrogate_pair_becomes_the_replacement_character(stream):
    text = "a\ud83d|\ude00\ud83d😀\ud83d"
    expected = ["a\ufffd|\ufffd\ufffd😀\ufffd"]
    assert stream.column("SELECT ?", args=[{"type": "text", "value": text}]) == expected
    assert stream.column(f"SELECT '{text}'") == expected


def test_connection_serves_many_streams_and_databases(stream, cluster):
    """A connection moves to the thread of each session, and returns in a pause."""
    streams = [stream, cluster.stream(stream.database), cluster.stream(f"{stream.database}-2")]
    for number, one in enumerate(streams):
        one.send(f"CREATE TEMP TABLE own AS SELECT {number} AS n")

    with contextlib.closing(stream.connect()) as connection:
        for turn in range(150):
            number, size = turn % 7 % 3, 200_000 if turn % 10 == 0 else 1
            one, query = streams[number], "SELECT n, ? FROM own"
            request = one.execute(query, args=[{"type": "text", "value": "x" * size}])
            body = json.dumps({"baton": one.baton, "requests": [request]})
            connection.request("POST", f"/{one.database}/v3/pipeline", body)

            answer = json.load(connection.getresponse())
            ((own, text),) = answer["results"][0]["response"]["result"]["rows"]
            assert (own, len(text["value"])) == (integer(number), size)
            one.baton = answer["baton"]


@pytest.mark.parametrize("begin", [None, "BEGIN CONCURRENT"])
def test_cursor_has_all_rows_of_a_write_once(stream, begin):
    insert = NUMBERS.format(30_000) + "INSERT INTO t SELECT i FROM n RETURNING x"
    if begin:
        stream.result(begin)
    rows = [it["row"] for it in stream.cursor(insert) if it["type"] == "row"]
    assert rows == [[integer(number)] for number in range(1, 30_001)]
    if begin:
        stream.result("COMMIT")
    assert stream.column("SELECT count(*) FROM t") == ["30000"]


def test_cursor_has_no_row_of_a_write_whose_commit_fails(stream):
    stream.result("CREATE TABLE child (x REFERENCES t (x) DEFERRABLE INITIALLY DEFERRED)")
    insert = NUMBERS.format(30_000) + "INSERT INTO child SELECT i FROM n RETURNING x"
    entries = stream.cursor("SELECT 1", insert, "SELECT 2")
    query = ["step_begin", "row", "step_end"]
    assert [it["type"] for it in entries] == [*query, "step_error", *query]


def test_stream_with_only_stored_sql_keeps_its_rowid_and_counts(stream):
    store = {"type": "store_sql", "sql_id": 1, "sql": "SELECT 1"}
    stream.send(store, "INSERT INTO t (rowid, x) VALUES (777, 1)")
    counts = stream.result("SELECT last_insert_rowid(), changes()")
    assert counts["rows"] == [[integer(777), integer(1)]]


@pytest.mark.long
@pytest.mark.parametrize("kind", ["describe", "execute"])
def test_names_of_columns_count_for_the_size_of_a_response(cluster, database, kind):
    stream = cluster.stream(database, cluster.wait_for_leader())
    name = "\x01" * 20_000
    sql = f'SELECT {", ".join("*" * 600)} FROM (SELECT 1 AS "{name}")'
    request = {"type": kind, "sql": sql, "stmt": {"sql": sql, "want_rows": False}}
    assert stream.codes(request) == ["DQLITE_UNAVAILABLE"]


def test_cursor_sends_steps_without_rows_as_they_come(stream):
    steps = [{"stmt": {"sql": f'SELECT 1 AS "{"x" * 70_000}"', "want_rows": False}}]
    steps.append({"stmt": {"sql": NUMBERS.format(10**15) + "SELECT max(i) FROM n"}})
    with contextlib.closing(stream.connect()) as connection:
        connection.timeout = 15
        body = json.dumps({"batch": {"steps": steps}})
        connection.request("POST", f"/{stream.database}/v3/cursor", body)
        with connection.getresponse() as response:
            _, begin = (json.loads(response.readline()) for _ in range(2))
    assert (begin["type"], begin["step"]) == ("step_begin", 0)


def test_entry_of_a_cursor_is_one_line_for_python(stream):
    text = "a\x85é\u2028c\u2029"
    steps = [{"stmt": {"sql": f"SELECT '{text}'"}}]
    _, body = stream.post({"batch": {"steps": steps}}, "v3/cursor")
    _, begin, row, *_ = map(json.loads, body.decode().splitlines())
    assert (begin["cols"][0]["name"], row["row"][0]["value"]) == (f"'{text}'", text)


@pytest.mark.long
def test_descriptions_count_for_the_size_of_a_response(cluster, database):
    stream = cluster.stream(database, cluster.wait_for_leader())
    describe = {"type": "describe", "sql": "BEGIN ?32766"}
    codes = stream.codes("SELECT zeroblob(50000000)", *[describe] * 3)
    assert codes == ["ok", "ok", "DQLITE_UNAVAILABLE", "DQLITE_UNAVAILABLE"]


def test_follower_relays_a_body_above_max_frame_bytes(cluster_type, tmp_path):
    with cluster_type(tmp_path, max_frame_bytes=65536) as cluster:
        query = f"SELECT length('{'x' * 40000}') AS n"
        assert cluster.stream("app").codes(query, query) == ["ok", "ok"]


def test_arguments_are_bound_as_sqlite_binds_them(stream):
    one, two = integer(1), integer(2)
    assert stream.column("SELECT $2 || $1", args=[one, two]) == ["12"]
    named = [{"name": "b", "value": two}, {"name": ":a", "value": one}]
    assert stream.column("SELECT :a || @b || $b", named_args=named) == ["122"]
    assert stream.column("SELECT #a || ?", args=[one, two]) == ["12"]
    assert stream.column(f"SELECT 1 IN (?{', ?' * 299})", args=[one] * 300) == ["1"]

    for sql, fields in [
        ("SELECT ?", {}),
        ("SELECT 1", {"args": [one]}),
        ("SELECT :a", {"named_args": named}),
        ("SELECT :a, :b, :c", {"named_args": named}),
        ("SELECT ?4000000000", {}),
        ("SELECT '\0'", {}),
    ]:
        assert stream.codes(stream.execute(sql, **fields)) == ["SQL_INPUT_ERROR"], sql


def test_errors_have_the_codes_of_sqlite(stream):
    stream.result("INSERT INTO t VALUES (1)")
    assert stream.send("INSERT INTO t VALUES (1)")[0]["error"] == {
        "message": "UNIQUE constraint failed: t.x",
        "code": "SQLITE_CONSTRAINT",
        "extended_code": "SQLITE_CONSTRAINT_UNIQUE",
    }
    codes = stream.codes("SELECT nothing()", "-- nothing", "SELECT 1; SELECT 2", "SELECT 1;")
    assert codes == ["SQLITE_ERROR", "SQL_PARSE_ERROR", "SQL_MANY_STATEMENTS", "ok"]


def test_conditions_choose_the_steps_of_a_batch(stream):
    def step(sql, **condition):
        return {"stmt": {"sql": sql}, "condition": condition or None}

    steps = [
        step("SELECT 0"),
        step(NUMBERS.format(50_000) + "SELECT abs(-9223372036854725808 - i) FROM n"),
        step("SELECT 2", type="ok", step=1),
        step(
            "SELECT 3", type="and", conds=[{"type": "error", "step": 1}, {"type": "is_autocommit"}]
        ),
        step("SELECT 4", type="not", cond={"type": "or", "conds": []}),
        step("SELECT 5", type="error", step=2),
    ]
    (result,) = stream.send({"type": "batch", "batch": {"steps": steps}})
    result = result["response"]["result"]
    ran = [number for number, it in enumerate(result["step_results"]) if it is not None]
    assert ran == [0, 3, 4]
    assert [it and it["message"] for it in result["step_errors"]][:3] == [
        None,
        "integer overflow",
        None,
    ]


def test_sequence_ends_at_its_first_error(stream):
    sql = "INSERT INTO t VALUES (1); SELECT * FROM t; INSERT INTO t VALUES (1); DELETE FROM t"
    assert stream.codes({"type": "sequence", "sql": sql}) == ["SQLITE_CONSTRAINT"]
    assert stream.column("SELECT x FROM t") == ["1"]


def test_stored_texts_last_as_long_as_their_stream(stream):
    stored = {"type": "execute", "stmt": {"sql_id": 3}}
    assert stream.codes({"type": "store_sql", "sql_id": 3, "sql": "SELECT 1"}) == ["ok"]
    assert stream.codes(stored, {"type": "close_sql", "sql_id": 3}) == ["ok", "ok"]
    assert stream.baton is None
    assert stream.codes(stored) == ["SQL_INPUT_ERROR"]

    many = [{"type": "store_sql", "sql_id": n, "sql": "SELECT 1"} for n in range(1025)]
    assert stream.codes(*many, CLOSE)[-3:] == ["ok", "SQL_INPUT_ERROR", "ok"]


def test_describe_runs_nothing_and_sees_the_present_schema(stream, cluster):
    def describe(sql):
        return stream.send({"type": "describe", "sql": sql})[0]["response"]["result"]

    assert describe("INSERT INTO t VALUES (:a + ?) RETURNING x AS y") == {
        "params": [{"name": ":a"}, {"name": None}],
        "cols": [{"name": "y", "decltype": "INTEGER"}],
        "is_explain": False,
        "is_readonly": False,
    }
    names = [it["name"] for it in describe("SELECT ?, ?3, :a, ?4")["params"]]
    assert names == [None, None, "?3", ":a"]
    assert describe("PRAGMA table_info(t)")["cols"][1]["name"] == "name"
    describe("PRAGMA foreign_keys = off")
    describe("EXPLAIN PRAGMA foreign_keys = off")
    assert stream.column("PRAGMA foreign_keys") == ["1"]

    with cluster.client().connect(stream.database) as conn:
        conn.execute("ALTER TABLE t ADD z TEXT")
    described = describe("SELECT * FROM t")
    assert ([it["name"] for it in described["cols"]], described["is_readonly"]) == (
        ["x", "z"],
        True,
    )
    assert stream.column("SELECT count(*) FROM t") == ["0"]


@pytest.mark.parametrize("count", [2, 20_000])
def test_cursor_gives_a_baton_only_for_state(stream, count):
    query = NUMBERS.format(count) + "SELECT i FROM n"
    begin, *rows, end, error = stream.cursor(query, "SELECT nothing()")
    assert [int(it["row"][0]["value"]) for it in rows] == list(range(1, count + 1))
    assert [it["type"] for it in (begin, end, error)] == ["step_begin", "step_end", "step_error"]
    assert stream.baton is None

    stream.cursor(query, "BEGIN", "INSERT INTO t VALUES (1)")
    assert stream.codes("COMMIT") == ["ok"]
    assert stream.column("SELECT x FROM t") == ["1"]


TEMPORARY_TRIGGER = "CREATE TEMP TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END"


@pytest.mark.parametrize(
    ("change", "query", "changed"),
    [
        ("PRAGMA foreign_keys = off", "PRAGMA foreign_keys", "0"),
        ("PRAGMA \vforeign_keys = off", "PRAGMA foreign_keys", "0"),
        ("PRAGMA query_only = on", "PRAGMA query_only", "1"),
        ("CREATE TABLE temp.u (a)", "SELECT count(*) FROM temp.sqlite_schema", "1"),
        ("EXPLAIN PRAGMA foreign_keys = off", "PRAGMA foreign_keys", "0"),
        ("PRAGMA temp.user_version = 3", "PRAGMA temp.user_version", "3"),
        (TEMPORARY_TRIGGER, "SELECT count(*) FROM temp.sqlite_schema", "1"),
        ("ANALYZE temp", "SELECT count(*) > 0 FROM temp.sqlite_schema", "1"),
        ("ATTACH ':memory:' AS m", "SELECT sum(name = 'm') FROM pragma_database_list", "1"),
    ],
)
def test_settings_stay_with_their_stream(stream, change, query, changed):
    stream.result(change)
    assert stream.column(query) == [changed]
    stream.send(CLOSE)
    assert stream.column(query) != [changed]


def test_statements_that_leave_nothing_in_the_session_do_not_keep_it(stream):
    for sql in [
        "CREATE TABLE temp (a)",
        "ANALYZE main.temp",
        "ALTER TABLE temp RENAME TO u",
        "CREATE INDEX i ON u (a)",
        "CREATE VIRTUAL TABLE f USING fts5(a)",
        "VACUUM",
        "PRAGMA user_version = 3",
        "PRAGMA temp.table_info(u)",
        "PRAGMA journal_mode = WAL",
        "PRAGMA synchronous = NORMAL",
        "PRAGMA foreign_keys = ON",
    ]:
        stream.result(sql)
        assert not stream.is_stored(), sql


def test_lone_pragma_cannot_pretend_to_switch_foreign_keys_off(stream):
    assert stream.codes("PRAGMA foreign_keys=OFF;", CLOSE) == ["SQL_INPUT_ERROR", "ok"]
    assert stream.codes("PRAGMA foreign_keys=off", "PRAGMA foreign_keys=on") == ["ok", "ok"]
    assert stream.baton is None


def test_requests_that_run_nothing_do_not_hide_a_lone_pragma(stream):
    describe = {"type": "describe", "sql": "SELECT 1"}
    store = {"type": "store_sql", "sql_id": 1, "sql": "PRAGMA foreign_keys=off"}
    execute = {"type": "execute", "stmt": {"sql_id": 1}}
    codes = stream.codes(describe, store, execute, {"type": "get_autocommit"}, CLOSE)
    assert codes[2] == "SQL_INPUT_ERROR"


def test_other_settings_do_not_hide_a_lone_pragma(stream):
    preamble = "PRAGMA foreign_keys=off; PRAGMA legacy_alter_table=on; PRAGMA synchronous=off"
    assert stream.codes({"type": "sequence", "sql": preamble}, CLOSE) == ["SQL_INPUT_ERROR", "ok"]

    script = {"type": "sequence", "sql": f"{preamble}; DROP TABLE t"}
    assert stream.codes(script, CLOSE) == ["ok", "ok"]


@pytest.mark.long
def test_response_that_is_too_large_fails_its_statement(cluster, database):
    stream = cluster.stream(database)
    (result,) = stream.send("SELECT zeroblob(70000000)")
    assert "had no effect: the response would exceed 64 MiB" in result["error"]["message"]

    stream.result("CREATE TABLE t (x)")
    returning = "INSERT INTO t VALUES (1) RETURNING zeroblob(70000000)"
    assert stream.codes(returning) == ["DQLITE_UNAVAILABLE"]
    assert stream.column("SELECT x FROM t") == []
