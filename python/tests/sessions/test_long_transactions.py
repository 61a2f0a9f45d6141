"""What its own client and other clients learn about a long transaction."""

from __future__ import annotations

import asyncio
import re
import socket
import threading
import time
import traceback

import pytest

import dqlite
import dqlite.aio
from dqlite import wire

FILL = "INSERT INTO t VALUES (zeroblob(4000000))"


@pytest.fixture
def holder(server, database):
    """A connection whose open transaction has written 3 MiB."""
    with server.connect(database, name="migration") as conn:
        conn.execute("CREATE TABLE t (x)")
        conn.execute("BEGIN IMMEDIATE")
        conn.execute(FILL)
        yield conn


def test_locked_database_keeps_its_message_and_names_the_holder(holder, server, database):
    sessions = dqlite.Client(server.address).sessions()
    (held,) = [it for it in sessions if it.holds_lock and it.database == database]
    with (
        server.connect(database, busy_timeout=0) as writer,
        pytest.raises(dqlite.BusyError) as caught,
    ):
        writer.execute("DELETE FROM t")

    error = caught.value
    assert (str(error), error.raw_message) == ("database is locked", "database is locked")
    assert re.search(
        rf'session {held.id} \("migration" at {held.peer}\) holds the write lock; '
        r"its transaction began [\d.]+ s ago \(idle in transaction, 3 MiB written\)",
        "".join(traceback.format_exception(error)),
    )


def test_time_with_the_lock_leaves_out_the_holders_own_wait(holder, server, database, until):
    with (
        server.connect(database, busy_timeout=50) as second,
        server.connect(database, busy_timeout=0) as third,
        dqlite.Client(server.address) as client,
    ):
        waiting = threading.Thread(target=second.execute, args=["BEGIN IMMEDIATE"])
        waiting.start()
        until(lambda: any(it.waits_for for it in client.sessions()))
        time.sleep(0.4)
        holder.execute("ROLLBACK")
        waiting.join()

        time.sleep(0.1)
        with pytest.raises(dqlite.BusyError) as caught:
            third.execute("DELETE FROM t")

    (note,) = caught.value.__notes__
    age, held = re.search(r"began (\S+) s ago .* has had the lock for (\S+) s", note).groups()
    assert 0.1 <= float(held) < float(age) - 0.2


def test_other_clients_get_the_message_of_sqlite(holder, server, database):
    host, _, port = server.address.rpartition(":")
    with socket.create_connection((host, int(port)), timeout=30) as client:
        client.sendall((1).to_bytes(8, "little"))
        client.sendall(wire.encode("OPEN", name=database))
        client.sendall(wire.encode("EXEC_SQL", sql="PRAGMA dqlite_busy_timeout = 0"))
        client.sendall(wire.encode("EXEC_SQL", sql="DELETE FROM t"))

        heard = b""
        while not (b"locked" in heard and heard.endswith(b"\0")):
            heard += (data := client.recv(4096))
            assert data

    assert wire.decode(heard)[-1].fields["message"] == "database is locked"


def commit_in_thread(relay, database, delay):
    with dqlite.connect(relay, database=database) as conn:
        conn.execute("BEGIN")
        conn.execute("INSERT INTO t VALUES (1)")
        delay()
        conn.execute("COMMIT", timeout=0.1)


def commit_in_task(relay, database, delay):
    async def commit():
        async with await dqlite.aio.connect(relay, database=database) as conn:
            await conn.execute("BEGIN")
            await conn.execute("INSERT INTO t VALUES (1)")
            delay()
            await conn.execute("COMMIT", timeout=0.1)

    asyncio.run(commit())


@pytest.mark.parametrize("commit", [commit_in_thread, commit_in_task])
def test_commit_that_times_out_waits_for_its_outcome(conn, relay, database, commit):
    conn.execute("CREATE TABLE t (x)")
    resume = threading.Timer(1.3, relay.flows.set)

    def delay():
        relay.flows.clear()
        resume.start()

    # The COMMIT and its INTERRUPT arrive together, so the node may choose either outcome.
    try:
        commit(relay, database, delay)
        outcome = "committed"
    except dqlite.OperationalError as error:
        outcome = str(error.outcome)
    resume.join()

    stored = conn.fetchval("SELECT count(*) FROM t")
    assert (outcome, stored) in {("committed", 1), ("refused", 0)}
