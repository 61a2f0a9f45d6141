"""Holders of rows while the leader changes."""

from __future__ import annotations

import contextlib
import random
import threading
from concurrent import futures

import pytest

import dqlite
from dqlite.testing import Cluster

from .database import BEGIN, Database, add, numbers

pytestmark = pytest.mark.cluster


@pytest.fixture
def db(trio, database, until):
    with contextlib.closing(Database(trio.addresses, database, until)) as db:
        yield db


@pytest.mark.parametrize("arrives", [True, False], ids=["committed", "absent"])
def test_commit_whose_reply_is_lost_learns_its_outcome(db, failing_relay, arrives):
    bystander = db.begin("INSERT INTO log (v) VALUES ('lost')")
    failing_relay.before_loss = lambda: (bystander.close(), db.client.transfer())

    with dqlite.connect(failing_relay.url(db.name)) as conn:
        conn.execute(BEGIN)
        conn.execute(add(1))
        db.force_replay()

        failing_relay.lose(b"COMMIT", arrives=arrives)
        if arrives:
            conn.commit()
        else:
            with pytest.raises(dqlite.OperationalError) as caught:
                conn.commit()
            assert not isinstance(caught.value, dqlite.OutcomeUnknownError)

    assert (db.values(), db.values("log")) == ([10 + arrives, 20, 30], [])


@pytest.mark.long
def test_drain_waits_for_all_holders_and_their_waits(db):
    leader = db.client.leader()
    first, second = db.begin(add(1)), db.begin(add(2))
    waiting = db.start_waiting(second.execute, add(1), behind=first)

    # A payment takes longer than a drain waits for a transaction that has only read.
    transfer = db.start(db.client.transfer)
    with pytest.raises(TimeoutError):
        transfer.result(timeout=1.5)

    first.execute(add(3))
    first.commit()
    waiting.result()
    second.commit()
    transfer.result()

    assert db.client.leader() != leader
    assert db.values() == [12, 21, 31]


@pytest.mark.long
def test_holder_that_outlasts_a_drain_has_no_lock_when_its_node_leads_again(db):
    leader = db.client.leader()
    holder = db.begin(add(1, 5))
    db.client.transfer()
    db.conn.execute(add(1))

    db.client.transfer(leader.id)
    db.conn.execute(add(1))
    with pytest.raises(dqlite.OperationalError, match="rolled back, so run it again"):
        holder.commit()
    assert db.values() == [12, 20, 30]


@pytest.mark.long
def test_query_waits_for_the_commit_that_a_write_of_its_transaction_has_seen(tmp_path, until):
    # With this latency, the leader outlasts the pause of its followers.
    with (
        Cluster(tmp_path, network_latency_ms=1000) as cluster,
        contextlib.closing(Database(cluster.addresses, "app", until)) as db,
    ):
        leader = cluster.wait_for_leader()
        first, second = db.begin(add(1)), db.begin()
        waiting = db.start_waiting(second.execute, add(1), behind=first)

        # The commit frees its row, and stays in flight.
        followers = [cluster.pause(node) for node in cluster.nodes if node is not leader]
        commit = db.start(first.commit)
        waiting.result()

        # After a statement that has failed half-way, the query needs a replay. A violated
        # constraint would itself wait for the commit.
        with pytest.raises(dqlite.DatabaseError, match="mismatch"):
            second.execute("INSERT INTO t VALUES (4, 0), ('text', 0)")
        query = db.start(db.values, "t", second)
        futures.wait([query], timeout=0.3)

        for node in followers:
            cluster.resume(node)
        commit.result()
        assert query.result() == [12, 20, 30]


def test_killed_leader_ends_holders_and_waiters(own_trio, until):
    with contextlib.closing(Database(own_trio.addresses, "app", until)) as db:
        holder, waiter = db.begin(add(1, 5)), db.begin(add(2, 5))
        waiting = db.start_waiting(waiter.execute, add(1, 5), behind=holder)
        own_trio.kill_leader()

        assert isinstance(waiting.exception(), dqlite.OperationalError)
        for conn in holder, waiter:
            with pytest.raises(dqlite.OperationalError):
                conn.commit()

        db.begin(add(1), add(2)).commit()
        assert db.values() == [11, 21, 30]


ACCOUNTS = 8
BANK = f"""
    CREATE TABLE account (id INTEGER PRIMARY KEY, total INTEGER NOT NULL);
    INSERT INTO account SELECT i, 0 FROM {numbers(1, ACCOUNTS)};
    CREATE TABLE transfer (
        id INTEGER PRIMARY KEY AUTOINCREMENT,
        name TEXT UNIQUE,
        source REFERENCES account DEFERRABLE INITIALLY DEFERRED,
        target REFERENCES account DEFERRABLE INITIALLY DEFERRED
    )
"""
WRONG_ACCOUNTS = """
    SELECT count(*) FROM account WHERE total !=
        (SELECT count(*) FROM transfer WHERE target = account.id)
        - (SELECT count(*) FROM transfer WHERE source = account.id)
"""


def transfer_one(conn, name, source, target):
    """Return the id of the transfer. The random order of the accounts makes deadlocks."""
    insert = "INSERT INTO transfer (name, source, target) VALUES (?, ?, ?)"
    number = conn.execute(insert, [name, source, target]).lastrowid

    # Without its lock, this read and write would lose updates.
    lock = "SELECT total FROM account WHERE id = ?1 AND dqlite_lock(?2, 'account', 'id', ?1)"
    total = conn.fetchval(lock, source, "no key update")
    conn.execute("UPDATE account SET total = ? WHERE id = ?", [total - 1, source])
    conn.execute("UPDATE account SET total = total + 1 WHERE id = ?", [target])

    assert conn.fetchval("SELECT sum(total) FROM account") == 0
    conn.commit()
    return number


@pytest.mark.long
def test_transfers_keep_their_sums_through_a_kill_of_the_leader(own_trio, until):
    acknowledged, unknown = {}, set()
    is_done = threading.Event()

    def work(conn, seed):
        dice = random.Random(seed)
        while not is_done.is_set():
            name = dice.randbytes(8).hex()
            source, target = dice.sample(range(1, ACCOUNTS + 1), 2)
            try:
                conn.execute("BEGIN IMMEDIATE" if dice.random() < 0.05 else BEGIN)
                acknowledged[name] = transfer_one(conn, name, source, target)
            except dqlite.OperationalError as error:
                if isinstance(error, dqlite.OutcomeUnknownError):
                    unknown.add(name)
                conn.rollback()

    def wait_for_transfers(count):
        goal = len(acknowledged) + count
        until(lambda: len(acknowledged) >= goal or any(it.done() for it in workers), 80)

    with contextlib.closing(Database(own_trio.addresses, "app", until)) as db:
        db.conn.executescript(BANK)
        workers = [db.start(work, db.connect(), seed) for seed in range(6)]
        try:
            wait_for_transfers(60)
            totals = [own_trio.leader().status()["totals"]]
            own_trio.kill_leader()
            wait_for_transfers(60)
        finally:
            is_done.set()
        for worker in workers:
            worker.result()

        stored = dict(db.conn.execute("SELECT name, id FROM transfer").fetchall())
        assert {name: stored[name] for name in stored.keys() - unknown} == acknowledged
        assert db.conn.fetchval(WRONG_ACCOUNTS) == 0
        assert db.conn.fetchval("PRAGMA integrity_check") == "ok"

        totals.append(own_trio.wait_for_leader().status()["totals"])
        assert all(it["replayed_rows"] > 0 and it["failed_replays"] == 0 for it in totals)
