"""An operator sees what clients do, and ends it."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest

import dqlite
import dqlite.aio
from dqlite import wire
from dqlite.django import _schedules
from dqlite.testing import free_addresses

ENDLESS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) SELECT count(*) FROM c"
TICK = {"payload": None, "every": 3600, "offset": 0, "cron": None, "zone": None}


@pytest.fixture
def threads():
    with ThreadPoolExecutor() as executor:
        yield executor


@pytest.fixture
def node(threads, tmp_path):
    """A node with the table t. It stops before the threads are awaited."""
    address, admin = free_addresses(2)
    with dqlite.Node(address, tmp_path / "n", admin_address=admin, max_connections=16) as node:
        node.wait_ready()
        with node.connect("app") as conn:
            conn.execute("CREATE TABLE t (x)")
        yield node


@pytest.fixture
def session(node, until):
    """Waits until a session of an application has these fields."""

    def find(application, **fields):
        wanted = {"application": application, **fields}.items()
        sessions = dqlite.Client(node.address).sessions()
        return next((one for one in sessions if wanted <= one._asdict().items()), None)

    return lambda application, **fields: until(lambda: find(application, **fields))


def page(node, path):
    with urllib.request.urlopen(f"{node.status()['node']['admin']}/{path}", timeout=30) as answer:
        return answer.read().decode()


def test_holder_of_a_wanted_row_is_listed_first(node, session, run, threads):
    with (
        node.connect("app", name="import") as holder,
        node.connect("app", name="shop", busy_timeout=3600) as writer,
    ):
        holder.execute("INSERT INTO t VALUES (1)")
        with holder.transaction("read_committed"):
            holder.execute("UPDATE t SET x = 2")
            write = threads.submit(writer.execute, "UPDATE t SET x = 3")
            session("shop", waits_for=session("import").id)

            holder.execute("SELECT 1")  # the waiter has now been in its state for longer
            _header, first, *_others = run("sessions", node.address).stdout.splitlines()
        write.result()

    assert " import " in first
    assert " holds rows " in first


def test_blocked_cluster_names_the_holder_until_it_is_killed(node, session, run, threads, until):
    with (
        node.connect("app", name="reports") as holder,
        node.connect("app", name="shop", busy_timeout=50) as writer,
    ):
        holder.execute("BEGIN IMMEDIATE")
        holder.execute("INSERT INTO t AS forgotten VALUES ('private')")
        write = threads.submit(writer.execute, "INSERT INTO t VALUES (?)", 2)
        held = session("reports", state="idle in transaction", holds_lock=True)
        session("shop", state="active", waits_for=held.id)
        assert held.statement == "INSERT INTO t AS forgotten VALUES (?)"
        assert held.age >= held.transaction_age >= held.state_age

        until(lambda: "writers_blocked" in page(node, "events"))
        status = run("cluster", "status", node.address)
        assert status.returncode == 1
        assert f"`dqlite kill {node.address} {held.id}`" in status.stdout
        assert f'session="{held.id}",application="reports"' in page(node, "metrics")
        assert f"waits for {held.id}" in run("sessions", node.address).stdout
        listed = run("sessions", node.address, "--json").stdout
        assert json.loads(listed)[0]["id"] == held.id
        assert "private" not in listed + page(node, "status") + page(node, "events")

        assert run("cancel", node.address, str(held.id)).returncode == 1
        assert run("kill", node.address, str(held.id)).returncode == 0
        write.result()
        with pytest.raises(dqlite.Error):
            holder.execute("COMMIT")
        assert writer.fetchval("SELECT group_concat(x) FROM t") == "2"
        assert run("cluster", "status", node.address).returncode == 0
        assert "has a session" in run("kill", node.address, str(held.id)).stderr


def test_renewals_are_no_blocked_writers(node, run, threads, until):
    def are_renewing():
        sessions = dqlite.Client(node.address).sessions()
        active = [it for it in sessions if it.state == "active"]
        return {it.database for it in active} == {"guarded", "lease", "job", "listing"}

    with contextlib.ExitStack() as stack:

        def connect(database):
            return stack.enter_context(node.connect(database, busy_timeout=50))

        # Each of these has the write lock for which its own renewals wait.
        lease = stack.enter_context(connect("guarded").lease("l", ttl=0.4))
        stack.enter_context(lease.transaction())

        conn = connect("lease")
        stack.enter_context(conn.lease("l", ttl=0.4))
        stack.enter_context(conn.transaction())

        conn = connect("job")
        conn.queue("q").put("x")
        stack.enter_context(conn.queue("q", ttl=0.4).get())
        stack.enter_context(conn.transaction())

        worker, wanted = connect("listing"), {"tick": TICK}
        queue = worker.queue("q")
        _schedules.store(worker, queue, wanted)
        _schedules.renew(worker, queue, wanted)
        stack.enter_context(connect("listing").transaction())
        threads.submit(_schedules.renew, worker, queue, wanted)

        # This writer begins to wait after the renewals, so it would be reported after them.
        until(are_renewing)
        writer = connect("app")
        with connect("app").transaction():
            write = threads.submit(writer.execute, "INSERT INTO t VALUES (1)")
            until(lambda: "writers_blocked" in page(node, "events"))

            assert [it["holder"]["database"] for it in node.status()["blocked"]] == ["app"]
            assert page(node, "events").count("writers_blocked") == 1
            assert page(node, "metrics").count("dqlite_writers_blocked_seconds{") == 1
            assert run("sessions", node.address).stdout.count("waits for") == 1
        write.result()


def test_sessions_show_what_the_open_transaction_has_written(node, run):
    def progress():
        (listed,) = json.loads(run("sessions", node.address, "--json").stdout)
        return listed["written_bytes"] >> 20, listed["replicated_bytes"]

    with node.connect("app") as conn:
        for end in ("ROLLBACK", "COMMIT"):
            conn.execute("BEGIN")
            conn.execute("INSERT INTO t VALUES (zeroblob(4000000))")
            assert progress() == (3, None)
            assert "3 MiB written" in run("sessions", node.address).stdout

            conn.execute(end)
            assert progress() == (0, None)


@pytest.mark.parametrize("command", ["cancel", "kill"])
def test_statement_ends_and_is_not_sent_again(node, session, run, threads, command):
    with node.connect("app", name="report", timeout=None) as conn:
        query = threads.submit(conn.fetchval, ENDLESS)
        active = session("report", state="active")
        assert run(command, node.address, str(active.id)).returncode == 0
        with pytest.raises(dqlite.Error, match="cancelled by an administrator"):
            query.result(timeout=30)
        assert conn.fetchval("SELECT 7") == 7
        assert "active" not in run("sessions", node.address).stdout


def test_kill_ends_a_session_whose_client_reads_no_rows(node, session, run):
    rows = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x FROM c) SELECT zeroblob(1e5) FROM c"
    with node.connect("app", name="report", timeout=None) as conn:
        cursor = conn.cursor()
        cursor.execute(rows)
        active = session("report", state="active")
        assert run("kill", node.address, str(active.id)).returncode == 0
        with pytest.raises(dqlite.SessionKilledError):
            cursor.fetchall()


@pytest.mark.long
def test_kill_is_never_taken_for_a_lost_client(node, threads):
    """The kill must fall into the microseconds in which the statement looks at its socket."""
    client = dqlite.Client(node.address)
    host, _, port = node.address.rpartition(":")
    with (
        node.connect("app", timeout=None) as conn,
        socket.create_connection((host, int(port)), 30) as operator,
    ):
        operator.sendall(wire.encode("HANDSHAKE", version=1))
        for _ in range(300):
            query = threads.submit(conn.fetchval, ENDLESS)
            operator.sendall(wire.encode("END_SESSION", id=endless_session(client), kill=1))
            assert operator.recv(4096)
            with pytest.raises(dqlite.Error, match="cancelled by an administrator"):
                query.result(timeout=30)


def endless_session(client):
    """Waits for the statement without a pause."""
    deadline = time.monotonic() + 45
    while time.monotonic() < deadline:
        for one in client.sessions():
            if one.state == "active" and "RECURSIVE" in (one.statement or ""):
                return one.id
    pytest.fail("the statement has not begun")


def test_cancel_ends_waits_for_the_lock_and_for_a_function(node, session, run, threads):
    returns = threading.Event()
    with (
        node.connect("app", name="holder") as holder,
        node.connect("app", name="writer", busy_timeout=50) as writer,
    ):
        holder.create_function("stuck", 0, lambda: returns.wait(50))
        call = threads.submit(holder.execute, "INSERT INTO t VALUES (stuck())")
        held = session("holder", holds_lock=True)
        write = threads.submit(writer.execute, "INSERT INTO t VALUES (1)")
        waiting = session("writer", waits_for=held.id)
        assert run("cancel", node.address, str(waiting.id)).returncode == 0
        with pytest.raises(dqlite.Error, match="cancelled by an administrator"):
            write.result(timeout=30)
        assert run("cancel", node.address, str(held.id)).returncode == 0
        writer.execute("INSERT INTO t VALUES (2)")
        returns.set()
        with pytest.raises(dqlite.Error):
            call.result(timeout=30)
        assert writer.fetchval("SELECT group_concat(x) FROM t") == "2"


def test_sessions_are_listed_and_killed_at_the_connection_limit(node, run):
    connections = [node.connect("app", name=f"{'ü' * 99}\0") for _ in range(16)]
    with pytest.raises(dqlite.Error, match="too many connections"):
        node.connect("app", connect_timeout=0.3)
    sessions = json.loads(run("sessions", node.address, "--json").stdout)
    assert [one["application"] for one in sessions] == ["ü" * 32] * 16
    assert run("kill", node.address, str(sessions[0]["id"])).returncode == 0
    for conn in [node.connect("app"), *connections]:
        conn.close()


def test_new_timeouts_reach_work_that_has_begun(node, session, threads):
    with (
        node.connect("app", name="holder") as holder,
        node.connect("app", name="report", timeout=None, busy_timeout=40) as conn,
    ):
        query = threads.submit(conn.fetchval, ENDLESS)
        session("report", state="active")
        node.set(statement_timeout=0.1)
        with pytest.raises(dqlite.Error, match="statement_timeout"):
            query.result(timeout=30)
        node.set(statement_timeout=0)
        holder.execute("BEGIN IMMEDIATE")
        node.set(idle_in_transaction_timeout=0.1)
        conn.execute("INSERT INTO t VALUES (1)")
        with pytest.raises(dqlite.Error, match="idle_in_transaction_timeout"):
            holder.execute("COMMIT")


def test_statements_that_differ_in_values_count_together(node, run):
    with node.connect("app") as conn, node.connect("app", busy_timeout=0.2) as writer:
        conn.execute("INSERT INTO t VALUES (1), (2), (3)")
        conn.execute("INSERT INTO t VALUES (?)", 4)
        for least in (1, 3):
            conn.fetch(f"SELECT x FROM t WHERE x > {least}")
        conn.execute("BEGIN IMMEDIATE")
        with pytest.raises(dqlite.BusyError):
            writer.execute("DELETE FROM t")
    listed = json.loads(run("statements", node.address, "--json").stdout)
    totals = {one["statement"]: one for one in listed}
    for statement in ("INSERT INTO t VALUES (?)", "SELECT x FROM t WHERE x > ?"):
        assert [totals[statement][name] for name in ("calls", "errors", "rows")] == [2, 0, 4]
    refused = totals["DELETE FROM t"]
    assert refused["errors"] == refused["calls"]
    assert refused["time_s"] >= refused["lock_wait_s"] > 0.1
    assert "DELETE FROM t" in run("statements", node.address).stdout


def test_sessions_of_the_members_that_answer_are_listed_without_a_leader(own_trio, run):
    first, *others = own_trio.nodes
    with dqlite.connect(f"dqlite://{first.address}/app?application_name=shop") as conn:
        conn.execute("CREATE TABLE t (x)")
        assert "shop" in run("sessions", others[0].address).stdout
    with first.connect("app", consistency="local", name="reader") as reader:
        reader.fetch("SELECT 1")
        sessions = asyncio.run(dqlite.aio.Client(others[0].address).sessions())
        assert [one.node for one in sessions if one.application == "reader"] == [first.address]
        for other in others:
            own_trio.pause(other)
        listed = run("sessions", first.address)
        for other in others:
            own_trio.resume(other)
    assert "reader" in listed.stdout
    assert listed.stderr.count("is left out") == 2


def test_lock_of_a_former_leadership_has_no_holder(own_trio):
    with (
        dqlite.Client(own_trio.addresses) as client,
        dqlite.connect(client, database="app", name="before") as before,
    ):
        before.execute("BEGIN IMMEDIATE")
        client.transfer()
        with dqlite.connect(client, database="app", name="after") as after:
            after.execute("BEGIN IMMEDIATE")
            assert [it.application for it in client.sessions() if it.holds_lock] == ["after"]
