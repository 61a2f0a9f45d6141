"""A transaction over HTTP never commits in part, and its outcome is never misreported."""

from __future__ import annotations

import contextlib
import json
import selectors
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import dqlite

pytestmark = pytest.mark.cluster

LOST, UNKNOWN = "DQLITE_SESSION_LOST", "DQLITE_OUTCOME_UNKNOWN"
KILLED = "DQLITE_SESSION_KILLED"
ONE, TWO, THREE = (f"INSERT INTO t VALUES ({number})" for number in (1, 2, 3))
ENDLESS = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n) SELECT {} FROM n"


def sessions(cluster, database, state=None):
    with cluster.client() as client:
        found = [it for it in client.sessions() if it.database == database]
    return [it for it in found if it.application == "http" and state in {None, it.state}]


def kill_sessions(cluster, database):
    for session in sessions(cluster, database):
        command = [sys.executable, "-m", "dqlite", "kill", session.node, str(session.id)]
        subprocess.run(command, check=True, capture_output=True)


@pytest.fixture
def own_cluster(cluster_type, tmp_path):
    with cluster_type(tmp_path) as cluster:
        cluster.stream("app").result("CREATE TABLE t (x INTEGER UNIQUE)")
        yield cluster


def test_any_node_takes_any_baton(stream, cluster):
    for node, sql in zip(cluster.nodes * 2, ["BEGIN", ONE, TWO, "COMMIT"], strict=False):
        stream.address = cluster.http[node.address]
        stream.result(sql)
    assert not stream.is_stored()
    assert stream.column("SELECT x FROM t") == ["1", "2"]


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN CONCURRENT", "SAVEPOINT a"])
def test_killed_transaction_refuses_statements_until_it_is_ended(stream, cluster, begin):
    stream.send(begin, ONE)
    (session,) = sessions(cluster, stream.database, "idle in transaction")
    assert session.peer.startswith("127.0.0.1:")
    kill_sessions(cluster, stream.database)

    for sql in TWO, "RELEASE a", "ROLLBACK TO a", "SELECT 1":
        assert stream.codes(sql) == [KILLED]
        assert not stream.is_autocommit()
    assert stream.codes("COMMIT") == [KILLED]
    assert stream.codes("ROLLBACK", THREE) == ["ok", "ok"]
    assert stream.column("SELECT x FROM t") == ["3"]


def test_baton_works_once_and_only_for_its_database(stream, cluster):
    stream.send("BEGIN", ONE)
    stranger, used = cluster.stream("other"), stream.baton
    stranger.baton = used
    assert stranger.codes("COMMIT") == [LOST]

    stream.result(TWO)
    current, stream.baton = stream.baton, used
    assert stream.codes(THREE, "COMMIT") == [LOST, LOST]
    stream.baton = current
    stream.result("COMMIT")
    assert stream.column("SELECT x FROM t") == ["1", "2"]


def test_foreign_baton_fails_one_request(stream):
    stream.baton = "anything"
    assert stream.is_autocommit()
    assert stream.codes(ONE, TWO) == [LOST, LOST]
    assert stream.codes(THREE) == ["ok"]


def test_lost_settings_are_reported_even_after_a_rollback(stream, cluster):
    stream.send("PRAGMA foreign_keys = off", "BEGIN")
    kill_sessions(cluster, stream.database)
    assert stream.codes("ROLLBACK") == ["ok"]
    assert stream.codes("BEGIN", "DROP TABLE t", "COMMIT") == [LOST] * 3
    assert stream.codes(ONE) == ["ok"]


def test_rowid_outlasts_the_session_of_its_stream(stream, cluster):
    stream.send({"type": "store_sql", "sql_id": 1, "sql": "SELECT 1"}, ONE, TWO)
    kill_sessions(cluster, stream.database)
    assert stream.column("SELECT last_insert_rowid()") == ["2"]


def test_rowid_outlasts_a_lost_transaction(stream, cluster):
    stream.send(ONE, TWO, "BEGIN")
    kill_sessions(cluster, stream.database)
    assert stream.codes("SELECT 1", "ROLLBACK") == [KILLED, "ok"]
    assert stream.column("SELECT last_insert_rowid()") == ["2"]


def test_transaction_stays_open_after_or_rollback(stream):
    stream.send("BEGIN", ONE)
    assert stream.codes("INSERT OR ROLLBACK INTO t VALUES (1)") == ["SQLITE_CONSTRAINT"]
    assert not stream.is_autocommit()
    assert stream.codes(TWO, "ROLLBACK") == ["SQLITE_ERROR", "ok"]
    assert stream.column("SELECT x FROM t") == []


def test_refusals_name_the_error_that_has_rolled_back(stream):
    results = stream.send("BEGIN", ONE, "INSERT OR ROLLBACK INTO t VALUES (1)", TWO, TWO, "COMMIT")
    for result in results[2:]:
        assert "UNIQUE constraint failed: t.x" in result["error"]["message"]
    assert stream.column("SELECT x FROM t") == []


def test_statements_after_a_failed_begin_do_not_commit_alone(stream):
    codes = stream.codes("BEGIN NONSENSE", ONE, "COMMIT", TWO)
    assert codes == ["SQLITE_ERROR", "SQLITE_ABORT", "SQLITE_ABORT", "ok"]
    assert stream.codes("BEGIN NONSENSE") == ["SQLITE_ERROR"]
    assert stream.column("SELECT x FROM t") == ["2"]


@pytest.mark.parametrize("script", [{"sql_id": 9}, {"sql": "CREATE TABLE t (x); BEGIN"}])
def test_statements_after_a_script_that_has_not_reached_begin_do_not_commit(stream, script):
    codes = stream.codes({"type": "sequence", **script}, ONE, "ROLLBACK")
    assert codes[1:] == ["SQLITE_ABORT", "ok"]
    assert stream.column("SELECT x FROM t") == []


@pytest.mark.parametrize("begin", ["BEGIN", "SAVEPOINT a", f"SAVEPOINT a; {ONE}"])
@pytest.mark.parametrize("before", ["SELECT 1", "PRAGMA recursive_triggers = on"])
def test_stream_that_closes_at_once_cannot_pretend_to_begin_a_transaction(stream, before, begin):
    stream.result(before)
    script = {"type": "sequence", "sql": begin}
    assert stream.codes(script, {"type": "close"}) == ["SQL_INPUT_ERROR", "ok"]
    assert stream.codes("SAVEPOINT a", TWO, "RELEASE a", {"type": "close"}) == ["ok"] * 4


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN CONCURRENT", "/* */ SAVEPOINT a"])
def test_request_that_closes_its_own_open_transaction_fails(stream, begin):
    close, refused = {"type": "close"}, "SQL_INPUT_ERROR"
    script = {"type": "sequence", "sql": f"{ONE}; {begin}; {TWO}"}
    assert stream.codes(script, {"type": "get_autocommit"}, close) == [refused, "ok", "ok"]
    assert stream.codes(begin, TWO, "SELECT 1", close) == ["ok", "ok", refused, "ok"]

    steps = [{"stmt": {"sql": sql}} for sql in (begin, "SAVEPOINT b", TWO, "RELEASE b")]
    assert stream.codes({"type": "batch", "batch": {"steps": steps}}, close) == [refused, "ok"]
    assert stream.column("SELECT x FROM t") == ["1"]


def test_close_hides_no_error_and_no_rows_of_its_transaction(stream):
    close = {"type": "close"}
    assert stream.codes("BEGIN", ONE, ONE, close) == ["ok", "ok", "SQLITE_CONSTRAINT", "ok"]
    for begin, query in ("BEGIN IMMEDIATE", "SELECT 1"), ("BEGIN", "EXPLAIN SELECT * FROM t"):
        assert stream.codes(begin, query, close) == ["ok"] * 3

    stream.send("BEGIN", ONE, "INSERT OR ROLLBACK INTO t VALUES (1)")
    assert stream.codes("BEGIN", ONE, close) == ["ok", "SQL_INPUT_ERROR", "ok"]

    # A client ends the transaction of an earlier request so.
    stream.send("BEGIN")
    assert stream.codes(ONE, close) == ["ok", "ok"]
    assert stream.column("SELECT x FROM t") == []


def test_pragma_before_begin_defers_foreign_keys(stream):
    stream.result("CREATE TABLE child (x REFERENCES t (x))")
    steps = ["PRAGMA defer_foreign_keys = ON", "BEGIN", "INSERT INTO child VALUES (1)", ONE, "END"]
    assert stream.codes(*steps) == ["ok"] * 5


def test_stream_that_closes_after_a_failed_commit_has_no_transaction(stream):
    stream.result("CREATE TABLE child (x REFERENCES t (x) DEFERRABLE INITIALLY DEFERRED)")
    stream.send("BEGIN", "INSERT INTO child VALUES (1)")
    failed, state, _ = stream.send("COMMIT", {"type": "get_autocommit"}, {"type": "close"})
    assert failed["error"]["code"] == "SQLITE_CONSTRAINT"
    assert state["response"]["is_autocommit"]


def test_foreign_keys_can_be_switched_on_after_a_lost_session(stream, cluster):
    stream.send("PRAGMA foreign_keys = off", "BEGIN")
    kill_sessions(cluster, stream.database)
    assert stream.codes(ONE, "ROLLBACK", "PRAGMA foreign_keys = on") == [KILLED, "ok", "ok"]
    assert stream.column("PRAGMA foreign_keys") == ["1"]


def test_switching_foreign_keys_on_does_not_report_a_lost_session(stream, cluster):
    stream.result("PRAGMA foreign_keys = off")
    kill_sessions(cluster, stream.database)
    assert stream.codes("PRAGMA foreign_keys = on") == ["ok"]
    assert stream.codes(ONE) == [LOST]


@pytest.mark.parametrize("last", ["BEGIN", "SELECT 1"])
def test_probe_of_a_driver_does_not_hide_lost_settings(stream, cluster, last):
    stream.send("PRAGMA foreign_keys = off", last)
    kill_sessions(cluster, stream.database)
    probe = {"stmt": {"sql": "SELECT 1"}, "condition": {"type": "is_autocommit"}}
    stream.send({"type": "batch", "batch": {"steps": [{"stmt": {"sql": "ROLLBACK"}}, probe]}})
    assert stream.codes("DROP TABLE t") == [LOST]
    assert stream.codes(ONE) == ["ok"]


def test_failed_begin_does_not_end_a_lost_transaction(stream):
    stream.baton = "t.expired"
    assert stream.codes("BEGIN NONSENSE") == ["SQLITE_ERROR"]
    assert stream.codes(ONE) == [LOST]
    assert stream.codes("BEGIN", TWO, "COMMIT") == ["ok"] * 3
    assert stream.column("SELECT x FROM t") == ["2"]


def test_kill_ends_the_rest_of_a_request(stream, cluster, threads, until):
    codes = threads.submit(stream.codes, ENDLESS.format("max(i)"), "SELECT 1", ONE)
    until(lambda: sessions(cluster, stream.database, "active"))
    kill_sessions(cluster, stream.database)
    assert codes.result() == [KILLED] * 3
    assert stream.column("SELECT x FROM t") == []


def test_script_that_has_committed_is_not_said_to_have_had_no_effect(
    stream, cluster, threads, until
):
    other = cluster.stream(stream.database)
    queries = "SELECT count(*) FROM t;" * 400_000
    codes = threads.submit(stream.codes, {"type": "sequence", "sql": f"{ONE}; {queries} {TWO}"})
    until(lambda: other.column("SELECT x FROM t"))

    with cluster.client() as client:
        client.drop_database(stream.database)
    assert codes.result() == [UNKNOWN]


def test_malformed_body_in_a_transaction_has_an_error_for_each_request(stream):
    stream.send("BEGIN", ONE)
    bad = stream.execute("SELECT ?", args=[{"type": "text", "value": 5}])
    assert stream.codes(TWO, bad, THREE) == ["DQLITE_BAD_REQUEST"] * 3
    assert stream.codes("ROLLBACK") == ["ok"]


@pytest.mark.long
def test_waiting_transactions_do_not_keep_a_commit_out(cluster_type, tmp_path, threads, until):
    with cluster_type(tmp_path, max_connections=32) as cluster:
        holder, *waiters = (cluster.stream("app") for _ in range(5))
        holder.send("CREATE TABLE t (x)", "BEGIN IMMEDIATE")
        for waiter in waiters:
            waiter.send("BEGIN")
        waiting = [threads.submit(it.codes, ONE, "COMMIT") for it in waiters]
        until(lambda: len(sessions(cluster, "app", "active")) == len(waiters))

        assert holder.codes("COMMIT") == ["ok"]
        assert [it.result() for it in waiting] == [["ok", "ok"]] * len(waiters)


@pytest.mark.long
def test_burst_of_connections_does_not_repeat_a_relayed_write(
    cluster_type, tmp_path, threads, until
):
    with cluster_type(tmp_path, max_connections=16) as cluster, contextlib.ExitStack() as stack:
        leader = cluster.wait_for_leader()
        relayed, holder = cluster.stream("app"), cluster.stream("app", leader)
        holder.result("CREATE TABLE t (x)")
        slow = ENDLESS.format("i") + " LIMIT 1 OFFSET 5000000"
        codes = threads.submit(relayed.codes, ONE, slow)
        until(lambda: holder.column("SELECT x FROM t"))

        # These are more than all places. The leader dismisses a visitor for each further one.
        host, _, port = leader.address.rpartition(":")
        burst = [socket.create_connection((host, int(port)), 60) for _ in range(160)]
        for connection in burst:
            stack.enter_context(connection)
        with selectors.DefaultSelector() as dismissed:
            for connection in burst:
                dismissed.register(connection, selectors.EVENT_READ)
            assert dismissed.select(60)
        stack.close()

        assert codes.result() == ["ok", "ok"]
        assert holder.column("SELECT x FROM t") == ["1"]


def test_read_only_transaction_refuses_writes(stream):
    codes = stream.codes("BEGIN TRANSACTION READONLY", "PRAGMA table_info(t)", ONE, "COMMIT", TWO)
    assert codes == ["ok", "ok", "SQLITE_READONLY", "ok", "ok"]


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE"])
def test_read_only_transaction_refuses_a_query_that_writes(stream, begin):
    rows = [f"INSERT INTO f VALUES ('{word}')" for word in "ab"]
    stream.send("CREATE VIRTUAL TABLE f USING fts4(a)", *rows)

    optimize = "SELECT optimize(f) FROM f LIMIT 1"
    codes = stream.codes(f"{begin} TRANSACTION READONLY", optimize, "COMMIT")
    assert codes == ["ok", "SQLITE_READONLY", "ok"]
    assert not stream.is_stored()
    assert stream.column("SELECT count(*) FROM f_segdir") == ["2"]


def test_read_only_transaction_neither_waits_for_a_writer_nor_yields_to_a_pragma(stream, cluster):
    writer = cluster.stream(stream.database)
    writer.send("BEGIN", TWO)

    stream.send("BEGIN TRANSACTION READONLY", "PRAGMA query_only = OFF")
    writes = [ONE, "PRAGMA user_version = 1", "CREATE TEMP TABLE u (a)", "DROP TABLE t"]
    assert stream.codes(*writes) == ["SQLITE_READONLY"] * 4
    assert writer.codes("COMMIT") == ["ok"]
    assert stream.codes("COMMIT", ONE) == ["ok", "ok"]


def test_read_only_transaction_keeps_query_only_of_its_stream(stream):
    stream.send("PRAGMA query_only = ON", "BEGIN TRANSACTION READONLY", "SELECT 1", "COMMIT")
    assert stream.codes(ONE) == ["SQLITE_READONLY"]


def test_malformed_request_does_not_make_a_driver_forget_its_transaction(stream):
    stream.send("BEGIN", ONE)
    not_a_number = {"type": "float", "value": None}
    bad = stream.execute("INSERT INTO t VALUES (?)", args=[not_a_number])
    assert stream.codes(bad) == ["DQLITE_BAD_REQUEST"]
    assert stream.codes(TWO, "ROLLBACK") == ["ok", "ok"]
    assert stream.column("SELECT x FROM t") == []


@pytest.mark.parametrize(("path", "columns"), [("pipeline", "max(i)"), ("cursor", "i")])
def test_closed_connection_ends_its_statement(stream, cluster, until, path, columns):
    stream.send("BEGIN", ONE)
    request = stream.execute(ENDLESS.format(columns))
    body = {"baton": stream.baton, "requests": [request], "batch": {"steps": [request]}}
    with contextlib.closing(stream.connect()) as connection:
        connection.request("POST", f"/{stream.database}/v3/{path}", json.dumps(body))
        until(lambda: sessions(cluster, stream.database, "active"))

    until(lambda: not sessions(cluster, stream.database))
    assert stream.codes("COMMIT") == [LOST]
    assert stream.column("SELECT x FROM t") == []


def test_writer_outlasts_an_abandoned_transaction(cluster, database):
    abandoned, writer = cluster.stream(database), cluster.stream(database)
    abandoned.send("CREATE TABLE t (x)", "BEGIN", ONE)
    writer.result(TWO)

    assert abandoned.codes(THREE, "COMMIT") == [LOST, LOST]
    assert writer.column("SELECT x FROM t") == ["2"]
    metrics = cluster.metrics(cluster.leader())
    assert metrics['dqlite_http_streams_lost_total{reason="idle_in_transaction"}'] >= 1


@pytest.mark.long
def test_idle_transaction_lasts_while_nobody_waits_for_it(cluster, database):
    patient, clock, writer = (cluster.stream(name) for name in (database, "clock", "clock"))
    patient.send("CREATE TABLE t (x)", "BEGIN", ONE)

    # This transaction is younger, and expires because of its writer.
    clock.send("BEGIN", "CREATE TABLE t (x)")
    writer.result("CREATE TABLE IF NOT EXISTS u (x)")
    assert clock.codes("COMMIT") == [LOST]
    assert patient.codes("COMMIT") == ["ok"]


def test_idle_transaction_has_the_timeout_of_the_node(cluster_type, tmp_path, until):
    with cluster_type(tmp_path, 1, idle_in_transaction_timeout=0.2) as cluster:
        stream = cluster.stream("app")
        stream.send("BEGIN", "CREATE TABLE t (x)")
        until(lambda: not sessions(cluster, "app"))
        assert stream.codes("COMMIT") == [LOST]


@pytest.mark.long
@pytest.mark.parametrize("is_relayed", [False, True])
def test_waiting_writers_delay_no_other_database(cluster_type, tmp_path, until, is_relayed):
    with cluster_type(tmp_path, max_connections=32) as cluster, ThreadPoolExecutor(20) as threads:
        node = cluster.follower() if is_relayed else cluster.wait_for_leader()
        with dqlite.connect(cluster.url("app")) as conn:
            conn.execute("CREATE TABLE t (x)")
            with conn.transaction():
                conn.execute(ONE)
                # They are more than the leader has sessions for.
                writes = [threads.submit(cluster.stream("app", node).codes, TWO) for _ in range(20)]
                until(lambda: len(sessions(cluster, "app", "active")) >= 4)

                assert cluster.stream("other", node).codes("CREATE TABLE t (x)") == ["ok"]
                assert cluster.stream("app", node).column("SELECT x FROM t") == []
                assert not any(it.done() for it in writes)
        assert [it.result() for it in writes] == [["ok"]] * 20


def test_client_that_leaves_as_it_gets_the_lock_keeps_no_transaction(cluster, database, until):
    stream = cluster.stream(database, cluster.wait_for_leader())
    body = json.dumps({"requests": [stream.execute("BEGIN IMMEDIATE")]})

    with dqlite.connect(cluster.url(database)) as holder:
        holder.execute("BEGIN IMMEDIATE")
        with contextlib.closing(stream.connect()) as connection:
            connection.request("POST", f"/{database}/v3/pipeline", body)
            until(lambda: sessions(cluster, database, "active"))

        # The waiter gets the lock before it looks at its socket again.
        holder.execute("ROLLBACK")
    until(lambda: not sessions(cluster, database))


def test_dropped_database_does_not_fail_the_next_stream(stream, cluster):
    with cluster.client() as client:
        client.drop_database(stream.database)
    assert stream.codes("CREATE TABLE t (x)") == ["ok"]


@pytest.mark.long
def test_new_leader_fails_only_transactions(own_cluster):
    leader = own_cluster.leader()
    streams = [own_cluster.stream("app", node) for node in own_cluster.nodes]
    for number, stream in enumerate(streams):
        stream.result(f"INSERT INTO t VALUES ({10 + number})")
    transaction = own_cluster.stream("app")
    transaction.send("BEGIN", ONE)

    own_cluster.flip_leader()
    assert [it.column("SELECT last_insert_rowid()") for it in streams] == [["1"], ["2"], ["3"]]
    assert transaction.codes(TWO, "ROLLBACK") == [LOST, "ok"]
    for number, stream in enumerate(streams):
        stream.result(f"INSERT INTO t VALUES ({20 + number})")

    transaction = own_cluster.stream("app", leader)
    transaction.send("BEGIN", ONE)
    own_cluster.kill()
    assert transaction.codes(TWO) == [LOST]
    assert transaction.codes("COMMIT", THREE) == [LOST, "ok"]
    assert transaction.column("SELECT x FROM t WHERE x < 10") == ["3"]


@pytest.mark.long
def test_write_reaches_the_successor_after_a_long_wait_for_the_lock(own_cluster, threads, until):
    with dqlite.connect(own_cluster.url("app")) as holder, own_cluster.client() as client:
        holder.execute("BEGIN IMMEDIATE")
        codes = threads.submit(own_cluster.stream("app").codes, TWO)
        until(lambda: sessions(own_cluster, "app", "active"))

        time.sleep(9)  # with the drain, this is longer than a node searches for the leader
        client.transfer(own_cluster.follower().id)
        assert codes.result() == ["ok"]


def test_stopping_follower_answers_the_request_that_it_has_relayed(own_cluster, threads, until):
    follower = own_cluster.follower()
    holder = own_cluster.stream("app", own_cluster.leader())
    holder.send("BEGIN", ONE)
    codes = threads.submit(own_cluster.stream("app", follower).codes, TWO)
    until(lambda: len(sessions(own_cluster, "app")) == 2)

    stopped = threads.submit(follower.stop)
    time.sleep(1.5)  # longer than a node waits for its clients after it has closed their sockets
    assert holder.codes("COMMIT") == ["ok"]
    assert codes.result() == ["ok"]
    stopped.result()


def test_follower_does_not_call_the_transaction_of_a_broken_cursor_lost(own_cluster):
    stream = own_cluster.stream("app")
    stream.send("BEGIN", ONE)
    body = {"baton": stream.baton, "batch": {"steps": [{"stmt": {"sql": ENDLESS.format("i")}}]}}

    # The follower cannot tell this from a broken link to a leader that keeps the stream.
    with contextlib.closing(stream.connect()) as connection:
        connection.request("POST", "/app/v3/cursor", json.dumps(body))
        response = connection.getresponse()
        assert json.loads(response.readline())["baton"]
        own_cluster.kill()
        error = json.loads(response.read().splitlines()[-1])["error"]

    assert error["code"] == UNKNOWN
    assert "ROLLBACK" in error["message"]


def test_rowid_of_an_insert_with_returning_can_conflict(stream, cluster):
    other = cluster.stream(stream.database)
    upsert = "INSERT INTO t VALUES (1) ON CONFLICT DO UPDATE SET x = x RETURNING x"
    for client in stream, other:
        client.result("BEGIN CONCURRENT")
        assert client.result(upsert)["last_insert_rowid"]

    # The second upsert would return the same row, but insert none.
    assert stream.codes("COMMIT") == ["ok"]
    assert other.codes("COMMIT") == ["SQLITE_BUSY"]


def test_inserts_with_returning_commit_their_rowids(stream, cluster):
    other = cluster.stream(stream.database)
    rowids = []
    for client, insert in (stream, ONE), (other, TWO):
        client.send("BEGIN CONCURRENT", "SELECT 1")
        rowids.append(client.result(f"{insert} RETURNING x")["last_insert_rowid"])

    assert other.codes("COMMIT") == stream.codes("COMMIT") == ["ok"]
    assert stream.column("SELECT rowid FROM t ORDER BY x") == rowids


@pytest.mark.long
def test_frozen_leader_leaves_only_commits_unknown(own_cluster, threads):
    follower = own_cluster.follower()
    streams = [own_cluster.stream("app", follower) for _ in range(4)]
    writer, committer, inserter, reader = streams
    committer.send("BEGIN CONCURRENT", ONE)
    inserter.send("BEGIN CONCURRENT", TWO)

    # Requests that wait together leave as many idle connections to the leader.
    with dqlite.connect(own_cluster.url("app")) as conn, conn.transaction():
        conn.execute("DELETE FROM t")
        waiting = [own_cluster.stream("app", follower) for _ in streams]
        waiting = [threads.submit(it.result, "DELETE FROM t") for it in waiting]
        while len(sessions(own_cluster, "app", "active")) < len(streams):
            assert not any(it.done() for it in waiting)
    for request in waiting:
        request.result()

    own_cluster.pause()
    requests = [THREE, "COMMIT", THREE, "SELECT 1"]
    answers = threads.map(lambda stream, sql: stream.codes(sql), streams, requests)
    assert list(answers) == [[UNKNOWN], [UNKNOWN], [LOST], ["ok"]]
    assert not any(it.is_stored() for it in (writer, committer, reader))
    assert writer.codes("SELECT last_insert_rowid()") == ["SQLITE_ERROR"]
    assert inserter.codes("COMMIT") == [LOST]
    assert own_cluster.metrics(follower)["dqlite_http_unknown_outcomes_total"] == 2


@pytest.mark.long
def test_without_a_leader_only_requests_without_a_baton_get_503(own_cluster, threads, until):
    survivor = own_cluster.follower()
    fresh, transaction = own_cluster.stream("app", survivor), own_cluster.stream("app", survivor)
    transaction.send("BEGIN", ONE)
    for node in own_cluster.nodes:
        if node is not survivor:
            own_cluster.pause(node)
    until(lambda: fresh.post(None, "/readyz", method="GET")[0] == 503)

    refused = threads.submit(fresh.post, {"requests": [fresh.execute(TWO)]})
    assert transaction.codes(TWO) == [LOST]
    assert transaction.baton is not None
    status, body = refused.result()
    assert (status, json.loads(body)["code"]) == (503, "DQLITE_UNAVAILABLE")


@pytest.mark.long
def test_spare_follows_the_leader_without_waiting_for_its_round(cluster_type, tmp_path, until):
    with cluster_type(tmp_path, 4, standbys=0, roles_interval=3600) as cluster:
        spare = until(lambda: [node for node in cluster.nodes if node.role == "spare"])
        stream = cluster.stream("app", spare[0])
        stream.result("CREATE TABLE t (x)")
        cluster.flip_leader()
        stream.result(ONE)
