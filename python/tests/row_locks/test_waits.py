"""How a wait for a row ends, and what it tells about itself."""

from __future__ import annotations

import json
import traceback
import urllib.request

import pytest

import dqlite
from dqlite import codes

from .database import BEGIN, add, numbers

ENDLESS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x FROM c) SELECT count(*) FROM c"


def text_of(error):
    return "".join(traceback.format_exception_only(error))


@pytest.fixture
def metric(web_addresses):
    """Returns the sum of a metric over its labels."""

    def read(name):
        with urllib.request.urlopen(f"http://{web_addresses['admin_address']}/metrics") as page:
            lines = [it for it in page.read().decode().splitlines() if it.startswith(name)]
        assert lines, f"there is no metric {name}"
        return sum(float(line.rpartition(" ")[2]) for line in lines)

    return read


@pytest.mark.parametrize("busy_timeout", [0, 0.05])
def test_timeout_names_the_holder_and_leaves_the_transaction_open(db, busy_timeout):
    db.begin(add(3))
    holder = db.begin(add(1))
    waiter = db.begin("INSERT INTO log (v) VALUES ('kept')", busy_timeout=busy_timeout)

    with pytest.raises(dqlite.BusyError) as caught:
        waiter.execute("UPDATE t SET v = 0 WHERE id = 1")
    assert caught.value.code == codes.SQLITE_BUSY
    assert f"session {db.session_of(holder).id} " in text_of(caught.value)

    holder.commit()
    db.conn.execute(add(1))
    waiter.commit()
    assert (db.values(), db.values("log")) == ([12, 20, 30], ["kept"])


def test_timeout_frees_the_rows_that_its_statement_has_taken(db):
    db.begin(add(2))
    waiter = db.begin(busy_timeout=0.05)
    with pytest.raises(dqlite.BusyError):
        waiter.execute("UPDATE t SET v = 0")

    db.conn.execute(add(1))
    waiter.commit()
    assert db.values() == [11, 20, 30]


def test_timeout_of_the_whole_lock_names_the_holder_and_lets_others_go_on(db):
    holder = db.begin(add(1))
    with pytest.raises(dqlite.BusyError) as caught:
        db.connect(busy_timeout=0.05).execute("BEGIN IMMEDIATE")

    assert f"session {db.session_of(holder).id} " in text_of(caught.value)
    assert not db.is_wholly_locked()


def test_deadlock_names_the_other_session_and_is_counted(db, server, metric, until):
    before = server.status()["totals"]["deadlocks"]
    first, second = db.begin(add(1)), db.begin(add(2, 5))
    waiting = db.start_waiting(first.execute, add(2), behind=second)
    assert db.session_of(first).waits_for == db.session_of(second).id

    with pytest.raises(dqlite.BusyError, match="database is locked: deadlock") as caught:
        second.execute(add(1, 5))
    assert caught.value.code == codes.SQLITE_BUSY_SNAPSHOT
    assert str(db.session_of(first).id) in text_of(caught.value)

    # The victim has lost its rows before it says ROLLBACK, and cannot go on without them.
    waiting.result()
    first.commit()
    with pytest.raises(dqlite.OperationalError):
        second.execute(add(3))
    second.rollback()

    assert db.values() == [11, 21, 30]
    assert server.status()["totals"]["deadlocks"] == before + 1
    until(lambda: metric("dqlite_deadlocks_total") == before + 1)


def test_metrics_count_each_reason_for_the_whole_lock(db, server, metric, until):
    before = server.status()["whole_locks"]
    db.begin(add(1), "CREATE TABLE more (x)", "CREATE TABLE most (x)").commit()

    after = server.status()["whole_locks"]
    (reason,) = (it for it in after if after[it] != before.get(it, 0))
    assert after[reason] == before.get(reason, 0) + 1
    until(lambda: metric(f'dqlite_whole_locks_total{{reason="{reason}"}}') == after[reason])
    assert metric("dqlite_failed_replays_total") == 0


def test_freed_row_goes_to_its_oldest_waiter(db):
    holder, first, second = db.begin(add(1)), db.begin(), db.begin()
    doubled = db.start_waiting(first.execute, "UPDATE t SET v = v * 2 WHERE id = 1", behind=holder)
    added = db.start_waiting(second.execute, add(1), behind=holder)

    holder.commit()
    doubled.result()
    first.commit()
    added.result()
    second.commit()
    assert db.values() == [23, 20, 30]


@pytest.mark.parametrize("ending", ["kill", "disconnect"])
def test_ended_holder_frees_its_rows(db, ending):
    holder = db.begin(add(1, 5), add(2, 5))
    waiting = db.start_waiting(db.conn.execute, add(1), behind=holder)

    if ending == "kill":
        db.end_session(holder, kill=True)
        with pytest.raises(dqlite.SessionKilledError):
            holder.commit()
    else:
        holder.close()

    waiting.result()
    assert db.values() == [11, 20, 30]


def test_idle_holder_is_ended_and_its_waiter_is_not(db, server):
    holder = db.begin(add(1, 5))
    waiting = db.start_waiting(db.conn.execute, add(1), behind=holder)

    server.set(idle_in_transaction_timeout=0.1)
    try:
        waiting.result()
    finally:
        server.set(idle_in_transaction_timeout=300)

    with pytest.raises(dqlite.OperationalError, match="idle_in_transaction_timeout"):
        holder.commit()
    assert db.values() == [11, 20, 30]


def test_long_query_of_a_holder_stops_no_writer_and_can_be_cancelled(db, until):
    holder = db.begin(add(1, 5))
    waiting = db.start_waiting(db.connect().execute, add(1), behind=holder)
    query = db.start(holder.fetchval, f"{ENDLESS}, t")
    until(lambda: "RECURSIVE" in db.session_of(holder).statement)
    db.conn.execute(add(2))

    db.end_session(holder, kill=False)
    assert query.exception().code == codes.SQLITE_INTERRUPT
    holder.rollback()
    waiting.result()
    assert db.values() == [11, 21, 30]


@pytest.mark.parametrize("ending", ["kill", "cancel", "interrupt"])
@pytest.mark.parametrize("sql", [add(1, 5), "CREATE TABLE more (x)"], ids=["row", "whole"])
def test_ended_waiter_leaves_the_queue(db, sql, ending):
    holder, waiter = db.begin(add(1)), db.begin(add(2, 5))
    waiting = db.start_waiting(waiter.execute, sql, behind=holder)

    if ending == "interrupt":
        waiter.interrupt()
    else:
        db.end_session(waiter, kill=ending == "kill")
    with pytest.raises(dqlite.SessionKilledError if ending == "kill" else dqlite.OperationalError):
        waiting.result()
    waiter.rollback()

    db.begin(add(2)).commit()
    holder.commit()
    db.conn.execute(add(1))
    assert db.values() == [12, 21, 30]


def test_waiter_that_disconnects_frees_its_rows(db, relay):
    holder = db.begin(add(1))
    with dqlite.connect(relay, database=db.name, busy_timeout=50) as waiter:
        waiter.execute(BEGIN)
        waiter.execute(add(2, 5))
        waiting = db.start_waiting(waiter.execute, add(1, 5), behind=holder)
        relay.cut()
        assert isinstance(waiting.exception(), dqlite.OperationalError)

    db.conn.execute(add(2))
    holder.commit()
    assert db.values() == [11, 21, 30]


@pytest.mark.parametrize("is_in_transaction", [True, False])
def test_no_returned_row_leaves_before_its_statement_has_all_locks(db, is_in_transaction):
    db.conn.execute(f"INSERT INTO log SELECT i, 0 FROM {numbers(1, 300)}")
    holder = db.begin("UPDATE log SET v = 5 WHERE id = 300")
    waiter = db.begin() if is_in_transaction else db.connect()

    # The result needs many messages, and `execute` returns with the first.
    sql = "UPDATE log SET v = v + 1 RETURNING v, zeroblob(2000)"
    waiting = db.start_waiting(waiter.execute, sql, behind=holder)
    holder.commit()

    assert [v for v, _ in waiting.result()] == [1] * 299 + [6]
    waiter.commit()
    assert db.values("log") == [1] * 299 + [6]


def test_streams_over_http_hold_rows_and_wait_for_them(db, web_addresses):
    def send(baton, *statements):
        """Return the next baton, and the first column of the last result."""
        requests = [{"type": "execute", "stmt": {"sql": sql}} for sql in statements]
        body = json.dumps({"baton": baton, "requests": requests}).encode()
        url = f"http://{web_addresses['http_address']}/{db.name}/v3/pipeline"
        with urllib.request.urlopen(url, body, timeout=60) as response:
            answer = json.load(response)
        assert all(it["type"] == "ok" for it in answer["results"]), answer
        rows = answer["results"][-1]["response"]["result"]["rows"]
        return answer["baton"], [int(row[0]["value"]) for row in rows]

    holder = db.begin(add(2, 5))
    assert send(None, f"{add(1)} RETURNING v")[1] == [11]

    every_row = "UPDATE t SET v = v + 1 RETURNING v"
    waiting = db.start_waiting(send, None, BEGIN, every_row, behind=holder)
    holder.commit()
    baton, returned = waiting.result()
    assert returned == [12, 26, 31]

    db.conn.execute("INSERT INTO t VALUES (4, 40)")
    send(baton, "COMMIT")
    assert db.values() == [12, 26, 31, 40]


@pytest.mark.parametrize("function", ["DQLITE_LOCK", "dqlite_is_locked"])
def test_query_that_would_lock_nothing_is_refused(db, function):
    conn = db.begin(add(1))
    with pytest.raises(dqlite.OperationalError, match="has locked no row"):
        conn.fetch(f"SELECT v FROM t WHERE {function}('update', 't', 'id', id)")
